//! Tests of where settings come from, and of what is refused.

use std::os::unix::ffi::OsStringExt;

use super::*;

fn with_file(text: &str) -> Result<Vec<Effective>, ConfigError> {
    collect(|_| None, |_| None, Some((Path::new("holm.toml"), text)))
}

fn refused(text: &str) -> String {
    let read = with_file(text).and_then(|values| Config::read(&values));
    read.unwrap_err().to_string()
}

#[test]
fn a_flag_beats_a_variable_beats_the_file_beats_the_default() {
    let file = "# Mine.\nslow = \"1s\"\ndrain = \"2s\"\n\nlisten = \"127.0.0.1:1\"\n";
    let flag = |name: &str| (name == "listen").then(|| "127.0.0.1:3".into());
    let variable = |name: &str| match name {
        "HOLM_LISTEN" => Some("127.0.0.1:2".into()),
        "HOLM_DRAIN" => Some("3s".into()),
        "HOLM_SLOW" => Some(OsString::new()),
        _ => None,
    };
    let values = collect(flag, variable, Some((Path::new("holm.toml"), file))).unwrap();
    let shown: Vec<String> =
        values.iter().map(|it| format!("{} from {}", it.line(), it.place())).collect();
    assert!(shown.contains(&"listen = \"127.0.0.1:3\" from --listen".to_string()), "{shown:?}");
    assert!(shown.contains(&"drain = \"3s\" from HOLM_DRAIN".to_string()), "{shown:?}");
    assert!(shown.contains(&"slow = \"1s\" from holm.toml:2".to_string()), "{shown:?}");
    assert!(shown.contains(&"retention = \"10m\" from default".to_string()), "{shown:?}");

    let config = Config::read(&values).unwrap();
    assert_eq!(config.listen.port(), 3);
    assert_eq!((config.drain, config.slow), (Duration::from_secs(3), Duration::from_secs(1)));
    // The printed settings can be read again.
    let printed: String = values.iter().map(|value| value.line() + "\n").collect();
    assert_eq!(Config::read(&with_file(&printed).unwrap()).unwrap(), config);
}

/// A node without that API compacts nothing.
#[test]
fn the_past_of_etcd_is_compared_only_among_nodes_that_serve_it() {
    let told = |text| {
        let all = Config::read(&with_file(text).unwrap()).unwrap().of_cluster();
        all.into_iter().find(|(name, _)| *name == "etcd-keep").map(|(_, value)| value)
    };
    assert_eq!(told("etcd = \"127.0.0.1:0\"\netcd-keep = \"1h\"").as_deref(), Some("1h"));
    assert_eq!(told("etcd-keep = \"1h\""), None);
}

#[test]
fn splits_can_be_switched_off() {
    let off = with_file("shard-size = \"off\"\nshard-calls = \"off\"").unwrap();
    let config = Config::read(&off).unwrap();
    assert_eq!((config.shard_size, config.shard_calls), (ShardSize::ByHand, None));
}

#[test]
fn what_is_wrong_is_named_by_its_place() {
    assert_eq!(
        refused("db = \"x\"\nlisen = \"y\""),
        "holm.toml:2: there is no setting \"lisen\": did you mean \"listen\"?"
    );
    assert!(refused("\n\nqqq = 1").starts_with("holm.toml:3: there is no setting \"qqq\": the"));
    assert!(refused("db = \"x\"\nslow = ").starts_with("holm.toml:2: "));
    assert_eq!(
        refused("db = \"x\"\nlisten = 127.0.0.1:7001 # here"),
        "holm.toml:2: listen: a value stands in quotes: listen = \"127.0.0.1:7001\""
    );
    assert!(refused("slow = 5s\"").starts_with("holm.toml:1: "));
    assert!(refused("memory = 5").starts_with("holm.toml:1: memory: a value stands in quotes"));
    assert!(refused("retention = \"59s\"").contains("retention: clients need 60s at least"));
    assert!(refused("db = \"holm://a:1\"").contains("name a directory"));
    assert!(refused("db = \"file://a/b\"").contains("names the host \"a\""));
    assert!(refused("listen = \"4656\"").contains("as 127.0.0.1:4656"));
    let values = collect(|_| None, |name| (name == "HOLM_SLOW").then(|| "5".into()), None);
    let error = Config::read(&values.unwrap()).unwrap_err().to_string();
    assert!(error.starts_with("HOLM_SLOW \"5\": a time is wanted"), "{error}");
}

#[test]
fn a_check_asks_for_no_host() {
    // A host name with a space cannot be resolved, so this succeeds only without a lookup.
    for (text, is_right) in [
        ("a host:4656", true),
        ("[::1]:4656", true),
        ("127.0.0.1:0", true),
        ("::1:4656", true),
        ("4656", false),
        (":4656", false),
        ("localhost:http", false),
        ("localhost:65536", false),
    ] {
        let values = with_file(&format!("listen = \"{text}\"")).unwrap();
        assert_eq!(Config::check(&values).is_ok(), is_right, "{text}");
    }
}

#[test]
fn a_path_keeps_its_bytes() {
    let name = OsString::from_vec(b"caf\xe9/db".to_vec());
    let read = |setting| {
        let values = collect(|_| None, |it| (it == setting).then(|| name.clone()), None);
        let values = values.unwrap();
        Config::read(&values).map(|config| (config.db, values[0].line()))
    };
    let (db, line) = read("HOLM_DB").unwrap();
    assert_eq!(db, Path::new(&name));
    // A file cannot contain the value, so the printed line is a comment.
    assert!(line.starts_with("# db: "), "{line}");
    let error = read("HOLM_SLOW").unwrap_err().to_string();
    assert!(error.ends_with("this is not UTF-8"), "{error}");
}

#[test]
fn a_shell_can_set_each_variable() {
    let is_name = |name: &str| {
        name.bytes().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_')
    };
    for setting in &SETTINGS {
        assert!(is_name(&setting.variable()), "{}", setting.variable());
    }
}

#[test]
fn strangers_are_kept_out_unless_told_otherwise() {
    let config = |text| Config::read(&with_file(text).unwrap()).unwrap();
    assert_eq!(config("").refuse_strangers(), Ok(()));
    assert_eq!(config("listen = \"[::1]:1\"").refuse_strangers(), Ok(()));
    for open in ["listen = \"0.0.0.0:1\"", "admin = \"[::]:1\"", "listen = \"10.0.0.1:1\""] {
        let said = config(open).refuse_strangers().unwrap_err().to_string();
        assert!(said.contains("nothing is encrypted"), "{said}");
    }
}

#[test]
fn the_settings_of_the_container_need_certificates_and_nothing_else() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging/Dockerfile");
    let image = std::fs::read_to_string(path).unwrap();
    let lines = image.lines().filter_map(|line| line.strip_prefix("ENV "));
    let words = lines.flat_map(|line| line.split(' '));
    let set: Vec<_> = words.filter_map(|word| word.split_once('=')).collect();
    let start = |certs: &str| {
        let flag = |name: &str| (name == "db").then(|| "data".into());
        let variable = |name: &str| {
            let mut all = set.iter().copied().chain([("HOLM_CERTS", certs)]);
            all.find(|(known, _)| *known == name).map(|(_, value)| value.into())
        };
        Config::read(&collect(flag, variable, None).unwrap()).unwrap()
    };
    assert!(start("").admin.ip().is_unspecified() && start("").refuse_strangers().is_err());
    assert_eq!(start("/certs").refuse_strangers(), Ok(()));
}

#[test]
fn the_book_has_the_same_table() {
    let book = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/book/src/operating.md");
    let book = std::fs::read_to_string(book).unwrap();
    let rows = book.lines().skip_while(|line| !line.starts_with("| setting "));
    let rows: Vec<&str> = rows.skip(2).take_while(|line| line.starts_with('|')).collect();
    let known = SETTINGS.iter().map(|Setting { name, form, default, what, .. }| {
        let default = if default.is_empty() { " ".into() } else { format!(" `{default}` ") };
        format!("| `{name}` | `{}` |{default}| {what} |", form.replace('|', ", "))
    });
    assert_eq!(rows, known.collect::<Vec<_>>());
}

#[test]
fn only_near_misses_are_taken_for_settings() {
    let check = |variable: &str, expected: Option<&str>| {
        let (name, value) = variable.split_once('=').unwrap();
        let found = misspelt(std::iter::once((name.into(), value.into()))).next();
        let expected = expected.map(|meant| (name.to_string(), meant.to_string()));
        assert_eq!(found, expected, "{variable}");
    };
    check("HOLM_LISTN=127.0.0.1:1", Some("HOLM_LISTEN"));
    check("HOLM_ADMIN_PORT=4657", Some("HOLM_ADMIN"));
    check("HOLM_LISTEN=127.0.0.1:1", None);
    check("HOLM_CONFIG=holm.toml", None);
    check("HOLM_=", None);
    check("PATH=/bin", None);
    // What Kubernetes sets for services named holm, holm-db and holm-admin.
    check("HOLM_PORT=tcp://10.0.0.1:4656", None);
    check("HOLM_DB_PORT=tcp://10.0.0.1:4656", None);
    check("HOLM_DB_SERVICE_HOST=10.0.0.1", None);
    check("HOLM_DB_SERVICE_PORT=4656", None);
    check("HOLM_DB_SERVICE_PORT_GRPC=4656", None);
    check("HOLM_ADMIN_PORT_4657_TCP=tcp://10.0.0.1:4657", None);
    check("HOLM_ADMIN_PORT_4657_TCP_ADDR=10.0.0.1", None);
}

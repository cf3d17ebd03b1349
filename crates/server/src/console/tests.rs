//! The console of a server on a free port, as a browser or a script gets it.

use std::net::SocketAddr;
use std::path::PathBuf;

use env::ManualClock;
use holm::{Db, Environment, Options};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::http::{CONNECTIONS_MAX, serve};
use crate::observe::{Finished, Observe, Operation, Phases};
use crate::pages::AdminPages;
use crate::{Running, Server, ServerOptions};

/// A server with a console, and its directory.
struct World {
    db: Db,
    telemetry: Arc<Telemetry>,
    admin: SocketAddr,
    directory: PathBuf,
    _running: Running,
}

impl Drop for World {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.directory);
    }
}

impl World {
    async fn new(name: &str) -> World {
        World::with(name, Environment::system()).await
    }

    async fn with(name: &str, environment: Environment) -> World {
        let name = format!("holm-console-{name}-{}", std::process::id());
        let directory = std::env::temp_dir().join(name);
        let _ = std::fs::remove_dir_all(&directory);
        let db = Options::new().open_in(environment, &directory).unwrap();
        let health = Arc::new(Health::new());
        let telemetry = Arc::new(Telemetry::new(Duration::from_secs(1), health.clone(), None));
        let address = "127.0.0.1:0".parse().unwrap();
        let options = ServerOptions::new().address(address).observer(telemetry.clone());
        let access = crate::options::Access::default();
        let users = access.users.clone();
        let running = Server::start_with(db.clone(), options, access).await.unwrap();
        let figures = Arc::<Figures>::default();
        let route = running.route();
        figures.show(move || {
            let service = route.upgrade()?.service()?;
            Some((service.db.stats(), service.report()))
        });
        let seen = (telemetry.clone(), health.clone());
        let console = Arc::new(Console::new(seen, figures.clone(), users, false));
        console.show(running.calls());
        let pages = AdminPages::new(telemetry.clone(), health, figures, console);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let admin = listener.local_addr().unwrap();
        tokio::spawn(serve(listener, Arc::new(pages), None, CONNECTIONS_MAX));
        World { db, telemetry, admin, directory, _running: running }
    }

    /// Returns the head and the text of a page.
    async fn get(&self, path: &str, headers: &str) -> (String, String) {
        let mut stream = TcpStream::connect(self.admin).await.unwrap();
        let request =
            format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{headers}\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        let (head, text) = answer.split_once("\r\n\r\n").unwrap();
        (head.to_string(), text.to_string())
    }

    async fn json(&self) -> Value {
        let (head, text) = self.get("/console.json", "").await;
        assert!(head.starts_with("HTTP/1.1 200") && head.contains("application/json"), "{head}");
        serde_json::from_str(&text).unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn it_tells_of_the_database() {
    let world = World::new("tells").await;
    let db = &world.db;
    let users = db.keyspace("<script>").unwrap();
    db.put(&users, "<b>ada\n", "secret").unwrap();
    db.flush().unwrap();
    db.hold("backup.b1", db.now(), Some(Duration::from_secs(7200))).unwrap();
    db.hold("feed", db.now(), None).unwrap();
    let slow = Finished {
        operation: Operation::Commit,
        code: tonic::Code::Ok,
        label: "<i>nightly</i>",
        total: Duration::from_secs(3),
        phases: Phases { log: Duration::from_secs(2), ..Phases::default() },
        items: 1,
        bytes_in: 5,
        bytes_out: 0,
    };
    world.telemetry.finished(&slow);
    let metrics = &world.telemetry.metrics;
    metrics.tick(metrics.begun + Duration::from_secs(5));

    let mut first = db.transaction().label("<i>first</i>").begin();
    first.get_for_update(&users, "<b>ada\n").unwrap();
    let (other, keyspace) = (db.clone(), users.clone());
    let waiting = std::thread::spawn(move || {
        let mut second = other.transaction().label("second").begin();
        second.get_for_update(&keyspace, "<b>ada\n").map(drop)
    });
    let report = loop {
        let report = world.json().await;
        if report["transactions"]["waiting"] == 1 {
            break report;
        }
    };
    let wait = &report["transactions"]["listed"][0];
    assert_eq!((&wait["label"], &wait["locks"]), (&"second".into(), &0.into()));
    assert_eq!(wait["waits_for"]["key"], r"<script>/<b>ada\n");
    assert_eq!(wait["waits_for"]["holder_label"], "<i>first</i>");
    assert_eq!(wait["waits_for"]["holder"], report["transactions"]["listed"][1]["id"]);
    drop(first);
    waiting.join().unwrap().unwrap();

    assert_eq!(report["health"]["state"], "well");
    assert_eq!((&report["node"], &report["shards"]), (&Value::Null, &Value::Array(Vec::new())));
    assert_eq!(report["nodes"][0]["is_here"], true);
    assert!(report["nodes"][0]["bytes"].as_u64() > Some(0), "{report}");
    assert_eq!(report["keyspaces"]["listed"][0]["name"], "<script>");
    assert!(report["keyspaces"]["listed"][0]["bytes"].as_u64() > Some(0), "{report}");
    let backup = &report["backups"][0];
    assert_eq!((&backup["place"], &backup["is_kept"]), (&"b1".into(), &true.into()));
    assert!(backup["forgotten_in_s"].as_u64() > Some(7000) && backup["age_s"].is_u64());
    assert_eq!(
        (&report["holds"][0]["name"], report["holds"].as_array().unwrap().len()),
        (&"feed".into(), 1)
    );
    let slow = &report["slow"]["operations"][0];
    assert_eq!((&slow["label"], &slow["log_ms"]), (&"<i>nightly</i>".into(), &2000.0.into()));
    assert_eq!(report["history"]["commits_per_s"], serde_json::json!([0.2]));
    assert!(!report.to_string().contains("secret"), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_loads_nothing_from_elsewhere_and_makes_no_markup_of_names() {
    let world = World::new("page").await;
    let (head, page) = world.get("/", "").await;
    assert_eq!(world.get("/console", "").await.1, page);
    assert!(
        head.contains("content-security-policy: default-src 'none'; script-src 'self';"),
        "{head}"
    );
    let mut parts = vec![page.clone()];
    for (path, kind) in [
        ("console.css", "text/css"),
        ("console.js", "text/javascript"),
        ("console.svg", "image/svg+xml"),
    ] {
        assert!(page.contains(&format!("=\"{path}\"")), "{path} is not loaded");
        let (head, text) = world.get(&format!("/{path}"), "").await;
        assert!(head.contains(kind) && head.contains("nosniff"), "{head}");
        parts.push(text);
    }
    // These are names of formats, and are never loaded.
    let formats = ["http://www.w3.org/2000/svg"];
    let parts = formats.iter().fold(parts.concat(), |text, format| text.replace(format, ""));
    for outside in ["http://", "https://", "//cdn", "@import", "url("] {
        assert!(!parts.contains(outside), "{outside}");
    }
    for markup in
        ["innerHTML", "outerHTML", "insertAdjacent", "document.write", "eval(", "DOMParser"]
    {
        assert!(!parts.contains(markup), "{markup}");
    }
    for inline in ["<script>", "<style", " style=", " onclick="] {
        assert!(!page.contains(inline), "{inline} would be refused by the browser");
    }
    // Each element that the script asks for is on the page.
    for name in parts.split("byId(\"").skip(1).filter_map(|rest| rest.split('"').next()) {
        assert!(page.contains(&format!("id=\"{name}\"")), "there is no {name}");
    }
    assert!(world.get("/consoles", "").await.0.starts_with("HTTP/1.1 404"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_with_users_asks_for_one() {
    use protocol::v1::change_user_request::Change;

    let world = World::new("users").await;
    world
        .db
        .change_accounts(|accounts| {
            crate::identity::apply(accounts, "root", &Change::Password("correct horse".into()))
        })
        .unwrap();
    let route = world._running.route();
    route.upgrade().unwrap().service().unwrap().learn_users().unwrap();
    for path in ["/", "/console", "/console.json"] {
        let (head, text) = world.get(path, "").await;
        assert!(head.starts_with("HTTP/1.1 401") && head.contains("www-authenticate: Basic"));
        assert_eq!(text, "this server has users: log in as one who may administer\n");
    }
    // root:correct horse
    let (head, _) =
        world.get("/console.json", "authorization: Basic cm9vdDpjb3JyZWN0IGhvcnNl\r\n").await;
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    assert!(world.get("/livez", "").await.0.starts_with("HTTP/1.1 200"), "probes need no user");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clock_that_was_set_is_a_finding() {
    const HOUR_MS: u64 = 3_600_000;
    let clock = ManualClock::new(9 * HOUR_MS);
    let environment = Environment { clock: Arc::new(clock.clone()), ..Environment::system() };
    let world = World::with("clock", environment).await;
    world.db.keyspace("users").unwrap();
    clock.set(7 * HOUR_MS);
    let report = world.json().await;
    let text = report["health"]["findings"][0]["text"].as_str().unwrap_or_default();
    assert!(text.ends_with("which was set back"), "{report}");
    assert_eq!(report["health"]["state"], "warning");
    let service = world._running.route().upgrade().unwrap().service().unwrap();
    let is_told = |what| service.notices().iter().any(|it| it.contains(what));
    clock.set(9 * HOUR_MS);
    assert!(!is_told("clock"));
    clock.set(12 * HOUR_MS);
    assert!(is_told("was set forward by 3h,"));
}

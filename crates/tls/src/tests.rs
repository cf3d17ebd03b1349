//! Folders of certificates as operators make and change them.

use std::time::Duration;

use super::*;

#[test]
fn certificates_are_made_read_and_replaced_and_a_client_is_no_node() {
    let folder = std::env::temp_dir().join(format!("holm-certs-{}", std::process::id()));
    let _ = std::fs::remove_dir_all(&folder);
    assert!(create_node(&folder, &["a".into()]).unwrap_err().to_string().contains("cert ca"));
    create_authority(&folder).unwrap();
    assert!(create_authority(&folder).is_err(), "nothing is replaced");
    for wrong in ["a,b", "10.0.0.1:4656", "[::1]", "a\r", ""] {
        assert!(create_node(&folder, &[wrong.into()]).is_err(), "{wrong}");
    }
    let hosts = ["db1.example", "*.db_net.example", "10.0.0.1", "::1"];
    create_node(&folder, &hosts.map(String::from)).unwrap();
    create_client(&folder, "app").unwrap();
    let certs = NodeCerts::open(&folder).unwrap();
    assert!(!certs.refresh().unwrap());
    let years = |years: u64| SystemTime::now() + Duration::from_secs(years * 365 * 86_400);
    assert!(certs.ends() > years(50) && certs.ends() < years(100));
    // While an authority is replaced, both count.
    let old = std::fs::read(folder.join("ca.crt")).unwrap();
    let other = folder.join("other");
    create_authority(&other).unwrap();
    let new = std::fs::read(other.join("ca.crt")).unwrap();
    let refused = create_client_in(&other, &folder, "app").unwrap_err().to_string();
    assert!(refused.contains("lacks the authority"), "{refused}");
    std::fs::write(folder.join("ca.crt"), [new, old].concat()).unwrap();
    assert_eq!(NodeCerts::open(&folder).unwrap().server().alpn_protocols, [HTTP2.to_vec()]);
    certs.refresh().unwrap();
    let chain = |role| {
        let pem = Pem::read(&folder, role).unwrap();
        CertificateDer::pem_slice_iter(&pem.certificate).collect::<Result<Vec<_>, _>>().unwrap()
    };
    assert!(is_node(Some(&chain(Role::Node))) && !is_node(Some(&chain(Role::Client))));
    assert!(!is_node(None));
    assert_eq!(client_name(Some(&chain(Role::Client))).as_deref(), Some("app"));
    assert_eq!(client_name(Some(&chain(Role::Node))), None);
    // A file that cannot be used changes nothing.
    std::fs::copy(folder.join("client.crt"), folder.join("node.crt")).unwrap();
    assert!(certs.refresh().unwrap_err().to_string().contains("is not the key of"));
    std::fs::copy(folder.join("client.key"), folder.join("node.key")).unwrap();
    assert!(certs.refresh().unwrap_err().to_string().contains("no certificate of a node"));
    assert!(!certs.pem().certificate.is_empty());
    std::fs::remove_dir_all(&folder).unwrap();
}

/// The API of etcd took `/CN=root/CN=app` for root, and etcd takes it for app.
#[test]
fn a_certificate_may_have_several_names() {
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::CommonName, "root");
    params.distinguished_name.push(rcgen::DnType::CustomDnType(vec![2, 5, 4, 3]), "app");
    let made = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
    let chain = [made.der().clone()];
    let names = [client_name, last_client_name].map(|name| name(Some(&chain)).unwrap());
    assert_eq!(names, ["root", "app"]);
}

#[test]
fn the_loss_of_all_authorities_is_noticed_and_an_empty_file_named() {
    let folder = std::env::temp_dir().join(format!("holm-strange-{}", std::process::id()));
    let _ = std::fs::remove_dir_all(&folder);
    let [node, new] = ["node", "new"].map(|name| folder.join(name));
    for folder in [&node, &new] {
        create_authority(folder).unwrap();
        create_node(folder, &["a".into()]).unwrap();
    }
    let certs = NodeCerts::open(&node).unwrap();
    assert!(certs.refusal().is_none());
    for (from, to) in files(&new, Role::Node).iter().zip(files(&node, Role::Node)) {
        std::fs::copy(from, &to).unwrap();
        std::fs::File::open(to).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    }
    assert!(certs.refresh().unwrap() && certs.has_only_new_authorities());
    create_client(&new, "app").unwrap();
    std::fs::write(new.join("client.key"), "").unwrap();
    assert!(Pem::read(&new, Role::Client).is_err_and(|it| it.path.ends_with("client.key")));
    std::fs::remove_dir_all(&folder).unwrap();
}

/// Writes the files of a node whose certificate begins in a year, under an authority that ends
/// in another.
fn with_years(name: &str, begins: i32, authority_ends: i32) -> PathBuf {
    let folder = std::env::temp_dir().join(format!("holm-{name}-{}", std::process::id()));
    let _ = std::fs::remove_dir_all(&folder);
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.not_after = rcgen::date_time_ymd(authority_ends, 1, 1);
    let [key, own_key] = [(); 2].map(|()| rcgen::KeyPair::generate().unwrap());
    let authority = params.self_signed(&key).unwrap();
    let mut own = rcgen::CertificateParams::new([NODE_NAME.to_string()]).unwrap();
    own.not_before = rcgen::date_time_ymd(begins, 1, 1);
    let own = own.signed_by(&own_key, &rcgen::Issuer::new(params, key)).unwrap();
    std::fs::create_dir(&folder).unwrap();
    let texts = [authority.pem(), own.pem(), own_key.serialize_pem()];
    for (path, text) in files(&folder, Role::Node).iter().zip(texts) {
        std::fs::write(path, text).unwrap();
    }
    folder
}

/// The warning went away at the first step of replacing the authority.
#[test]
fn a_new_authority_does_not_hide_the_end_of_the_one_that_has_signed() {
    let folder = with_years("hidden", 2000, 2001);
    let ends = NodeCerts::open(&folder).unwrap().ends();
    create_authority(&folder.join("new")).unwrap();
    let both = ["ca.crt", "new/ca.crt"].map(|it| std::fs::read(folder.join(it)).unwrap());
    std::fs::write(folder.join("ca.crt"), both.concat()).unwrap();
    assert_eq!(NodeCerts::open(&folder).unwrap().ends(), ends);
    std::fs::remove_dir_all(&folder).unwrap();
}

#[test]
fn a_certificate_that_has_not_begun_is_warned_of() {
    let folder = with_years("early", 3000, 4000);
    assert!(NodeCerts::open(&folder).unwrap().warning().unwrap().contains("not valid yet"));
    std::fs::remove_dir_all(&folder).unwrap();
}

#[test]
fn an_authority_is_replaced_in_the_right_order_only() {
    let folder = std::env::temp_dir().join(format!("holm-authority-{}", std::process::id()));
    let _ = std::fs::remove_dir_all(&folder);
    let [node, new, made] = ["node", "new", "made"].map(|name| folder.join(name));
    create_authority(&node).unwrap();
    create_node(&node, &["a".into()]).unwrap();
    let certs = NodeCerts::open(&node).unwrap();
    // Its key is kept elsewhere, and no other one takes its place.
    std::fs::remove_file(node.join("ca.key")).unwrap();
    assert!(create_client(&node, "app").unwrap_err().to_string().contains("bring the key"));
    assert!(create_authority(&node).is_err() && !node.join("ca.key").exists());
    create_authority(&new).unwrap();
    std::fs::copy(new.join("ca.key"), node.join("ca.key")).unwrap();
    assert!(create_client(&node, "app").unwrap_err().to_string().contains("another authority"));
    // As an editor and `cat` leave them.
    let read = |folder: &Path| std::fs::read_to_string(folder.join("ca.crt")).unwrap();
    let both = format!("\u{feff}{}{}", read(&node).trim_end(), read(&new));
    std::fs::write(new.join("ca.crt"), &both).unwrap();
    create_node_in(&made, &new, &["a".into()]).unwrap();
    // The time of a change may be that of the file before.
    let replace = |name: &str, from: &Path| {
        std::fs::copy(from.join(name), node.join(name)).unwrap();
        let file = std::fs::File::open(node.join(name)).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    };
    replace("node.crt", &made);
    replace("node.key", &made);
    assert!(certs.refresh().unwrap_err().to_string().contains("does not accept it"));
    assert!(certs.warning().unwrap().contains("in use until the next start"));
    replace("ca.crt", &new);
    assert!(certs.refresh().unwrap() && !certs.has_only_new_authorities());
    assert_eq!(certs.warning(), None);
    assert_eq!(CertificateDer::pem_slice_iter(&certs.pem().authority).count(), 2);
    std::fs::remove_dir_all(&folder).unwrap();
}

#[test]
fn a_name_may_be_in_an_older_form() {
    let bmp = rcgen::DnValue::BmpString("my_äpp".try_into().unwrap());
    let teletex = rcgen::DnValue::TeletexString("my_app".try_into().unwrap());
    for (value, name) in [(bmp, "my_äpp"), (teletex, "my_app")] {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, value);
        let made = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
        assert_eq!(client_name(Some(&[made.der().clone()])).unwrap(), name);
    }
}

/// Returns the certificate of an authority that ends in a year, and what signs for it.
fn authority(
    name: &str,
    ends: i32,
    above: Option<&rcgen::Issuer<'_, rcgen::KeyPair>>,
) -> (String, rcgen::Issuer<'static, rcgen::KeyPair>) {
    let (mut params, key) =
        (rcgen::CertificateParams::default(), rcgen::KeyPair::generate().unwrap());
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.distinguished_name.push(rcgen::DnType::CommonName, name);
    params.not_after = rcgen::date_time_ymd(ends, 1, 1);
    let made = above.map_or_else(|| params.self_signed(&key), |it| params.signed_by(&key, it));
    (made.unwrap().pem(), rcgen::Issuer::new(params, key))
}

/// The node went on leading, and no new connection reached it.
#[test]
fn a_chain_ends_with_a_certificate_between_if_it_needs_that() {
    let folder = with_years("between", 2000, 4000);
    let (root, signs) = authority("root", 4000, None);
    let (ended, signs_ended) = authority("ended", 2001, Some(&signs));
    for (signer, begins, has_ended) in
        [(&signs, 2000, false), (&signs_ended, 2000, true), (&signs_ended, 2002, true)]
    {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut own = rcgen::CertificateParams::new([NODE_NAME.to_string()]).unwrap();
        own.not_before = rcgen::date_time_ymd(begins, 1, 1);
        let chain = own.signed_by(&key, signer).unwrap().pem() + &ended;
        for (path, text) in
            files(&folder, Role::Node).iter().zip([&root, &chain, &key.serialize_pem()])
        {
            std::fs::write(path, text).unwrap();
        }
        assert_eq!(NodeCerts::open(&folder).unwrap().has_ended(), has_ended);
    }
    std::fs::remove_dir_all(&folder).unwrap();
}

#[test]
fn files_with_the_time_of_those_before_are_taken() {
    let folders = ["same-time", "same-time-2"].map(|name| with_years(name, 2000, 4000));
    let [old, new] = folders.each_ref().map(|folder| files(folder, Role::Node));
    for path in old.iter().chain(&new) {
        std::fs::File::open(path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    }
    let certs = NodeCerts::open(&folders[0]).unwrap();
    new.iter().zip(&old).for_each(|(from, to)| std::fs::rename(from, to).unwrap());
    assert!(certs.refresh().unwrap());
    folders.iter().for_each(|folder| std::fs::remove_dir_all(folder).unwrap());
}

/// A client whose certificate had ended stayed its user, from one session to the next.
#[test]
fn each_connection_shows_its_certificate() {
    let folder = with_years("resumed", 2000, 4000);
    let certs = NodeCerts::open(&folder).unwrap();
    for _ in 0..2 {
        let client = rustls::ClientConnection::new(certs.client(), node_name()).unwrap();
        let server = rustls::ServerConnection::new(certs.server()).unwrap();
        let mut ends = [rustls::Connection::from(client), server.into()];
        for _ in 0..6 {
            let mut sent = Vec::new();
            while ends[0].write_tls(&mut sent).unwrap() > 0 {}
            let mut left = &sent[..];
            while !left.is_empty() {
                ends[1].read_tls(&mut left).unwrap();
                ends[1].process_new_packets().unwrap();
            }
            ends.swap(0, 1);
        }
        assert!(!ends[1].is_handshaking());
        assert_ne!(ends[1].handshake_kind(), Some(rustls::HandshakeKind::Resumed));
    }
    std::fs::remove_dir_all(&folder).unwrap();
}

/// `DC=com, DC=example` became `DC=example`, and the certificates were refused.
#[test]
fn no_certificate_is_made_that_misnames_its_authority() {
    let folder = with_years("twice", 2000, 4000);
    let (mut params, key) =
        (rcgen::CertificateParams::default(), rcgen::KeyPair::generate().unwrap());
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.distinguished_name.push(rcgen::DnType::CustomDnType(vec![2, 5, 4, 3]), "again");
    std::fs::write(folder.join("ca.crt"), params.self_signed(&key).unwrap().pem()).unwrap();
    std::fs::write(folder.join("ca.key"), key.serialize_pem()).unwrap();
    assert!(create_client(&folder, "app").unwrap_err().to_string().contains("openssl"));
    assert!(!folder.join("client.key").exists());
    std::fs::remove_dir_all(&folder).unwrap();
}

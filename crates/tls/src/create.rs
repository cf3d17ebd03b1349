//! Creating certificates, with a private authority.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use x509_parser::parse_x509_certificate;

use crate::pem::read_pem;
use crate::{Error, NODE_NAME};

/// The year in which certificates end. A private authority is replaced on purpose, not by date.
const LAST_YEAR: i32 = 2099;

/// Makes an authority: `ca.crt` and `ca.key`.
///
/// # Errors
/// If there is one already; those of the disk.
pub fn create_authority(folder: &Path) -> Result<(), Error> {
    fs::create_dir_all(folder).map_err(|error| Error::new(folder, error))?;
    let mut params = params(folder, "Holm authority", Vec::new())?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let wrong = |error| Error::new(folder, error);
    let key = KeyPair::generate().map_err(wrong)?;
    let certificate = params.self_signed(&key).map_err(wrong)?;
    write(folder, "ca", &certificate.pem(), &key)
}

/// Makes the certificate of a node that is reached by these names and addresses: `node.crt` and
/// `node.key`.
///
/// # Errors
/// If one is no name or address; if there is no authority, or a certificate already; those of the
/// disk.
pub fn create_node(folder: &Path, hosts: &[String]) -> Result<(), Error> {
    create_node_in(folder, folder, hosts)
}

/// As [`create_node`], in a folder of its own, with a copy of the authority's `ca.crt`.
///
/// # Errors
/// As [`create_node`].
pub fn create_node_in(out: &Path, authority: &Path, hosts: &[String]) -> Result<(), Error> {
    let is_host = |it: &&String| ServerName::try_from(it.trim_prefix("*.")).is_ok();
    if let Some(wrong) = hosts.iter().find(|host| !is_host(host)) {
        let what = format!(
            "{wrong:?} is no name or address of a host: write each as a word of its own, without a \
             port or brackets"
        );
        return Err(Error::new(&out.join("node.crt"), what));
    }
    let names = hosts.iter().cloned().chain([NODE_NAME.to_string()]).collect();
    let usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let name = hosts.first().map_or("node", String::as_str);
    create(out, authority, "node", name, names, usages)
}

/// Makes the certificate of a client: `client.crt` and `client.key`.
///
/// # Errors
/// As [`create_node`].
pub fn create_client(folder: &Path, name: &str) -> Result<(), Error> {
    create_client_in(folder, folder, name)
}

/// As [`create_client`], in a folder of its own, with a copy of the authority's `ca.crt`.
///
/// # Errors
/// As [`create_node`].
pub fn create_client_in(out: &Path, authority: &Path, name: &str) -> Result<(), Error> {
    create(out, authority, "client", name, Vec::new(), vec![ExtendedKeyUsagePurpose::ClientAuth])
}

fn create(
    out: &Path,
    folder: &Path,
    file: &str,
    name: &str,
    names: Vec<String>,
    usages: Vec<ExtendedKeyUsagePurpose>,
) -> Result<(), Error> {
    let (trusted, authority) = read_authority(folder)?;
    let copy = out.join("ca.crt");
    if read_pem(&copy).is_ok_and(|there| certificate_of(authority.key(), &there).is_none()) {
        let signer = folder.join("ca.crt");
        let what = format!("it lacks the authority that signs: add {} to it", signer.display());
        return Err(Error::new(&copy, what));
    }
    let wrong = |error| Error::new(folder, error);
    let mut params = params(folder, name, names)?;
    params.extended_key_usages = usages;
    params.use_authority_key_identifier_extension = true;
    let key = KeyPair::generate().map_err(wrong)?;
    let certificate = params.signed_by(&key, &authority).map_err(wrong)?;
    if !certificate_of(authority.key(), &trusted)
        .is_some_and(|it| names_issuer(certificate.der(), &it))
    {
        let what = "its name has a form that Holm cannot sign with, such as a part that occurs \
                    twice: make the certificate with the tools of that authority, or with openssl";
        return Err(Error::new(&folder.join("ca.crt"), what));
    }
    fs::create_dir_all(out).map_err(|error| Error::new(out, error))?;
    write(out, file, &certificate.pem(), &key)?;
    match copy.exists() {
        true => Ok(()),
        false => write_new(&copy, &trusted, 0o644),
    }
}

/// Returns true if a certificate has the name of its authority, byte for byte.
fn names_issuer(certificate: &CertificateDer<'_>, authority: &CertificateDer<'_>) -> bool {
    match (parse_x509_certificate(certificate), parse_x509_certificate(authority)) {
        (Ok((_, own)), Ok((_, above))) => own.issuer().as_raw() == above.subject().as_raw(),
        _ => false,
    }
}

/// Returns the content of `ca.crt`, and the one of its authorities that `ca.key` belongs to.
fn read_authority(folder: &Path) -> Result<(Vec<u8>, Issuer<'static, KeyPair>), Error> {
    let (trusted_path, key_path) = (folder.join("ca.crt"), folder.join("ca.key"));
    let read = |path: &Path, hint: &str| {
        read_pem(path).map_err(|error| Error::new(path, format!("{error}: {hint}")))
    };
    let trusted = read(&trusted_path, "`holm cert ca` makes an authority")?;
    let key = read(&key_path, "bring the key of ca.crt here, or name its folder with --certs")?;
    let key = KeyPair::from_pem(&String::from_utf8_lossy(&key)).map_err(|error| {
        let hint = "a key in PKCS #8 is wanted, as from `openssl pkcs8 -topk8 -nocrypt`";
        Error::new(&key_path, format!("{error}: {hint}"))
    })?;
    let found = certificate_of(&key, &trusted).ok_or_else(|| {
        Error::new(&key_path, "it belongs to another authority than ca.crt: bring the right one")
    })?;
    let authority = Issuer::from_ca_cert_der(&found, key);
    Ok((trusted, authority.map_err(|error| Error::new(&trusted_path, error))?))
}

/// Returns the one of some certificates that belongs to a key.
fn certificate_of(key: &KeyPair, pem: &[u8]) -> Option<CertificateDer<'static>> {
    let is_of_key = |certificate: &CertificateDer<'_>| {
        parse_x509_certificate(certificate)
            .is_ok_and(|(_, it)| *it.public_key().subject_public_key.data == *key.public_key_raw())
    };
    CertificateDer::pem_slice_iter(pem).flatten().find(is_of_key)
}

fn params(folder: &Path, name: &str, names: Vec<String>) -> Result<CertificateParams, Error> {
    let mut params = CertificateParams::new(names).map_err(|error| Error::new(folder, error))?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_after = date_time_ymd(LAST_YEAR, 12, 31);
    Ok(params)
}

/// Writes a certificate and its key, which only the owner can read.
fn write(folder: &Path, name: &str, certificate: &str, key: &KeyPair) -> Result<(), Error> {
    let flag = if name == "ca" { "--certs" } else { "--out" };
    let files = [("key", key.serialize_pem(), 0o600), ("crt", certificate.to_string(), 0o644)];
    let files =
        files.map(|(ending, text, mode)| (folder.join(format!("{name}.{ending}")), text, mode));
    // Before either is written: a new key beside an old certificate would pass for its key.
    if let Some((path, ..)) = files.iter().find(|(path, ..)| path.exists()) {
        let other = if *path == files[0].0 { "crt" } else { "key" };
        let what = format!(
            "there is one already: move it and {name}.{other} away, or name another folder with \
             {flag}"
        );
        return Err(Error::new(path, what));
    }
    files.iter().try_for_each(|(path, text, mode)| write_new(path, text.as_bytes(), *mode))
}

/// Writes a file durably: a key that was lost cannot be made again.
fn write_new(path: &Path, bytes: &[u8], mode: u32) -> Result<(), Error> {
    let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
    let written = file.and_then(|mut file| file.write_all(bytes).and_then(|()| file.sync_all()));
    written.map_err(|error| Error::new(path, error))?;
    // Its folder may be new. Not every folder can be opened or synced.
    let whole = std::path::absolute(path).map_err(|error| Error::new(path, error))?;
    for folder in whole.ancestors().skip(1).take(2) {
        let _ = fs::File::open(folder).and_then(|folder| folder.sync_all());
    }
    Ok(())
}

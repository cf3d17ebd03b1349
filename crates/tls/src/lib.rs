//! Certificates of nodes and clients: reading, checking and making them.
//!
//! ```text
//!   certs/ca.crt       the authority that signs all others         every machine has it
//!   certs/ca.key       its key: to make certificates with          keep it apart
//!   certs/node.crt     names and addresses of a node               that machine
//!   certs/node.key
//!   certs/client.crt   a client                                    where clients run
//!   certs/client.key
//! ```
//!
//! Both ends of a connection show a certificate of the same authority. Clients check the host that
//! they connect to. Nodes check each other's role instead, because their addresses may change: a
//! node's certificate has a name that no host has ([`NODE_NAME`]).
//!
//! # Invariants
//! * A client's certificate never has the name of nodes. So a client cannot pass for a node.

#![forbid(unsafe_code)]

mod chain;
mod client;
mod create;
#[cfg(feature = "password")]
pub mod password;
mod pem;
mod refusals;

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use arc_swap::{ArcSwap, ArcSwapOption};
use rustls::client::verify_server_name;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use thiserror::Error;
use x509_parser::asn1_rs::Tag;
use x509_parser::parse_x509_certificate;
use x509_parser::x509::AttributeTypeAndValue;

use crate::chain::{end_of, end_of_authority, end_of_chain, provider, refusal_as_node, start_of};
use crate::pem::{certificates, files};

pub use client::ClientCerts;
pub use create::{create_authority, create_client, create_client_in, create_node, create_node_in};
pub use pem::{Pem, Role, read_certificates, read_identity};
pub use refusals::{Refusals, refusal_of_client};
pub use rustls;

/// A name in the certificate of each node, and in no other.
pub const NODE_NAME: &str = "node.holm.internal";

/// The protocol of client connections, as TLS names it: HTTP/2.
const HTTP2: &[u8] = b"h2";

/// The protocol of pages.
const HTTP1: &[u8] = b"http/1.1";

/// Why certificates cannot be used.
#[derive(Debug, Error)]
#[error("{}: {what}", path.display())]
pub struct Error {
    /// The file.
    pub path: PathBuf,
    /// What is wrong with it, and what to do.
    pub what: String,
}

impl Error {
    fn new(path: &Path, what: impl ToString) -> Error {
        Error { path: path.to_path_buf(), what: what.to_string() }
    }
}

/// The certificates of a node, which may be replaced while it runs.
pub struct NodeCerts {
    folder: PathBuf,
    current: ArcSwap<Current>,
    /// Why the files were not taken at the last [`NodeCerts::refresh`].
    not_taken: ArcSwapOption<String>,
}

struct Current {
    /// The state of the files before they were read.
    changed: Option<[Stamp; 3]>,
    server: Arc<ServerConfig>,
    server_for_all: Arc<ServerConfig>,
    pages: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    pem: Pem,
    authorities: Arc<RootCertStore>,
    /// None of them was there before the files changed.
    is_unrelated: bool,
    ends: SystemTime,
    own: Vec<CertificateDer<'static>>,
    own_start: Option<SystemTime>,
    own_end: Option<SystemTime>,
    /// Why the authorities did not accept the certificate when it was read.
    refusal: Option<rustls::Error>,
}

impl NodeCerts {
    /// Reads the certificates of a node.
    ///
    /// # Errors
    /// For the first file that cannot be used.
    pub fn open(folder: &Path) -> Result<NodeCerts, Error> {
        let current = ArcSwap::from_pointee(Current::read(folder)?);
        Ok(NodeCerts { folder: folder.to_path_buf(), current, not_taken: ArcSwapOption::empty() })
    }

    /// Returns true if the files that were read last have none of the authorities before them.
    pub fn has_only_new_authorities(&self) -> bool {
        self.current.load().is_unrelated
    }

    /// Returns why other nodes with these authorities would refuse the certificate.
    pub fn refusal(&self) -> Option<Error> {
        self.current.load().refusal.as_ref().map(|error| self.not_accepted(error))
    }

    fn not_accepted(&self, error: &rustls::Error) -> Error {
        let what = format!("ca.crt does not accept it for a server and a client: {error}");
        Error::new(&self.folder.join("node.crt"), what)
    }

    /// Reads the files again if they have changed; returns whether they had.
    ///
    /// # Errors
    /// As [`NodeCerts::open`], and if other nodes with these authorities would refuse the
    /// certificate. The previous ones stay in use.
    pub fn refresh(&self) -> Result<bool, Error> {
        let taken = self.take_changes();
        self.not_taken.store(taken.as_ref().err().map(|error| Arc::new(error.to_string())));
        taken
    }

    /// Returns what is wrong with the certificate or its files though it has not ended, and what to
    /// do.
    pub fn warning(&self) -> Option<String> {
        if let Some(error) = self.not_taken.load_full() {
            return Some(format!("{error}; the old certificates are in use until the next start"));
        }
        let is_early = self.current.load().own_start.is_some_and(|it| it > SystemTime::now());
        let what = "it is not valid yet: compare the clock with that of its authority, or wait";
        is_early.then(|| Error::new(&self.folder.join("node.crt"), what).to_string())
    }

    fn take_changes(&self) -> Result<bool, Error> {
        if self.current.load().changed == changed(&self.folder, Role::Node) {
            return Ok(false);
        }
        let mut new = Current::read(&self.folder)?;
        let old = self.current.load();
        // A server by itself may never have had one that other nodes would accept.
        if let Some(error) = &new.refusal
            && (old.refusal.is_none() || refusal_as_node(&old.own, &old.authorities).is_none())
        {
            return Err(self.not_accepted(error));
        }
        new.is_unrelated =
            !new.authorities.roots.iter().any(|it| old.authorities.roots.contains(it));
        self.current.store(Arc::new(new));
        Ok(true)
    }

    /// Returns the configuration for accepted connections.
    pub fn server(&self) -> Arc<ServerConfig> {
        self.current.load().server.clone()
    }

    /// The same for clients that need no certificate. One that they show is still checked.
    pub fn server_for_all(&self) -> Arc<ServerConfig> {
        self.current.load().server_for_all.clone()
    }

    /// Returns the configuration for pages over HTTPS, whose readers need no certificate.
    pub fn pages(&self) -> Arc<ServerConfig> {
        self.current.load().pages.clone()
    }

    /// Returns when a certificate of the node's chain ends, or its authority.
    pub fn ends(&self) -> SystemTime {
        self.current.load().ends
    }

    /// Returns true if the node's own certificate has ended, or one that its chain needs. Other
    /// ones may do so without harm.
    pub fn has_ended(&self) -> bool {
        self.current.load().own_end.is_some_and(|end| end <= SystemTime::now())
    }

    /// Returns the configuration for connections to other nodes, under [`NODE_NAME`].
    pub fn client(&self) -> Arc<ClientConfig> {
        self.current.load().client.clone()
    }

    /// Returns the content of the files.
    pub fn pem(&self) -> Pem {
        self.current.load().pem.clone()
    }
}

impl Current {
    fn read(folder: &Path) -> Result<Current, Error> {
        let changed = changed(folder, Role::Node);
        let pem = Pem::read(folder, Role::Node)?;
        let [authority_path, certificate_path, key_path] = files(folder, Role::Node);
        let key = || {
            let key = PrivateKeyDer::from_pem_slice(&pem.key);
            key.map_err(|error| Error::new(&key_path, error))
        };
        let mut authorities = RootCertStore::empty();
        let all = certificates(&authority_path, &pem.authority)?;
        for authority in &all {
            let added = authorities.add(authority.clone());
            added.map_err(|error| Error::new(&authority_path, error))?;
        }
        let authorities = Arc::new(authorities);
        let own = certificates(&certificate_path, &pem.certificate)?;
        if !is_node(Some(&own)) {
            let what = format!(
                "it is no certificate of a node, because it lacks the name {NODE_NAME}: `holm cert \
                 node HOST` makes one"
            );
            return Err(Error::new(&certificate_path, what));
        }
        let wrong = |error: rustls::Error| Error::new(&certificate_path, error);
        let provider = provider();
        let verifier =
            WebPkiClientVerifier::builder_with_provider(authorities.clone(), provider.clone());
        let [verifier, optional] = [verifier.clone(), verifier.allow_unauthenticated()]
            .map(|it| it.build().map_err(|error| Error::new(&authority_path, error)));
        let (verifier, optional) = (verifier?, optional?);
        let refusal = refusal_as_node(&own, &authorities);
        let serving = |verifier, protocol: &[u8]| {
            let mut config = ServerConfig::builder_with_provider(provider.clone())
                .with_safe_default_protocol_versions()
                .map_err(wrong)?
                .with_client_cert_verifier(verifier)
                .with_single_cert(own.clone(), key()?)
                .map_err(wrong)?;
            config.alpn_protocols = vec![protocol.to_vec()];
            // A resumed session shows no certificate, so one that has ended would go on for ever.
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
            Ok(Arc::new(config))
        };
        let (server, server_for_all) = (serving(verifier, HTTP2)?, serving(optional, HTTP2)?);
        let pages = serving(WebPkiClientVerifier::no_client_auth(), HTTP1)?;
        // One of the chain that has ended without harm is not needed.
        let is_needed = |end: &SystemTime| refusal.is_some() || *end > SystemTime::now();
        let between = own[1..].iter().filter_map(end_of).filter(is_needed);
        let (own_start, own_end) = (start_of(&own[0]), end_of_chain(&own, &authorities));
        let ends = between.chain(own_end).chain(end_of_authority(&own, &all)).min();
        let ends = ends.unwrap_or(SystemTime::UNIX_EPOCH);
        let client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(wrong)?
            .with_root_certificates(authorities.clone())
            .with_client_auth_cert(own.clone(), key()?)
            .map_err(wrong)?;
        Ok(Current {
            changed,
            server,
            server_for_all,
            pages,
            client: Arc::new(client),
            pem,
            authorities,
            is_unrelated: false,
            ends,
            own,
            own_start,
            own_end,
            refusal,
        })
    }
}

/// What tells a file from the one that it has replaced. The time of its content alone does not:
/// some archives and stores of packages give all files the same.
type Stamp = (u64, u64, [i64; 4]);

fn changed(folder: &Path, role: Role) -> Option<[Stamp; 3]> {
    let [a, b, c] = files(folder, role);
    let changed = |path: PathBuf| {
        let it = path.metadata().ok()?;
        Some((it.ino(), it.len(), [it.mtime(), it.mtime_nsec(), it.ctime(), it.ctime_nsec()]))
    };
    Some([changed(a)?, changed(b)?, changed(c)?])
}

/// Returns true if the first certificate of a chain is that of a node. Its signature was checked
/// when the connection began.
pub fn is_node(chain: Option<&[CertificateDer<'_>]>) -> bool {
    let Some(certificate) = chain.and_then(<[_]>::first) else { return false };
    let Ok(certificate) = ParsedCertificate::try_from(certificate) else { return false };
    verify_server_name(&certificate, &node_name()).is_ok()
}

/// Returns the name in the certificate of a client, the first of several; none for a node.
pub fn client_name(chain: Option<&[CertificateDer<'_>]>) -> Option<String> {
    client_names(chain)?.into_iter().next()?
}

/// The same with the last of several names, which is the one that etcd takes.
pub fn last_client_name(chain: Option<&[CertificateDer<'_>]>) -> Option<String> {
    client_names(chain)?.pop()?
}

/// Returns the common names; `None` for each that is no text.
fn client_names(chain: Option<&[CertificateDer<'_>]>) -> Option<Vec<Option<String>>> {
    if is_node(chain) {
        return None;
    }
    let (_, certificate) = parse_x509_certificate(chain?.first()?).ok()?;
    let names = certificate.subject().iter_common_name();
    Some(names.map(text_of).collect())
}

/// Returns a part of a name, also in the two older forms that OpenSSL may choose for it.
fn text_of(part: &AttributeTypeAndValue<'_>) -> Option<String> {
    let bytes = part.as_slice();
    match part.attr_value().tag() {
        Tag::BmpString => String::from_utf16be(bytes).ok(),
        // OpenSSL reads and writes it as Latin-1.
        Tag::T61String => Some(bytes.iter().copied().map(char::from).collect()),
        _ => part.as_str().ok().map(String::from),
    }
}

/// Returns [`NODE_NAME`] in the type that TLS needs.
pub fn node_name() -> ServerName<'static> {
    ServerName::try_from(NODE_NAME).expect("it is a name")
}

#[cfg(test)]
mod tests;

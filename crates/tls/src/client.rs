//! The certificates of a client, which may be renewed while it runs.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use arc_swap::ArcSwap;
use rustls::CertificateError::{BadSignature, UnknownIssuer};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

use crate::chain::{end_of_chain, provider, refusal_as_client};
use crate::pem::{certificates, files};
use crate::{Error, HTTP2, Pem, Role, Stamp, changed, client_name};

/// The files of a client's folder. Each use reads them again if they have changed.
pub struct ClientCerts {
    folder: PathBuf,
    current: ArcSwap<Current>,
}

struct Current {
    /// The state of the files before they were read.
    changed: Option<[Stamp; 3]>,
    config: Arc<ClientConfig>,
    name: Option<String>,
    ends: Option<SystemTime>,
    own: Vec<CertificateDer<'static>>,
    authorities: Arc<RootCertStore>,
}

impl ClientCerts {
    /// Reads the certificates of a client.
    ///
    /// # Errors
    /// For the first file that cannot be used.
    pub fn open(folder: &Path) -> Result<ClientCerts, Error> {
        let current = ArcSwap::from_pointee(Current::read(folder)?);
        // The program may change its working directory.
        let folder = std::path::absolute(folder).unwrap_or_else(|_| folder.to_path_buf());
        Ok(ClientCerts { folder, current })
    }

    /// Returns the configuration for a new connection.
    pub fn config(&self) -> Arc<ClientConfig> {
        self.renewed().config.clone()
    }

    /// Returns when the certificate for new connections ends.
    pub fn ends(&self) -> Option<SystemTime> {
        self.renewed().ends
    }

    /// Returns why a server whose `ca.crt` is in this folder cannot go on as its own client, and
    /// what to do.
    pub fn warning(&self) -> Option<String> {
        let current = match self.renew() {
            Ok(current) => current,
            Err(error) => return Some(error.to_string()),
        };
        let refusal = refusal_as_client(&current.own, &current.authorities)?;
        let what = "its authority is not in ca.crt: replace it by one with the same name";
        matches!(refusal, rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature))
            .then(|| Error::new(&self.folder.join("client.crt"), what).to_string())
    }

    /// The previous ones stay while the files cannot be used, as in the middle of a replacement.
    fn renewed(&self) -> Arc<Current> {
        self.renew().unwrap_or_else(|_| self.current.load_full())
    }

    /// Takes changed files, unless they have another name: a program must not become another user
    /// unnoticed.
    fn renew(&self) -> Result<Arc<Current>, Error> {
        let old = self.current.load_full();
        if old.changed == changed(&self.folder, Role::Client) {
            return Ok(old);
        }
        let new = Arc::new(Current::read(&self.folder)?);
        if new.name != old.name {
            let name = old.name.as_deref().unwrap_or_default();
            let what = format!(
                "it is not used, because its name is not {name:?}: make one with that name, or \
                 start the program again"
            );
            return Err(Error::new(&self.folder.join("client.crt"), what));
        }
        self.current.store(new.clone());
        Ok(new)
    }
}

impl Current {
    fn read(folder: &Path) -> Result<Current, Error> {
        let changed = changed(folder, Role::Client);
        let pem = Pem::read(folder, Role::Client)?;
        let [authority_path, certificate_path, key_path] = files(folder, Role::Client);
        let mut authorities = RootCertStore::empty();
        authorities.add_parsable_certificates(certificates(&authority_path, &pem.authority)?);
        let own = certificates(&certificate_path, &pem.certificate)?;
        let key = PrivateKeyDer::from_pem_slice(&pem.key);
        let key = key.map_err(|error| Error::new(&key_path, error))?;
        let wrong = |error: rustls::Error| match error.to_string() {
            what if what.contains("UnsupportedCertVersion") => Error::new(
                &certificate_path,
                "it is of X.509 version 1: make it with extensions (`openssl x509 -extfile`), or \
                 with `holm cert client`",
            ),
            what => Error::new(&certificate_path, what),
        };
        // A program may have chosen its cryptography.
        let provider = CryptoProvider::get_default().cloned().unwrap_or_else(provider);
        let authorities = Arc::new(authorities);
        let (name, ends) = (client_name(Some(&own)), end_of_chain(&own, &authorities));
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(wrong)?
            .with_root_certificates(authorities.clone())
            .with_client_auth_cert(own.clone(), key)
            .map_err(wrong)?;
        config.alpn_protocols = vec![HTTP2.to_vec()];
        Ok(Current { changed, config: Arc::new(config), name, ends, own, authorities })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{create_authority, create_client, create_client_in};

    #[test]
    fn only_a_whole_pair_with_the_same_name_replaces_the_certificate() {
        let folder = std::env::temp_dir().join(format!("holm-renewed-{}", std::process::id()));
        let _ = std::fs::remove_dir_all(&folder);
        create_authority(&folder).unwrap();
        create_client(&folder, "app").unwrap();
        ["app", "root"]
            .iter()
            .for_each(|it| create_client_in(&folder.join(it), &folder, it).unwrap());
        let certs = ClientCerts::open(&folder).unwrap();
        let (first, mut time) = (certs.config(), SystemTime::UNIX_EPOCH);
        let mut is_first_after = |name: &str, file: &str| {
            std::fs::copy(folder.join(name).join(file), folder.join(file)).unwrap();
            time += std::time::Duration::from_secs(1);
            std::fs::File::open(folder.join(file)).unwrap().set_modified(time).unwrap();
            Arc::ptr_eq(&certs.config(), &first)
        };
        assert!(is_first_after("root", "client.crt") && is_first_after("root", "client.key"));
        assert!(certs.warning().unwrap().contains("its name is not \"app\""));
        assert!(is_first_after("app", "client.crt") && !is_first_after("app", "client.key"));
        assert_eq!(certs.warning(), None);
        create_authority(&folder.join("new")).unwrap();
        assert!(!is_first_after("new", "ca.crt"));
        assert!(certs.warning().unwrap().contains("its authority is not in ca.crt"));
        std::fs::remove_dir_all(&folder).unwrap();
    }
}

//! The certificates of a client, which may be renewed while it runs.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use arc_swap::ArcSwap;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};

use crate::pem::{certificates, files};
use crate::{Error, HTTP2, Pem, Role, changed, client_name, end_of};

/// The files of a client's folder. Each use reads them again if they have changed.
pub struct ClientCerts {
    folder: PathBuf,
    current: ArcSwap<Current>,
}

struct Current {
    /// When the files last changed.
    changed: Option<[SystemTime; 3]>,
    config: Arc<ClientConfig>,
    name: Option<String>,
    ends: Option<SystemTime>,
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

    /// The previous ones stay while the files cannot be used, as in the middle of a replacement,
    /// or have another name: a program must not become another user unnoticed.
    fn renewed(&self) -> Arc<Current> {
        let old = self.current.load_full();
        if old.changed != changed(&self.folder, Role::Client)
            && let Ok(new) = Current::read(&self.folder).map(Arc::new)
            && new.name == old.name
        {
            self.current.store(new.clone());
            return new;
        }
        old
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
        let (name, ends) = (client_name(Some(&own)), end_of(&own[0]));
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
        #[expect(deprecated, reason = "the others need more than a C compiler")]
        let provider = CryptoProvider::get_default()
            .cloned()
            .unwrap_or_else(|| ring::default_provider().into());
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(wrong)?
            .with_root_certificates(authorities)
            .with_client_auth_cert(own, key)
            .map_err(wrong)?;
        config.alpn_protocols = vec![HTTP2.to_vec()];
        Ok(Current { changed, config: Arc::new(config), name, ends })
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
        assert!(is_first_after("app", "client.crt") && !is_first_after("app", "client.key"));
        std::fs::remove_dir_all(&folder).unwrap();
    }
}

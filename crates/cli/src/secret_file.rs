//! Files with a secret, which may be pipes.
//!
//! A file is read whenever the secret is needed, so that it can be replaced while a server runs. A
//! pipe gives its content only once.

use std::path::Path;
use std::sync::{Mutex, PoisonError};

/// The secret in one file, for all threads.
pub(crate) struct SecretFile<T> {
    piped: Mutex<Option<T>>,
}

impl<T: Clone> SecretFile<T> {
    pub(crate) const fn new() -> SecretFile<T> {
        SecretFile { piped: Mutex::new(None) }
    }

    /// Returns what `read` finds in the file, or has found in it before if it is a pipe.
    pub(crate) fn get<E>(
        &self,
        path: &Path,
        read: impl FnOnce(&Path) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut piped = self.piped.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(secret) = &*piped {
            return Ok(secret.clone());
        }
        let is_pipe = path.metadata().is_ok_and(|it| !it.is_file());
        let secret = read(path)?;
        *piped = is_pipe.then(|| secret.clone());
        Ok(secret)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_regular_file_is_read_again() {
        let twice = |path: &str| {
            let file = SecretFile::new();
            [1, 2].map(|secret| file.get(Path::new(path), |_| Ok::<_, ()>(secret)).unwrap())
        };
        assert_eq!(twice("Cargo.toml"), [1, 2]);
        assert_eq!(twice("/dev/null"), [1, 1]);
    }
}

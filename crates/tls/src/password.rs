//! Hashes of passwords, for clients without a certificate: Argon2id, as PHC strings.
//!
//! Each takes 19 MiB and some ten milliseconds of a processor, on purpose.

use argon2::password_hash::phc::{Output, PasswordHash, Salt};
use argon2::password_hash::try_generate_salt;
use argon2::{Algorithm, Argon2, Block, Params, Version};

/// Stands in for the hash of an unknown user, who then takes as long as a wrong password.
const UNKNOWN_USER: &str = "$argon2id$v=19$m=19456,t=2,p=1$aG9sbS1ub2JvZHktaG9sbQ\
                            $3mDY0oBSqQVJMx0t7RzTz1nqVZbpSgG6n5OQ8nQx4cE";

/// From this size on, the GNU C library maps memory by itself and does not grow its heap. There,
/// each aligned buffer leaves a hole that is too small for the next: gigabytes after 200 logins.
/// Pages that are not touched cost nothing.
const MAPPED_BYTES: usize = 33 << 20;

/// Returns the hash of a password; `None` if the system gives no random numbers or no memory.
pub fn hash(password: &str) -> Option<String> {
    let mut new = PasswordHash {
        algorithm: Algorithm::default().ident(),
        version: Some(Version::default().into()),
        params: (&Params::default()).try_into().ok()?,
        salt: Some(Salt::new(&try_generate_salt().ok()?).ok()?),
        hash: None,
    };
    new.hash = Some(output(password, &new)?);
    Some(new.to_string())
}

/// Returns true if a password has this hash. It takes as long without one.
pub fn is_right(password: &str, hash: Option<&str>) -> bool {
    let Ok(known) = PasswordHash::new(hash.unwrap_or(UNKNOWN_USER)) else { return false };
    // Outputs are compared in constant time.
    output(password, &known).is_some_and(|output| Some(output) == known.hash) && hash.is_some()
}

/// Runs Argon2 with the settings and the salt of a hash.
fn output(password: &str, like: &PasswordHash) -> Option<Output> {
    let algorithm = Algorithm::try_from(like.algorithm.as_str()).ok()?;
    let (version, params) = (like.version?.try_into().ok()?, Params::try_from(like).ok()?);
    let mut memory = Vec::new();
    memory.try_reserve_exact(params.block_count().max(MAPPED_BYTES / Block::SIZE)).ok()?;
    memory.resize(params.block_count(), Block::new());
    let mut out = vec![0; params.output_len().unwrap_or(Params::DEFAULT_OUTPUT_LEN)];
    Argon2::new(algorithm, version, params)
        .hash_password_into_with_memory(password.as_bytes(), like.salt.as_ref()?, &mut out, memory)
        .ok()?;
    Output::new(&out).ok()
}

#[cfg(test)]
mod tests {
    use argon2::password_hash::{PasswordHasher, PasswordVerifier};

    use super::*;

    /// Earlier programs write and check them with the library's calls.
    #[test]
    fn hashes_are_those_of_the_library() {
        let theirs: PasswordHash = Argon2::default().hash_password(b"secret").unwrap();
        assert!(is_right("secret", Some(&theirs.to_string())));
        assert!(!is_right("secres", Some(&theirs.to_string())));
        let ours = PasswordHash::new(&hash("secret").unwrap()).unwrap();
        Argon2::default().verify_password(b"secret", &ours).unwrap();
        assert_eq!((ours.algorithm, &ours.params), (theirs.algorithm, &theirs.params));
        assert_ne!(hash("secret").unwrap(), ours.to_string());
    }

    #[test]
    fn no_password_fits_a_missing_or_cut_hash() {
        let cut = UNKNOWN_USER.rsplit_once('$').unwrap().0;
        assert!(![None, Some(""), Some("$argon2id"), Some(cut)].iter().any(|it| is_right("", *it)));
        let unknown = PasswordHash::new(UNKNOWN_USER).unwrap();
        assert!(output("", &unknown).is_some(), "an unknown user would be refused sooner");
    }
}

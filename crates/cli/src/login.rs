//! Who uses a server: `--user`, and where its password comes from.
//!
//! ```text
//!   HOLM_TOKEN            a token, in place of a user and a password
//!   --user, HOLM_USER     then the password:
//!     HOLM_PASSWORD         in the variable
//!     HOLM_PASSWORD_FILE    in the first line of a file, which is read for each login
//!     otherwise             asked for at the terminal, once
//! ```
//!
//! A password is never an argument, because every user of the machine can read those.

use std::io::{BufRead, BufReader, IsTerminal, Read, stdin};
use std::path::Path;
use std::sync::OnceLock;

use crate::args::variable;
use crate::exit::{Failure, Result};
use crate::secret_file::SecretFile;
use crate::text_input::{BYTE_ORDER_MARK, decoded};

/// A password that was typed, for all connections of this process.
static TYPED: OnceLock<String> = OnceLock::new();

static FILE: SecretFile<String> = SecretFile::new();

/// Returns true if [`log_in`] has a user or a token.
pub(crate) fn has_login(user: Option<&str>) -> bool {
    user.is_some() || ["HOLM_USER", "HOLM_TOKEN"].into_iter().any(|name| variable(name).is_some())
}

/// Adds what the user has named to the options of a connection.
///
/// # Errors
/// If there is no password.
pub(crate) fn log_in(
    options: holm_client::Options,
    user: Option<&str>,
) -> Result<holm_client::Options> {
    if let Some(token) = text("HOLM_TOKEN")?
        && user.is_none()
    {
        return Ok(options.token(token));
    }
    let Some(user) =
        user.map(str::to_string).map_or_else(|| text("HOLM_USER"), |it| Ok(Some(it)))?
    else {
        return Ok(options);
    };
    let password = match (text("HOLM_PASSWORD")?, variable("HOLM_PASSWORD_FILE")) {
        (Some(password), _) => password,
        (None, Some(file)) => {
            let wrong = |what| Failure::usage(format!("HOLM_PASSWORD_FILE: {what}"));
            let path = server::paths::given(&file).map_err(wrong)?;
            let first = FILE.get(&path, first_line_of)?;
            // It may be unreadable while it is replaced.
            let current = move || FILE.get(&path, first_line_of).unwrap_or_else(|_| first.clone());
            return Ok(options.user_with(user, current));
        }
        (None, None) => match TYPED.get() {
            Some(typed) => typed.clone(),
            None => {
                let typed = ask(&format!("password of {user}: "))?;
                TYPED.get_or_init(|| typed).clone()
            }
        },
    };
    Ok(options.user(user, password))
}

/// Returns a new password: typed twice at a terminal, or the first line of what is piped in.
///
/// # Errors
/// If there is none, or the second one differs.
pub(crate) fn new_password(user: &str) -> Result<String> {
    if !stdin().is_terminal() {
        return first_line(stdin().lock(), "standard input");
    }
    let password = ask(&format!("new password of {user}: "))?;
    if password.is_empty() {
        return Err(Failure::usage("no password was typed: nothing was changed"));
    }
    match ask("the same again: ")? == password {
        true => Ok(password),
        false => Err(Failure::new("the two passwords differ: nothing was changed")),
    }
}

fn text(name: &str) -> Result<Option<String>> {
    let Some(value) = variable(name) else { return Ok(None) };
    // The value is secret, or next to it.
    let text = value.into_string().map_err(|_| Failure::usage(format!("{name} is not UTF-8")))?;
    Ok(Some(text))
}

fn ask(what: &str) -> Result<String> {
    rpassword::prompt_password(what).map_err(|error| {
        Failure::usage(format!(
            "there is no terminal to ask for the password ({error}): set HOLM_PASSWORD_FILE to a \
             file with it"
        ))
    })
}

fn first_line_of(path: &Path) -> Result<String> {
    let place = crate::form::shown(path.as_os_str());
    let file = std::fs::File::open(path);
    first_line(file.map_err(|error| Failure::new(format!("{place}: {error}")))?, &place)
}

fn first_line(from: impl Read + 'static, place: &str) -> Result<String> {
    let mut line = Vec::new();
    let read = decoded(from).and_then(|text| BufReader::new(text).read_until(b'\n', &mut line));
    read.map_err(|error| Failure::new(format!("{place}: {error}")))?;
    let line = String::from_utf8(line).map_err(|_| {
        Failure::new(format!("{place}: the password is not UTF-8: save it as that"))
    })?;
    let password = line.trim_start_matches(BYTE_ORDER_MARK).trim_end_matches(['\r', '\n']);
    match password.is_empty() {
        true => Err(Failure::usage(format!("{place} has no password in its first line"))),
        false => Ok(password.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_the_same_however_its_file_was_saved() {
        // The first looks like the beginning of an archive. The second has a byte 10 in UTF-16.
        for password in ["BZh91 ", "pw上"] {
            for text in [password.to_string(), format!("\u{feff}{password}\r\nmore\r\n")] {
                let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
                for file in [text.into_bytes(), utf16] {
                    assert_eq!(first_line(std::io::Cursor::new(file), "").unwrap(), password);
                }
            }
        }
    }
}

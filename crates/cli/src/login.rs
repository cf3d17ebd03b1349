//! Who uses a server: `--user`, and where its password comes from.
//!
//! ```text
//!   HOLM_TOKEN            a token, in place of a user and a password
//!   --user, HOLM_USER     then the password:
//!     HOLM_PASSWORD         in the variable
//!     HOLM_PASSWORD_FILE    in the first line of a file
//!     otherwise             asked for at the terminal, once
//! ```
//!
//! A password is never an argument, because every user of the machine can read those.

use std::io::{BufRead, BufReader, IsTerminal, Read, stdin};
use std::path::Path;
use std::sync::OnceLock;

use crate::args::variable;
use crate::exit::{Failure, Result};

/// A password that was typed, for all connections of this process.
static TYPED: OnceLock<String> = OnceLock::new();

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
        (None, Some(file)) => first_line_of(Path::new(&file))?,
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

fn first_line(from: impl Read, place: &str) -> Result<String> {
    let mut line = String::new();
    let read = BufReader::new(from).read_line(&mut line);
    read.map_err(|error| Failure::new(format!("{place}: {error}")))?;
    let password = line.trim_end_matches(['\r', '\n']);
    match password.is_empty() {
        true => Err(Failure::usage(format!("{place} has no password in its first line"))),
        false => Ok(password.to_string()),
    }
}

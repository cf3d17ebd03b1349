//! `holm user`, `holm grant` and `holm revoke`.

use std::time::Duration;

use base::text;
use holm_client::{Grant, Right, User};
use serde_json::{Map, Value, json};
use server::users::Change;

use super::Context;
use crate::exit::{Failure, Result, say};
use crate::form::insert_bytes;
use crate::login;
use crate::store::Store;
use crate::table;
use crate::when;

/// Shows and changes the users of a server.
///
/// Without a command it lists them. As long as there are none, everyone who reaches the server may
/// do everything. The first one is added on the server's own machine, and may administer; from then
/// on, `holm --user NAME` names who calls. A directory that no server has open can be changed, too.
#[derive(Debug, clap::Args)]
#[command(args = super::unused(&["keyspace"]))]
pub(crate) struct Args {
    #[command(subcommand)]
    change: Option<UserChange>,
}

#[derive(Debug, clap::Subcommand)]
enum UserChange {
    /// Lists the users, as without a command.
    #[command(hide = true)]
    List,
    /// Adds a user. The password is asked for, or read from standard input.
    Add {
        /// The name: letters of English, digits, and . _ - @
        name: String,

        /// No password: the user has a certificate of that name (`holm cert client NAME`).
        #[arg(long)]
        by_certificate: bool,
    },
    /// Gives a user another password, which ends all tokens.
    Password {
        /// The user.
        name: String,
    },
    /// Removes a user.
    Remove {
        /// The user.
        name: String,
    },
    /// Prints a token for a program, which takes it from the variable HOLM_TOKEN.
    Token {
        /// The user.
        name: String,

        /// How long the token can be used, such as 12h or 90d.
        #[arg(long = "for", value_name = "TIME", value_parser = when::length)]
        lasting: Duration,
    },
}

/// Gives a user rights: to read, to write, or to administer everything.
#[derive(Debug, clap::Args)]
#[command(args = super::unused(&["keyspace"]))]
pub(crate) struct GrantArgs {
    #[command(flatten)]
    what: Rights,
}

/// Takes rights back from a user.
///
/// Name them as they were given: `holm user` lists them.
#[derive(Debug, clap::Args)]
#[command(args = super::unused(&["keyspace"]))]
pub(crate) struct RevokeArgs {
    #[command(flatten)]
    what: Rights,
}

#[derive(Debug, clap::Args)]
struct Rights {
    /// The user.
    // Named `user`, it would be the value of the flag `--user`.
    #[arg(value_name = "USER")]
    name: String,

    /// What: read, write or administer; several with commas.
    #[arg(value_name = "RIGHTS", value_parser = rights)]
    rights: List,

    /// Where: a keyspace, or KEYSPACE/PREFIX for the keys that begin so; everywhere if left out.
    #[arg(value_name = "PLACE")]
    place: Option<String>,
}

/// Rights, as an argument.
#[derive(Debug, Clone)]
struct List(Vec<Right>);

fn rights(text: &str) -> std::result::Result<List, String> {
    let right = |text| match text {
        "read" => Ok(Right::Read),
        "write" => Ok(Right::Write),
        "administer" => Ok(Right::Administer),
        _ => Err(format!("{text:?} is no right: there are read, write and administer")),
    };
    text.split(',').map(right).collect::<std::result::Result<_, _>>().map(List)
}

impl Rights {
    fn grants(&self) -> Result<Vec<Grant>> {
        let (keyspace, prefix) = match &self.place {
            None => (String::new(), Vec::new()),
            // A variable that is not set would give the rights to all keyspaces.
            Some(place) if place.is_empty() => {
                let what = "the place is empty: name a keyspace, or leave it out for all keyspaces";
                return Err(Failure::usage(what));
            }
            // Or to all keys of one.
            Some(place) if place.split_once('/').is_some_and(|(_, prefix)| prefix.is_empty()) => {
                let what = "the prefix is empty: name one, or leave the / out for all keys";
                return Err(Failure::usage(what));
            }
            Some(place) => {
                let (keyspace, prefix) = place.split_once('/').unwrap_or((place, ""));
                let prefix =
                    text::unescape(prefix).map_err(|error| Failure::usage(error.to_string()))?;
                (keyspace.to_string(), prefix)
            }
        };
        let grant = |right: &Right| Grant {
            right: (*right).into(),
            keyspace: keyspace.clone(),
            prefix: prefix.clone().into(),
        };
        Ok(self.rights.0.iter().map(grant).collect())
    }
}

pub(crate) fn run(context: &mut Context, args: Args) -> Result {
    let db = context.target.open()?;
    let (name, done) = match args.change.unwrap_or(UserChange::List) {
        UserChange::List => return list(context, &db),
        UserChange::Add { name, by_certificate } => {
            check_user(&db, &name, false)?;
            let password = if by_certificate { String::new() } else { login::new_password(&name)? };
            check_user(&db, &name, false)?;
            db.give_password(&name, &password, false)?;
            (name, "is a user now")
        }
        UserChange::Password { name } => {
            check_user(&db, &name, true)?;
            let password = login::new_password(&name)?;
            check_user(&db, &name, true)?;
            db.give_password(&name, &password, true)?;
            (name, "has another password now")
        }
        UserChange::Remove { name } => {
            let done = match db.users()?.len() {
                1 => "is no user any more; without users, everyone may do everything",
                _ => "is no user any more",
            };
            db.change_user(&name, Change::Remove(true))?;
            (name, done)
        }
        UserChange::Token { name, lasting } => {
            let token = db.create_token(&name, lasting)?;
            if context.output.is_json() {
                return context.output.json(&json!({ "user": name, "token": token }));
            }
            return context.output.line(&token);
        }
    };
    acknowledge(context, &name, done)
}

/// Checks whether there is a user: before a password is asked for, and after, which can be long.
fn check_user(db: &Store, name: &str, must_exist: bool) -> Result {
    match (db.users()?.iter().any(|user| user.name == name), must_exist) {
        (true, false) => Err(Failure::new(format!(
            "there is a user {name:?} already: `holm user password {name}` gives it another \
             password"
        ))),
        (false, true) => {
            Err(Failure::new(format!("there is no user {name:?}: `holm user` lists them")))
        }
        _ => Ok(()),
    }
}

pub(crate) fn run_grant(context: &mut Context, args: GrantArgs) -> Result {
    if args.what.place.as_ref().is_some_and(|place| place.is_empty() || place.starts_with('/')) {
        let what = "PLACE begins with the name of a keyspace: leave it out for all keyspaces";
        return Err(Failure::usage(what));
    }
    change_rights(context, &args.what, Change::Grant, "has the right now")
}

pub(crate) fn run_revoke(context: &mut Context, args: RevokeArgs) -> Result {
    change_rights(context, &args.what, Change::Revoke, "has the right no more")
}

fn change_rights(
    context: &mut Context,
    what: &Rights,
    change: fn(Grant) -> Change,
    done: &str,
) -> Result {
    if what.place.is_none() && context.target.is_keyspace_given {
        return Err(Failure::usage(
            "--keyspace does not limit rights: write the keyspace after them, or leave --keyspace \
             out for all keyspaces",
        ));
    }
    let grants = what.grants()?;
    let db = context.target.open()?;
    // One that is refused does not keep the others from being taken back.
    let (mut changed, mut refused) = (Vec::new(), None);
    for grant in grants {
        let (right, change) = (name_of(grant.right()), change(grant));
        let done = db.change_user(&what.name, change.clone());
        // Also if the user has only the wider right.
        if let (Change::Revoke(revoked), Ok(_) | Err(holm::Error::Invalid(_))) = (&change, &done) {
            warn_of_wider(&db, &what.name, revoked);
        }
        match done {
            Ok(_) => changed.push(right),
            Err(error) => refused = refused.or(Some((right, Failure::from(error)))),
        }
    }
    match refused {
        None => acknowledge(context, &what.name, done),
        Some((_, failure)) if changed.is_empty() => Err(failure),
        Some((right, failure)) => {
            say(&format!("{} {done}: {}", what.name, changed.join(", ")));
            Err(failure.at(right))
        }
    }
}

/// Warns if a user still has a right that includes a revoked one.
fn warn_of_wider(db: &Store, name: &str, revoked: &Grant) {
    let includes = |wider: &&Grant| {
        let is_there = wider.keyspace.is_empty() || wider.keyspace == revoked.keyspace;
        let is_wider = is_there && revoked.prefix.starts_with(&wider.prefix);
        let is_alike = wider.right == revoked.right && is_wider;
        *wider != revoked && (is_alike || wider.right() == Right::Administer)
    };
    // This fails for those who have just given up their own right to administer.
    let users = db.users().unwrap_or_default();
    let grants = users.iter().filter(|user| user.name == name).flat_map(|user| &user.grants);
    for wider in grants.filter(includes) {
        let wider = described(wider);
        say(&format!("{name} may still do that, by the right `{wider}`: revoke that one, too"));
    }
}

fn acknowledge(context: &mut Context, name: &str, done: &str) -> Result {
    match context.output.is_json() {
        true => context.output.json(&json!({ "user": name })),
        false => context.output.line(&format!("{name} {done}")),
    }
}

fn list(context: &mut Context, db: &Store) -> Result {
    let users = db.users()?;
    if context.output.is_json() {
        return users.iter().try_for_each(|user| context.output.json(&to_json(user)));
    }
    if users.is_empty() {
        return context
            .output
            .line("there are no users: everyone who reaches the server may do everything");
    }
    let row = |user: &User| {
        let grants: Vec<String> = user.grants.iter().map(described).collect();
        let login = if user.has_password { "password" } else { "certificate" };
        let may = if grants.is_empty() { "nothing".to_string() } else { grants.join(", ") };
        vec![user.name.clone(), login.to_string(), may]
    };
    context.output.line(&table::plain(&["user", "login", "may"], users.iter().map(row)))
}

fn name_of(right: Right) -> &'static str {
    match right {
        Right::Read => "read",
        Right::Write => "write",
        Right::Administer => "administer",
        Right::Unspecified => "(something newer)",
    }
}

fn described(grant: &Grant) -> String {
    let right = name_of(grant.right());
    match (&*grant.keyspace, grant.prefix.is_empty()) {
        ("", true) => right.to_string(),
        (keyspace, true) => format!("{right} {keyspace}"),
        (keyspace, false) => format!("{right} {keyspace}/{}", text::escape(&grant.prefix)),
    }
}

fn to_json(user: &User) -> Value {
    let grants = user.grants.iter().map(|grant| {
        let mut object = Map::new();
        object.insert("right".to_string(), name_of(grant.right()).into());
        object.insert("keyspace".to_string(), grant.keyspace.clone().into());
        insert_bytes(&mut object, "prefix", &grant.prefix);
        Value::Object(object)
    });
    let grants: Vec<Value> = grants.collect();
    json!({ "user": user.name, "has_password": user.has_password, "rights": grants })
}

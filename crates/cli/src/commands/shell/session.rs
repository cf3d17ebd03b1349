//! The state of a shell, and the implementation of its commands.

use std::collections::BTreeMap;

use base::Timestamp;
use holm::Savepoint;
use transaction::check::{check_key_bytes, check_value};

use super::grammar::{Command, Mode, Premise};
use super::screen::Screen;
use crate::commands::scan::What;
use crate::exit::{Failure, Result, say};
use crate::store::{Keyspace, Manner, Span, Store, Transaction};
use crate::target::DEFAULT_KEYSPACE;
use crate::when::{self, When};

/// The state of a shell.
pub(super) struct Session {
    pub(super) db: Store,
    pub(super) keyspace: String,
    open: Option<Open>,
    /// True if a `begin` failed, until the end of its transaction. Writes are rejected meanwhile,
    /// because without the transaction, only some of them might be committed.
    is_missing: bool,
    /// True if a `use` or an `at` failed, until the next one: it is not known which rows are meant.
    has_no_keyspace: bool,
    has_no_moment: bool,
    at: Option<When>,
}

/// The open transaction.
struct Open {
    txn: Transaction,
    modes: Vec<Mode>,
    /// Each with whether a command had failed before it.
    savepoints: Vec<(String, Savepoint, bool)>,
    has_failed: bool,
    /// What was found missing because its keyspace did not exist, by the name of that.
    unread: BTreeMap<String, Vec<Unread>>,
}

enum Unread {
    Key(Vec<u8>),
    Rows(Span),
}

impl Open {
    /// Reads what could not be read in a keyspace, if it exists by now: the commit checks that.
    fn catch_up(&mut self, db: &Store, name: &str) -> Result {
        let Some(all) = self.unread.get(name) else { return Ok(()) };
        let Some(keyspace) = db.find_keyspace(name)? else { return Ok(()) };
        for unread in all {
            // Nothing is found: the transaction's moment is from before the keyspace.
            match unread {
                Unread::Key(key) => _ = self.txn.get(&keyspace, key)?,
                Unread::Rows(span) => _ = self.txn.rows(&keyspace, span).next().transpose()?,
            }
        }
        self.unread.remove(name);
        Ok(())
    }
}

impl Session {
    pub(super) fn new(db: Store) -> Session {
        let keyspace = DEFAULT_KEYSPACE.to_string();
        Session {
            db,
            keyspace,
            open: None,
            is_missing: false,
            has_no_keyspace: false,
            has_no_moment: false,
            at: None,
        }
    }

    /// Switches to a keyspace. If it does not exist, prints a notice, since the name may be
    /// misspelt.
    pub(super) fn enter(&mut self, keyspace: String) -> Result {
        holm::check_keyspace_name(&keyspace)?;
        if keyspace != DEFAULT_KEYSPACE && self.db.find_keyspace(&keyspace)?.is_none() {
            say(&format!("there is no keyspace {keyspace:?} yet: the first put creates it"));
        }
        (self.keyspace, self.has_no_keyspace) = (keyspace, false);
        Ok(())
    }

    pub(super) fn is_in_transaction(&self) -> bool {
        self.open.is_some()
    }

    /// Returns true from a `begin` to the end of its transaction, even if that `begin` has failed.
    pub(super) fn is_after_begin(&self) -> bool {
        self.open.is_some() || self.is_missing
    }

    /// Returns the part of the prompt that shows the state.
    pub(super) fn state(&self) -> String {
        match (&self.open, self.at) {
            (Some(open), _) => {
                let mut state = "transaction".to_string();
                for (mode, name) in [(Mode::Readonly, " readonly"), (Mode::Snapshot, " snapshot")] {
                    if open.modes.contains(&mode) {
                        state.push_str(name);
                    }
                }
                state
            }
            (None, Some(_)) => "past".to_string(),
            (None, None) => String::new(),
        }
    }

    /// Notes that a line of a script has failed, so that what relies on it fails, too: a script
    /// does not look at the answers. For a person that would be a nuisance.
    pub(super) fn failed(&mut self, premise: Option<Premise>) {
        self.has_no_keyspace |= premise == Some(Premise::Use);
        match &mut self.open {
            Some(open) => open.has_failed = true,
            None => {
                self.is_missing |= premise == Some(Premise::Begin);
                self.has_no_moment |= premise == Some(Premise::At);
            }
        }
    }

    fn check_premises(&self, command: &Command) -> Result {
        let (done, has_own_moment) = match command {
            Command::Get { at, .. } | Command::Scan { at, .. } => ("read", at.is_some()),
            Command::Put { .. } | Command::Delete { .. } => ("written", false),
            _ => return Ok(()),
        };
        let failed = match () {
            () if self.has_no_keyspace => "use",
            () if self.has_no_moment && !has_own_moment => "at",
            () => return Ok(()),
        };
        Err(Failure::new(format!("`{failed}` has failed, so nothing is {done} until one succeeds")))
    }

    /// Runs a command and shows its answer. The caller handles `Exit`.
    pub(super) fn run(&mut self, command: Command, screen: &mut dyn Screen) -> Result {
        self.check_premises(&command)?;
        match command {
            Command::Get { key, at } => {
                let value = self.get(&key.0, at)?;
                screen.value(value.as_deref())
            }
            Command::Put { key, value } => {
                // A put that is refused leaves no new keyspace behind.
                self.check_can_write()?;
                check_key_bytes(key.0.len())?;
                check_value(value.0.len())?;
                let keyspace = self.db.keyspace(&self.keyspace)?;
                self.write(screen, |txn| Ok(txn.put(&keyspace, &key.0, &value.0)?))
            }
            Command::Delete { key } => match self.find_keyspace()? {
                Some(keyspace) => self.write(screen, |txn| Ok(txn.delete(&keyspace, &key.0)?)),
                None => {
                    self.note_unread(Unread::Key(key.0));
                    self.write(screen, |_| Ok(()))
                }
            },
            Command::Scan { what, at } => self.scan(&what, at, screen),
            Command::Begin { modes } => self.begin(modes).and_then(|()| screen.done()),
            Command::Commit => screen.committed(self.commit()?),
            Command::Rollback { to } => self.rollback(&to).and_then(|()| screen.done()),
            Command::Savepoint { name } => {
                let open = self.open.as_mut().ok_or_else(no_transaction)?;
                let savepoint = open.txn.savepoint();
                open.savepoints.push((name, savepoint, open.has_failed));
                screen.done()
            }
            Command::Use { keyspace } => self.enter(keyspace).and_then(|()| screen.done()),
            Command::Keyspaces => {
                let all = self.db.keyspaces()?;
                screen.names(&all.iter().map(String::as_str).collect::<Vec<_>>())
            }
            Command::At { when } => self.set_at(&when).and_then(|()| screen.done()),
            Command::Stats => screen.stats(&self.db.figures()?),
            Command::Help => screen.help(),
            Command::Exit => screen.done(),
        }
    }

    /// Returns the keyspace in use. If there is none, it fixes the moment of an open transaction,
    /// at which there was none either.
    fn find_keyspace(&self) -> Result<Option<Keyspace>> {
        match (self.db.find_keyspace(&self.keyspace)?, &self.open) {
            (None, Some(open)) => {
                open.txn.take_moment()?;
                Ok(self.db.find_keyspace(&self.keyspace)?)
            }
            (found, _) => Ok(found),
        }
    }

    fn note_unread(&mut self, unread: Unread) {
        if let Some(open) = &mut self.open {
            open.unread.entry(self.keyspace.clone()).or_default().push(unread);
        }
    }

    /// Reads in a keyspace that does not exist, and still checks `--at`.
    fn read_missing(&mut self, unread: Unread, at: Option<When>) -> Result {
        match at.or(self.at) {
            _ if self.open.is_some() => refuse_past(at).map(|()| self.note_unread(unread)),
            Some(at) => when::snapshot(&self.db, Some(at)).map(drop),
            None => Ok(()),
        }
    }

    fn get(&mut self, key: &[u8], at: Option<When>) -> Result<Option<holm::Bytes>> {
        check_key_bytes(key.len())?;
        let Some(keyspace) = self.find_keyspace()? else {
            self.read_missing(Unread::Key(key.to_vec()), at)?;
            return Ok(None);
        };
        match &self.open {
            Some(open) => {
                refuse_past(at)?;
                Ok(open.txn.get(&keyspace, key)?)
            }
            None => {
                let at = at.or(self.at);
                let snapshot = when::snapshot(&self.db, at)?;
                let found = snapshot.get_versioned(&keyspace, key)?;
                if found.is_none() {
                    when::explain_nothing(&self.db, &snapshot, at, Some(&keyspace), Some(key))?;
                }
                Ok(found.map(|(_, value)| value))
            }
        }
    }

    fn scan(&mut self, what: &What, at: Option<When>, screen: &mut dyn Screen) -> Result {
        let span = what.span();
        span.check()?;
        let Some(keyspace) = self.find_keyspace()? else {
            self.read_missing(Unread::Rows(span), at)?;
            return screen.rows(&mut std::iter::empty(), what.keys_only);
        };
        match &self.open {
            Some(open) => {
                refuse_past(at)?;
                screen.rows(&mut open.txn.rows(&keyspace, &span), what.keys_only)
            }
            None => {
                let snapshot = when::snapshot(&self.db, at.or(self.at))?;
                screen.rows(&mut snapshot.rows(&keyspace, &span), what.keys_only)
            }
        }
    }

    /// Writes in the open transaction, or in a new one.
    fn write(
        &mut self,
        screen: &mut dyn Screen,
        write: impl FnOnce(&mut Transaction) -> Result,
    ) -> Result {
        self.check_can_write()?;
        if let Some(open) = &mut self.open {
            // Before its own writes could hide a row.
            open.catch_up(&self.db, &self.keyspace)?;
            write(&mut open.txn)?;
            return screen.done();
        }
        let mut txn = self.db.begin(Manner::durable("shell"));
        write(&mut txn)?;
        screen.committed(txn.commit()?)
    }

    fn check_can_write(&self) -> Result {
        let what = match &self.open {
            Some(open) if open.modes.contains(&Mode::Readonly) => {
                return Err(holm::Error::ReadOnly.into());
            }
            None if self.is_missing => {
                "the transaction did not begin, so nothing is written up to its `commit` or \
                 `rollback`"
            }
            None if self.at.is_some() => "the past cannot be changed: `at now` comes back first",
            _ => return Ok(()),
        };
        Err(Failure::new(what))
    }

    fn begin(&mut self, modes: Vec<Mode>) -> Result {
        if self.open.is_some() {
            return Err(Failure::new("a transaction is open: commit it or roll it back first"));
        }
        if self.at.is_some() {
            return Err(Failure::new("a transaction reads the present: `at now` comes back first"));
        }
        let manner = Manner {
            is_read_only: modes.contains(&Mode::Readonly),
            is_snapshot: modes.contains(&Mode::Snapshot),
            ..Manner::durable("shell")
        };
        self.is_missing = false;
        let (txn, savepoints) = (self.db.begin(manner), Vec::new());
        self.open =
            Some(Open { txn, modes, savepoints, has_failed: false, unread: BTreeMap::new() });
        Ok(())
    }

    fn commit(&mut self) -> Result<Timestamp> {
        if std::mem::take(&mut self.is_missing) {
            return Err(Failure::new(
                "the transaction did not begin, so nothing of it was written: mend its `begin` \
                 and run it again",
            ));
        }
        let mut open = self.open.take().ok_or_else(no_transaction)?;
        if open.has_failed {
            open.txn.rollback();
            return Err(Failure::new(
                "an earlier command of this transaction failed, so it was rolled back: run it \
                 again",
            ));
        }
        for name in open.unread.keys().cloned().collect::<Vec<_>>() {
            open.catch_up(&self.db, &name)?;
        }
        open.txn.commit().map_err(|error| self.db.explain(error))
    }

    fn rollback(&mut self, to: &[String]) -> Result {
        match to {
            [] if std::mem::take(&mut self.is_missing) => Ok(()),
            [] => {
                self.open.take().ok_or_else(no_transaction)?.txn.rollback();
                Ok(())
            }
            [word, name] if word.eq_ignore_ascii_case("to") => {
                let open = self.open.as_mut().ok_or_else(no_transaction)?;
                let found = open.savepoints.iter().rposition(|(known, ..)| known == name);
                let position = found.ok_or_else(|| {
                    Failure::new(format!("there is no savepoint {name:?} in this transaction"))
                })?;
                open.txn.rollback_to(open.savepoints[position].1)?;
                // Savepoints that were set later are removed.
                open.savepoints.truncate(position + 1);
                open.has_failed = open.savepoints[position].2;
                Ok(())
            }
            _ => Err(Failure::new("write `rollback`, or `rollback to NAME`")),
        }
    }

    fn set_at(&mut self, when: &str) -> Result {
        if self.open.is_some() {
            return Err(Failure::new("a transaction is open: commit it or roll it back first"));
        }
        self.at = if when.eq_ignore_ascii_case("now") {
            None
        } else {
            let when: When = when.parse().map_err(Failure::new)?;
            // An age is converted to a timestamp now, so that it does not move along with time.
            Some(When::Exactly(when.snapshot(&self.db)?.timestamp()))
        };
        self.has_no_moment = false;
        Ok(())
    }
}

fn no_transaction() -> Failure {
    Failure::new("there is no transaction: `begin` starts one")
}

fn refuse_past(at: Option<When>) -> Result {
    match at {
        Some(_) => {
            Err(Failure::new("a transaction reads one moment: commit it or roll it back first"))
        }
        None => Ok(()),
    }
}

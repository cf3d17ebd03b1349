//! Applying: what a committed entry does to the state.
//!
//! ```text
//!   entry ── Empty, Config ──────────────────────► the state
//!        └── Command ── of this term and epoch? ─► memtable
//! ```
//!
//! A leader decides everything before it proposes a command: it knows all earlier commits, and the
//! protocol drops commands of another term. The checks that are repeated here depend only on the
//! state and the command, so all replicas come to the same result.
//!
//! An entry that changes other replicas of the node, too, is the last one that is applied until the
//! node has done its part ([`crate::node`]).

use base::{KeyRange, KeyspaceId, Timestamp, key};
use bytes::Bytes;
use raft::{Entry, LogIndex, Payload, Term};
use storage::{ReadPin, Value, Visit};
use transaction::record;

use super::{Absorbed, Offspring, Replica};
use crate::command::{Body, Command, Write, as_value};
use crate::node::Output;
use crate::options::FIRST_GROUP;

/// Maximum number of records that one command removes: it limits the work of applying it.
const RECORDS_FORGOTTEN_MAX: usize = 1024;

impl Replica {
    /// Fails if the cluster has a version that this program does not know.
    pub(super) fn check_version(&mut self, version: u64) -> Result<(), String> {
        let known = self.version_max;
        if version <= known {
            return Ok(());
        }
        self.newer_version = Some(version);
        Err(format!(
            "the cluster has version {version} from here on, and this program knows versions up to \
             {known}: start this node with a newer program"
        ))
    }

    /// Applies entries up to an index, which is committed.
    pub(super) fn apply_to(&mut self, index: LogIndex, out: &mut Vec<Output>) {
        let index =
            if cfg!(mutant = "applies_before_commit") { self.raft.last().index } else { index };
        let before = self.state.applied.index;
        while self.state.applied.index < index
            && self.failure.is_none()
            && self.offspring.is_none()
            && self.absorbed.is_none()
        {
            let next = self.state.applied.index.next();
            let entry = self.raft.entry(next).cloned();
            let entry = entry.expect("what is committed and not applied is in the log");
            match self.apply(&entry) {
                Ok(()) => {
                    self.state.applied = entry.position();
                    while self.positions.front().is_some_and(|(index, _)| *index <= entry.index) {
                        self.positions.pop_front();
                    }
                    self.was_applied(entry.index);
                }
                Err(what) => self.fail(format!("entry {next} cannot be applied: {what}")),
            }
        }
        if self.state.applied.index > before {
            self.raft_step(raft::Input::Applied(self.state.applied.index));
            self.answer_visible(out);
            self.serve_reads(out);
            if std::mem::take(&mut self.ends_log) {
                self.begin_log(out);
            }
        }
    }

    fn apply(&mut self, entry: &Entry) -> Result<(), String> {
        match &entry.payload {
            // The leader of an earlier term will not send the rest.
            Payload::Empty => {
                self.state.pieces.clear();
                Ok(())
            }
            Payload::Config(config) => {
                self.state.config = config.clone();
                self.state.config_index = entry.index;
                Ok(())
            }
            Payload::Command(bytes) => {
                let mut body = self.decode(bytes, entry.term)?;
                if let Body::Piece { at, len, bytes } = body {
                    let Some(whole) = self.state.pieces.add(at, len, bytes)? else {
                        return Ok(());
                    };
                    body = self.decode(&whole, entry.term)?;
                }
                self.apply_command(body)
            }
        }
    }

    fn decode(&self, bytes: &Bytes, term: Term) -> Result<Body, String> {
        let command = Command::decode(bytes)?;
        match command.epoch == self.state.epoch && command.term == term {
            true => Ok(command.body),
            false => Err("it was decided in another term or epoch".into()),
        }
    }

    /// Writes the rows of a transaction, and counts them.
    fn put_committed<'w>(
        &self,
        ts: Timestamp,
        writes: impl Iterator<Item = (&'w [u8], Value<'w>)> + Clone,
    ) {
        let bytes = |(key, value): (&[u8], Value<'_>)| match value {
            Value::Put(value) => key.len() + value.len(),
            _ => key.len(),
        };
        self.engine.count_committed(writes.clone().map(bytes).sum());
        self.engine.put_applied(ts, writes);
    }

    fn apply_command(&mut self, body: Body) -> Result<(), String> {
        let last_ts = self.state.last_ts;
        let check_order = |ts| match ts > last_ts {
            true => Ok(()),
            false => Err(format!("its timestamp {ts} is not above {last_ts}, the last one")),
        };
        match body {
            Body::Commit { ts, writes } => {
                check_order(ts)?;
                self.note_unfinished(ts, &writes);
                self.has_new_accounts |= self.group == FIRST_GROUP && has_account(&writes);
                self.put_committed(
                    ts,
                    writes.iter().map(|(key, value)| (&key[..], as_value(value))),
                );
                self.state.last_ts = ts;
                self.last_write_ts = ts;
            }
            Body::Ceiling { ts } => {
                self.state.ceiling = self.state.ceiling.max(ts);
            }
            Body::SetGc { gc_ts, ts } => {
                check_order(ts)?;
                self.state.last_ts = ts;
                // Never above the last write: the newest moment must stay readable.
                self.state.gc_ts = self.state.gc_ts.max(gc_ts.min(ts));
                // Before records are removed, because threads look for them meanwhile.
                self.renew_lease();
                let forgotten = self.forget_records(ts);
                forgotten.map_err(|error| {
                    self.look_for_damage(&error);
                    error.to_string()
                })?;
            }
            Body::Version(version) => {
                self.check_version(version)?;
                self.state.version = self.state.version.max(version);
            }
            Body::Promise { ts, part } => {
                check_order(ts)?;
                self.state.promises.insert(part.txn, (ts, part));
                self.state.last_ts = ts;
            }
            Body::End { ts, txn, at } => {
                check_order(ts)?;
                let ended = self.state.promises.remove(&txn);
                // Otherwise the promise was made again when everything was done.
                if let (Some((since, part)), Some(at)) = (ended, at)
                    && (at >= since || cfg!(mutant = "writes_again_when_promised_late"))
                {
                    self.note_unfinished(at, &part.writes);
                    let writes = part.writes.iter().map(|(key, value)| (&key[..], as_value(value)));
                    self.put_committed(at, writes);
                    self.last_write_ts = ts;
                }
                self.state.last_ts = ts;
            }
            Body::Refuse { ts, txn } => {
                check_order(ts)?;
                self.state.refused.add(txn);
                self.has_refused(&txn);
                self.state.last_ts = ts;
            }
            Body::Finished(txns) => {
                txns.iter().for_each(|txn| self.forget_transaction(txn));
            }
            Body::Split { ts, group, at } => {
                check_order(ts)?;
                let state = self.state.split(&at, ts)?;
                self.last_write_ts = ts;
                self.offspring = Some(Box::new(Offspring { group, state }));
            }
            Body::Freeze { ts } => {
                check_order(ts)?;
                self.state.freeze(ts)?;
                self.ends_log = true;
            }
            Body::Absorb { ts, group, right } => {
                check_order(ts)?;
                let upto = right.applied.index;
                self.state.absorb(*right, ts)?;
                self.last_write_ts = ts;
                self.absorbed = Some(Absorbed { group, upto });
            }
            Body::Thaw { group, frozen, .. } if group == self.group => {
                self.state.frozen.take_if(|since| *since == frozen);
                self.ends_log = true;
            }
            Body::Thaw { ts, frozen, .. } => {
                check_order(ts)?;
                self.state.border.kept = self.state.border.kept.max(frozen);
                self.state.last_ts = ts;
                self.ends_log = true;
            }
            Body::Recovered(gap) => {
                check_order(gap.until)?;
                self.state.gap = self.state.gap.join(gap, self.state.gc_ts);
                // A leader begins only when the cluster has reached this time, so that no new
                // transaction begins in the gap.
                self.state.last_ts = gap.until;
            }
            Body::Piece { .. } => return Err("it is a piece of a piece".into()),
        }
        Ok(())
    }

    /// Returns a pin that sees everything applied, and keeps no version from removal.
    pub(super) fn pin_all(&self) -> ReadPin {
        self.engine.pin_newest(|| Timestamp::MAX)
    }

    /// Removes the oldest records without an anchor of transactions that began before the
    /// watermark. A request for one of them is refused as too old. Compactions remove those with an
    /// anchor.
    fn forget_records(&mut self, ts: Timestamp) -> storage::Result<()> {
        let mut keys: Vec<Bytes> = Vec::new();
        if self.group != FIRST_GROUP {
            return Ok(());
        }
        let range =
            KeyRange::new(record::before(Timestamp::ZERO), record::before(self.state.gc_ts));
        let pin = self.pin_all();
        pin.rows(range, storage::memtable::Direction::Forward).visit(|key, _, _| {
            keys.push(Bytes::copy_from_slice(key));
            if keys.len() < RECORDS_FORGOTTEN_MAX { Visit::Next } else { Visit::Stop }
        })?;
        self.has_expired_records = keys.len() == RECORDS_FORGOTTEN_MAX;
        self.engine.put_applied(ts, keys.iter().map(|key| (&key[..], Value::Tombstone)));
        Ok(())
    }
}

/// Returns true if sorted writes change the account of a user.
fn has_account(writes: &[Write]) -> bool {
    let rows = writes.iter().filter_map(|(row, _)| key::decode(row));
    let mut catalogue = rows.take_while(|(keyspace, _)| *keyspace == KeyspaceId::CATALOGUE);
    catalogue.any(|(_, name)| name.starts_with(key::ACCOUNTS))
}

//! The lists and registers through Holm's own API: in transactions, and read by single calls.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use holm::Error;
use holm_client::{Answer, Batch, Database, Keyspace, Result, Transaction};
use holm_sim::history::{Op, Outcome, TransactionId};

use super::clients::{Border, Next, Session, any_key, decode, element, encode};
use super::full_disks::Space;

/// Number of attempts at an append that take no locks.
const UNLOCKED_APPENDS: u64 = 3;

/// A client.
pub(super) struct Lists {
    session: Session,
    db: Database,
    keyspaces: Arc<[Keyspace; 3]>,
    border: Arc<Border>,
}

/// An operation of a transaction.
struct Step {
    keyspace: usize,
    key: String,
    locks: bool,
    appends: bool,
}

impl Lists {
    pub(super) fn new(
        session: Session,
        db: Database,
        keyspaces: Arc<[Keyspace; 3]>,
        border: Arc<Border>,
    ) -> Lists {
        Lists { session, db, keyspaces, border }
    }

    pub(super) async fn transaction(&mut self, n: u64) -> Result<()> {
        match self.session.next(n) {
            Next::Read(key) => return self.read(&key).await,
            Next::Register(key, value) => return self.register(&key, value).await,
            Next::Transaction => {}
        }
        let random = &mut self.session.random;
        let (writes, is_wide) = (random.chance(750), random.chance(500));
        let first = random.below(2);
        let steps = (0..1 + random.below(4)).map(|_| Step {
            keyspace: if is_wide { random.below(2) } else { first } as usize,
            key: any_key(random),
            locks: writes && random.chance(125),
            appends: writes && random.chance(500),
        });
        let steps: Vec<_> = steps.collect();
        self.run(n, &steps).await.map(|_| ())
    }

    /// Later attempts lock the lists: at a far node, each would lose against the other clients.
    pub(super) async fn append(&mut self, n: u64, key: &str) -> Result<bool> {
        let locks = n >= UNLOCKED_APPENDS;
        let step = |keyspace| Step { keyspace, key: key.into(), locks, appends: true };
        Ok(self.run(n, &[step(0), step(1)]).await? == Outcome::Committed)
    }

    /// Each kind of call has its own way to an answer, and to the leader's right to give it.
    pub(super) async fn read(&mut self, key: &str) -> Result<()> {
        let Session { number, random, recorder, space, .. } = &mut self.session;
        let lists = &self.keyspaces[random.below(2) as usize];
        let batch = match random.below(4) {
            0 => Some(Batch::new().get(lists, key)),
            1 => Some(Batch::new().check(lists, key, None)),
            2 => Some(Batch::new().scan(lists, key..=key, 1)),
            _ => None,
        };
        let id = recorder.begin(*number);
        let value = match batch {
            None => self.db.get(lists, key).await,
            Some(batch) => self.db.execute(batch).await.map(|mut done| {
                recorder.read_ts(id, done.timestamp.raw());
                match done.answers.pop() {
                    Some(Answer::Value(value)) => value,
                    Some(Answer::Rows(mut rows)) => rows.pop().map(|row| row.into_parts().1),
                    _ => None,
                }
            }),
        };
        let read = value.map(|value| {
            recorder.op(id, Op::read_list(name(lists, key), decode(value.as_deref())));
        });
        recorder.end(id, outcome(read, space)?);
        Ok(())
    }

    async fn register(&self, key: &str, value: Option<u64>) -> Result<()> {
        let (Session { number, registers, .. }, keyspace) = (&self.session, &self.keyspaces[2]);
        let id = registers.begin(*number);
        let ended = match value {
            Some(value) => {
                registers.op(id, Op::write(key, value));
                self.db.put(keyspace, key, encode(&[value])).await.map(drop)
            }
            None => self.db.get(keyspace, key).await.map(|value| {
                registers.op(id, Op::read(key, decode(value.as_deref()).pop()));
            }),
        };
        registers.end(id, outcome(ended, &self.session.space)?);
        Ok(())
    }

    async fn run(&self, n: u64, steps: &[Step]) -> Result<Outcome> {
        let recorder = &self.session.recorder;
        let id = recorder.begin(self.session.number);
        let mut txn = self.db.begin();
        let ended = match self.operations(&mut txn, id, n, steps).await {
            Ok(()) => {
                if let Ok(ts) = txn.read_timestamp().await {
                    recorder.read_ts(id, ts.raw());
                }
                txn.commit().await
            }
            Err(error) => {
                txn.rollback().await;
                Err(error)
            }
        };
        let ended = ended.map(|ts| {
            if steps.iter().any(|step| step.appends) {
                recorder.commit_ts(id, ts.raw());
            }
            let uses_both = steps.iter().any(|step| step.keyspace != steps[0].keyspace);
            if uses_both && self.border.is_split.load(Ordering::Relaxed) {
                self.border.crossed.fetch_add(1, Ordering::Relaxed);
            }
        });
        let outcome = outcome(ended, &self.session.space)?;
        recorder.end(id, outcome);
        Ok(outcome)
    }

    async fn operations(
        &self,
        txn: &mut Transaction,
        id: TransactionId,
        n: u64,
        steps: &[Step],
    ) -> Result<()> {
        let Session { number, recorder, .. } = &self.session;
        for (op, Step { keyspace, key, locks, appends }) in (0..).zip(steps) {
            let lists = &self.keyspaces[*keyspace];
            let value = match locks {
                true => txn.get_for_update(lists, key).await?,
                false => txn.get(lists, key).await?,
            };
            let mut list = decode(value.as_deref());
            if *appends {
                let element = element(*number, n, op);
                list.push(element);
                recorder.op(id, Op::append(name(lists, key), element));
                txn.put(lists, key, encode(&list))?;
            } else {
                recorder.op(id, Op::read_list(name(lists, key), list));
            }
        }
        Ok(())
    }
}

/// Returns the name that a list has in the history.
fn name(lists: &Keyspace, key: &str) -> String {
    format!("{}/{key}", lists.name())
}

/// # Errors
/// One that no fault explains.
pub(super) fn outcome(ended: Result<()>, space: &Space) -> Result<Outcome> {
    match ended {
        Ok(()) => Ok(Outcome::Committed),
        Err(error) if error.is_retryable() || space.explains(&error) => Ok(Outcome::Aborted),
        // The node that drove the commit has failed, and the others have given it up.
        Err(Error::GivenUp) => Ok(Outcome::Aborted),
        Err(Error::OutcomeUnknown { .. }) => Ok(Outcome::Unknown),
        Err(error) => Err(error),
    }
}

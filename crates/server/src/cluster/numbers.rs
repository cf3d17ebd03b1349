//! Numbers for new shards. Splits that ask at the same time get theirs with one commit.
//!
//! The highest number is one row of the first shard, so its commits follow each other. With one for
//! each split, a thousand splits would wait for a thousand writes of a majority.

use std::sync::{Arc, Mutex, PoisonError};

use holm::{Db, Error};
use tokio::sync::oneshot;

/// Why a split has got no number.
#[derive(Debug, Clone)]
pub(crate) enum NoNumber {
    /// The first shard has another leader, or was split itself.
    Moved,
    Failed(Error),
}

/// Whether the new shard may be merged, and where its number goes.
type Waiting = (bool, oneshot::Sender<Result<u64, NoNumber>>);

/// The splits that wait for a number.
#[derive(Default)]
pub(crate) struct Numbers {
    waiting: Mutex<Vec<Waiting>>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Numbers {
    /// Returns a number above all earlier ones of the first shard, and above `lowest`.
    pub(crate) async fn next(
        &self,
        first: Db,
        lowest: impl FnOnce() -> u64,
        may_merge: bool,
    ) -> Result<u64, NoNumber> {
        let waiting = || self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        let (sender, mut number) = oneshot::channel();
        waiting().push((may_merge, sender));
        let number = tokio::select! {
            biased;
            number = &mut number => number,
            turn = self.turn.clone().lock_owned() => {
                let (all, lowest) = (std::mem::take(&mut *waiting()), lowest());
                // It goes on for the others if this call is dropped.
                tokio::task::spawn_blocking(move || {
                    hand_out(&first, lowest, all);
                    drop(turn);
                });
                number.await
            }
        };
        let lost =
            || Error::Server { what: "a worker panicked: see the log, and ask again".into() };
        number.unwrap_or_else(|_| Err(NoNumber::Failed(lost())))
    }
}

fn hand_out(first: &Db, lowest: u64, all: Vec<Waiting>) {
    let (may_merge, senders): (Vec<_>, Vec<_>) = all.into_iter().unzip();
    let from = first.new_shards(lowest, &may_merge).map_err(|error| match first.has_moved() {
        true => NoNumber::Moved,
        false => NoNumber::Failed(error),
    });
    for (sender, after) in senders.into_iter().zip(0..) {
        // The number of a split that was given up stays unused.
        _ = sender.send(from.clone().map(|from| from + after));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn splits_that_wait_together_get_different_numbers_with_one_commit() {
        let disk = Arc::new(env::SimDisk::new());
        let environment = holm::Environment { disk, ..holm::Environment::system() };
        let db = holm::Options::new().open_in(environment, "db").unwrap();
        let (numbers, before) = (Numbers::default(), db.transaction_stats().commits);
        let turn = numbers.turn.lock().await;
        let all = join_all((0..20).map(|number| numbers.next(db.clone(), || 4, number == 7)));
        let (all, ()) = tokio::join!(biased; all, async { drop(turn) });
        assert!(all.into_iter().map(Result::unwrap).eq(5..25));
        assert_eq!(db.transaction_stats().commits, before + 1);
        assert_eq!(Vec::from_iter(db.mergeable_shards().unwrap()), [12]);
        assert_eq!(numbers.next(db, || 4, false).await.unwrap(), 25);
    }
}

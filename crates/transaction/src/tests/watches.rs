//! Watches beside promises, compared with a model: each tells exactly what no promise of one of its
//! keys can precede, is woken for it, and finds it however much garbage was collected.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use base::{KeyRange, Timestamp};
use bytes::Bytes;
use env::{SeededRandom, SimDisk};
use storage::Value;

use super::replicated::{end_promise, lead};
use super::{engine, key, put, range};
use crate::{Part, Promise, Room, Shard, TxnId, WAITING_BYTES_MAX, Watch, WriteSet};

const NAMES: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[derive(Default)]
struct Model {
    written: BTreeMap<Timestamp, BTreeSet<&'static str>>,
    promised: BTreeMap<&'static str, Timestamp>,
}

struct Reader {
    watch: Watch,
    range: KeyRange,
    told: Timestamp,
    /// What its last poll has left to be woken, if that found nothing.
    asleep: Option<Arc<Woken>>,
}

impl Reader {
    /// Takes one change. Returns false if there is none.
    fn take(&mut self, model: &Model, visible: Timestamp, seed: u64) -> bool {
        let sees = |name: &&str| self.range.contains(&key(name));
        let promised = model.promised.iter().filter(|(name, _)| sees(name));
        let safe = promised.map(|(_, since)| since.prev()).min().unwrap_or(visible);
        let expected = model.written.range(self.told.next()..).find_map(|(ts, names)| {
            let seen: Vec<_> = names.iter().copied().filter(sees).map(Bytes::from).collect();
            (*ts <= safe && !seen.is_empty()).then_some((*ts, seen))
        });
        let skipped = self.watch.skip_quiet();
        assert!(expected.as_ref().is_none_or(|(ts, _)| skipped < *ts), "seed {seed}");
        let sleeps = self.asleep.take().is_some_and(|it| !it.0.load(Ordering::Relaxed));
        assert!(!sleeps || expected.is_none(), "seed {seed}: not woken");
        let woken = Arc::new(Woken::default());
        let found = match self.watch.poll_change(&mut Context::from_waker(&woken.clone().into())) {
            Poll::Ready(set) => set.unwrap(),
            Poll::Pending => None,
        };
        let found = found.map(|set| (set.ts, set.changes.into_iter().map(|it| it.key).collect()));
        assert_eq!(found, expected, "seed {seed}");
        if let Some((ts, _)) = found {
            self.told = ts;
            return true;
        }
        (self.told, self.asleep) = (self.told.max(safe), Some(woken));
        assert_eq!(self.watch.skip_quiet(), self.told, "seed {seed}");
        false
    }
}

/// Promises to write a key. Returns the transaction, which begins with the promise.
fn promise(shard: &Arc<Shard>, name: &str) -> TxnId {
    let (since, mut writes) = (shard.visible().next(), WriteSet::default());
    writes.write(key(name), Some(Bytes::from_static(b"1"))).unwrap();
    let txn = TxnId { start: since, ..TxnId::default() };
    let part = Arc::new(Part { txn, writes: Arc::new(writes), ..Part::default() });
    shard.adopt([Promise { since, part }].into_iter(), Waker::noop());
    shard.pass(since);
    txn
}

fn run(seed: u64) {
    let (mut random, engine) = (SeededRandom::new(seed), engine(&SimDisk::new()));
    let (log, shard) = lead(&engine, Timestamp::ZERO);
    let (mut model, mut readers) = (Model::default(), BTreeMap::new());
    let mut kept = put(&shard, "z", "1");
    for _ in 0..300 {
        let (number, visible) = (random.below(6) as usize, shard.visible());
        let (name, step, chance) = (NAMES[number], random.below(20), random.next_u64());
        let from = |ts: Timestamp| {
            Timestamp::from_raw(ts.raw() + chance % (visible.next().raw() - ts.raw()))
        };
        match (step, model.promised.get(name).copied()) {
            (0..6, None) => _ = model.written.insert(put(&shard, name, "1"), [name].into()),
            (6..8, None) => _ = model.promised.insert(name, promise(&shard, name).start),
            (0..5, Some(start)) => {
                let at = (step > 0).then(|| from(start));
                if let Some(at) = at {
                    engine.put_applied(at, [(&key(name)[..], Value::Put(b"1"))].into_iter());
                    model.written.entry(at).or_default().insert(name);
                }
                model.promised.remove(name);
                end_promise(&log, &shard, TxnId { start, ..TxnId::default() }, at);
            }
            (8, _) => {
                let range =
                    range(NAMES[random.below(number as u64 + 1) as usize], NAMES[number + 1]);
                let room = Room::share(WAITING_BYTES_MAX >> random.below(12), None);
                let told = from(kept);
                let watch = shard.watch_part(range.clone(), None, Some(told), room).unwrap();
                readers.insert(number, Reader { watch, range, told, asleep: None });
            }
            (9, _) => {
                kept = from(kept);
                shard.collect(kept);
            }
            _ => {
                let Some(reader) = readers.get_mut(&number) else { continue };
                while reader.take(&model, visible, seed) && random.chance(800) {}
            }
        }
    }
}

/// A commit that waited for a stopped shard held up the watches of all keys.
#[test]
fn a_watch_waits_only_for_the_promises_of_its_keys() {
    (0..100).for_each(run);
}

/// The task of each read that had given up stayed in memory until the promise ended.
#[test]
fn a_late_promise_is_listed_and_keeps_no_task_that_has_left() {
    let (_, shard) = lead(&engine(&SimDisk::new()), Timestamp::ZERO);
    let ([late, _], woken) = (["a", "b"].map(|it| promise(&shard, it)), Arc::new(Woken::default()));
    assert!(shard.poll_ended(late, &mut Context::from_waker(&woken.clone().into())).is_pending());
    shard.note_late(&late);
    assert!(Arc::into_inner(woken).is_some_and(|woken| woken.0.into_inner()));
    assert!(shard.late_promises().iter().map(|it| it.part.txn).eq([late]));
}

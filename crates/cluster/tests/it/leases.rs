//! Leases beside a real clock, which goes on during a step.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};

use raft::{ReadMode, Ticks};

use crate::stage::{ELECTION_TICKS, Group, options};

/// The thread of the replicas has read the clock, and stalls. Another node is elected meanwhile,
/// and a read arrives here, which the step then finds.
#[test]
fn a_read_that_comes_during_a_step_is_not_confirmed_by_the_lease_of_its_beginning() {
    let mut options = options();
    options.read_mode = ReadMode::Lease;
    let (mut group, clock) = (Group::new(3, 5, options), Arc::new(AtomicU64::new(0)));
    for id in group.ids() {
        let clock = clock.clone();
        let clock = Arc::new(move || Ticks(clock.load(Ordering::Relaxed)));
        group.stage.node_mut(id).unwrap().node_mut().set_clock(&(clock as _));
    }
    let leader = group.elect();
    group.run(ELECTION_TICKS);
    let shard = group.replica(leader).unwrap().shard().unwrap().clone();
    let poll = |ticket: &mut Option<u64>| {
        shard.log().poll_newest(ticket, &mut Context::from_waker(Waker::noop()))
    };
    assert!(matches!(poll(&mut None), Poll::Ready(Ok(()))), "it has a lease");
    group.isolate(leader);
    let lease_end = group.replica(leader).unwrap().raft().lease_until().unwrap();
    clock.store(lease_end.0, Ordering::Relaxed);
    let mut ticket = None;
    assert!(poll(&mut ticket).is_pending());
    group.stage.tick(leader);
    group.run(ELECTION_TICKS / 4);
    assert!(!matches!(poll(&mut ticket), Poll::Ready(Ok(()))), "the read may be stale");
}

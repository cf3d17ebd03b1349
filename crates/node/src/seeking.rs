//! Finds the other nodes when all of them have new addresses.
//!
//! When a node starts, and while it knows no leader or does not reach a member, it introduces
//! itself at the addresses of `--join`. The node that answers learns this one's address, and tells
//! all that it knows.

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

use crate::outgoing::introduce;
use crate::seeds::addresses_of;
use crate::shared::Shared;
use crate::twins::yield_to_twin;
use crate::wire::Frame;
use crate::witness::SEEDS;

/// Pause after each round of the addresses. An election is over sooner.
const PAUSE: Duration = Duration::from_secs(1);

/// The thread that asks. It ends when this is dropped.
pub(crate) struct Seeking {
    _goes_on: Sender<()>,
}

impl Seeking {
    pub(crate) fn start(shared: &Arc<Shared>, seeds: &[String]) -> std::io::Result<Seeking> {
        let (goes_on, ended) = channel();
        if seeds.is_empty() {
            shared.witness.has_asked(SEEDS);
        } else {
            let (shared, seeds) = (shared.clone(), seeds.to_vec());
            std::thread::Builder::new().name("holm-seeks".into()).spawn(move || {
                // Nodes that were given up may have a leader among themselves.
                seeds.iter().flat_map(addresses_of).for_each(|seed| ask(&shared, &seed));
                shared.witness.has_asked(SEEDS);
                while ended.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
                    let status = shared.status();
                    if status.leader.is_none()
                        || status.members.iter().any(|it| it.failure.is_some())
                    {
                        seeds.iter().flat_map(addresses_of).for_each(|seed| ask(&shared, &seed));
                    }
                }
            })?;
        }
        Ok(Seeking { _goes_on: goes_on })
    }
}

fn ask(shared: &Shared, seed: &str) {
    let answer = introduce(seed, shared.certs.as_deref(), |_| Some(shared.hello(None)));
    match answer {
        Ok(Some((_, Frame::Welcome { node, addresses, seen, .. }))) => {
            if shared.learn(&addresses) {
                shared.save();
            }
            shared.is_older_than(seen, node);
        }
        Ok(Some((_, Frame::GivenUp { what, by }))) => shared.give_up(what, by),
        Ok(Some((_, Frame::Later { ask: Some(address), .. }))) => yield_to_twin(shared, &address),
        _ => {}
    }
}

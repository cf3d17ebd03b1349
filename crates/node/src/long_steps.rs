//! Tells the other nodes that the replicas' thread is at work, while one of its steps takes long.
//!
//! ```text
//!   the replicas' thread   ──┤ a transaction of a million keys ├── heartbeats ──►
//!   this thread                  │ AT_WORK  │ AT_WORK  │           no elections meanwhile
//! ```
//!
//! Without that such a step would cost the node all its leaders, and a transaction in several
//! shards would begin again at each new one. Nothing is said while the thread waits, perhaps for a
//! disk that hangs, and not for ever. Only Linux shows whether a thread runs.
//!
//! # Format
//! A message for the group [`ANNOUNCED`]. Programs without it take it as any other sign of life.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

use bytes::Bytes;
use placement::ANNOUNCED;
use raft::{ReplicaId, Ticks};

use crate::mailbox::Event;
use crate::shared::Shared;

/// Says that the replicas' thread of a node is in a long step, or that it has a
/// [backlog](crate::backlog) of messages.
pub(crate) const AT_WORK: &[u8] = &[6];

/// A step that takes longer is taken for one without an end.
const STEP_TICKS_MAX: u64 = 10_000;

/// The beginning of a step while there is none.
const NEVER: u64 = u64::MAX;

/// The thread that tells. It ends when this is dropped.
pub(crate) struct LongSteps {
    began: Arc<AtomicU64>,
    _goes_on: Sender<()>,
}

impl LongSteps {
    /// Begins to look at the thread that calls this, once in an interval of heartbeats. `None` if
    /// that cannot be done.
    pub(crate) fn watch(shared: &Arc<Shared>, heartbeat_ticks: u64) -> Option<LongSteps> {
        let state = own_state()?;
        let ((goes_on, ended), began) = (channel(), Arc::new(AtomicU64::new(NEVER)));
        let (shared, seen) = (shared.clone(), began.clone());
        let pause = Duration::from_millis(heartbeat_ticks.max(1));
        let look = move || {
            while ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                let lasted = shared.now().0.saturating_sub(seen.load(Ordering::Relaxed));
                if (heartbeat_ticks.max(1)..STEP_TICKS_MAX).contains(&lasted) && runs(&state) {
                    tell(&shared);
                }
            }
        };
        std::thread::Builder::new().name("holm-steps".into()).spawn(look).ok()?;
        Some(LongSteps { began, _goes_on: goes_on })
    }

    /// Records since when the thread works; `None` before it sleeps.
    pub(crate) fn set(&self, began: Option<Ticks>) {
        self.began.store(began.map_or(NEVER, |began| began.0), Ordering::Relaxed);
    }
}

fn tell(shared: &Shared) {
    let bytes = Bytes::from_static(AT_WORK);
    shared.peers.send_to_all(ANNOUNCED, &bytes);
    // Its own leaders have asked for no answers meanwhile.
    shared.mailbox.put(Event::Message { group: ANNOUNCED, from: ReplicaId(shared.node.0), bytes });
}

/// Returns the file with the state of the calling thread.
fn own_state() -> Option<PathBuf> {
    Path::new("/proc/thread-self/stat").canonicalize().ok()
}

/// Returns true if a thread has a processor, or waits for nothing else.
fn runs(state: &Path) -> bool {
    // The state follows the name, which is in parentheses and may contain some.
    let is_running = |text: String| text.rsplit_once(") ").is_some_and(|it| it.1.starts_with('R'));
    std::fs::read_to_string(state).is_ok_and(is_running)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_thread_that_waits_is_not_at_work() {
        assert!(runs(&own_state().unwrap()));
        let ((tell, told), (_goes_on, ended)) = (channel(), channel::<()>());
        let waits = move || tell.send(own_state().unwrap()).map(|()| ended.recv());
        std::thread::Builder::new().name("odd) R (name".into()).spawn(waits).unwrap();
        let state = told.recv().unwrap();
        while runs(&state) {
            std::thread::yield_now();
        }
        assert!(state.exists(), "it is still there");
    }
}

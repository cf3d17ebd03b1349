//! Walks of watches through the history. One may take seconds, and after an outage all watches
//! resume at once. So they take turns on a few threads, away from those that answer calls.

use std::sync::Weak;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use holm::{Error, Result};
use tokio::sync::oneshot;

use crate::host::Host;

/// Walks at once: more than one, so that a short one can pass a long one.
pub(crate) const WALKS_MAX: usize = 8;

/// Runs a walk in its turn, unless the result is not wanted any more by then. The server does not
/// end before it.
pub(crate) fn walk<T: Send + 'static>(
    host: &Weak<Host>,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> BoxFuture<'static, Result<T>> {
    let Some(host) = host.upgrade() else { return async { Err(Error::Finished) }.boxed() };
    let (mut tell, told) = oneshot::channel();
    // A task waits for the turn: the stream of a slow client would keep it without using it.
    tokio::spawn(async move {
        let turn = tokio::select! {
            biased;
            () = tell.closed() => return drop(work),
            turn = host.semaphores.walks.clone().acquire_owned() => turn,
        };
        tokio::task::spawn_blocking(move || {
            drop(tell.send(work()));
            drop((turn, host));
        });
    });
    let panicked = || Error::Server { what: "internal error, a worker panicked".into() };
    told.map(move |done| done.map_err(|_| panicked())?).boxed()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::ServerOptions;
    use crate::health::Health;

    #[tokio::test]
    async fn a_walk_that_is_given_up_does_not_run_and_one_that_is_not_polled_keeps_no_turn() {
        let (host, _gone) = Host::new(
            &ServerOptions::new(),
            Default::default(),
            String::new(),
            Arc::new(Health::new()),
        );
        let mut turns = host.semaphores.walks.acquire_many(WALKS_MAX as u32).await.unwrap();
        let (run, have_run) = std::sync::mpsc::channel();
        let [given_up, _not_polled, last] = [1, 2, 3].map(|number| {
            let run = run.clone();
            walk(&Arc::downgrade(&host), move || Ok(run.send(number)))
        });
        tokio::task::yield_now().await;
        drop((given_up, turns.split(1)));
        last.await.unwrap().unwrap();
        assert_eq!(Vec::from_iter(have_run.try_iter()), [2, 3]);
    }
}

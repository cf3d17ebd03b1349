//! Blocking calls that take effect in the order in which they were made.
//!
//! A call that is dropped goes on in its thread. Without an order, a dropped release of a hold
//! could end the hold that the program sets next, and the past that this keeps would be lost.

use std::sync::Arc;

use tokio::sync::Mutex;
use types::Result;

use super::run_blocking;

/// A queue of calls. Its clones share it.
#[derive(Clone, Default)]
pub(crate) struct InOrder(Arc<Mutex<()>>);

impl InOrder {
    /// Runs blocking work after the calls before it have ended, also those that were dropped.
    pub(crate) async fn run<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<R> + Send + 'static,
    ) -> Result<R> {
        let turn = self.0.clone().lock_owned().await;
        run_blocking(move || {
            let _turn = turn;
            work()
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::task::{Context, Waker};

    use super::*;

    #[tokio::test]
    async fn a_dropped_call_keeps_its_turn_until_it_has_ended() {
        let (calls, (go, wait), (tell, told)) =
            (InOrder::default(), mpsc::channel::<()>(), mpsc::channel());
        let mut first = Box::pin(calls.run(move || Ok(tell.send(wait.recv()))));
        assert!(first.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        drop(first);
        assert!(calls.0.try_lock().is_err());
        go.send(()).unwrap();
        assert!(calls.run(move || Ok(told.try_recv().is_ok())).await.unwrap());
    }
}

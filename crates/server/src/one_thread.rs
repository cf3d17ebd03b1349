//! Work that waits for the disk on behalf of a page: if the disk hangs, it holds one thread,
//! however many readers ask and give up.

use std::sync::Arc;

use tokio::sync::Mutex;

/// Runs one piece of work after the other. Clones share the thread.
#[derive(Clone, Default)]
pub(crate) struct OneThread(Arc<Mutex<()>>);

impl OneThread {
    /// Returns the result of the work; `None` if it has panicked.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let turn = self.0.clone().lock_owned().await;
        let done = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            work()
        });
        done.await.ok()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn work_that_was_given_up_keeps_the_thread_until_it_ends() {
        let thread = OneThread::default();
        let (end, hangs) = std::sync::mpsc::channel::<()>();
        assert!(thread.run(move || hangs.recv()).now_or_never().is_none());
        assert!(thread.0.try_lock().is_err());
        drop(end);
        assert_eq!(thread.run(|| 7).await, Some(7));
    }
}

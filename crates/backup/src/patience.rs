//! Requests to an object store are repeated while it is busy or away.
//!
//! The library of the stores gives up within seconds, and does not repeat a listing that was cut
//! off. A restore that has run for hours would have to begin anew.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use object_store::Result;
use object_store::client::HttpError;
use tokio::time::{Instant, sleep};

/// For how long after its first failure a request is made again.
const REPEATED_FOR: Duration = Duration::from_secs(180);

/// How often it is made at least: one attempt may take as long.
const ATTEMPTS_MIN: u32 = 3;

/// The pause before that, which doubles.
const PAUSE_FIRST: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The statuses of HTTP that ask for another attempt.
const PASSING: [u16; 6] = [408, 429, 500, 502, 503, 504];

/// The codes of S3 that do so, with the statuses 400 and 409.
const PASSING_CODES: [&str; 3] =
    ["RequestTimeout", "OperationAborted", "ConditionalRequestConflict"];

/// Repeats the requests to one store.
#[derive(Clone, Default)]
pub(crate) struct Patience {
    /// Until then its address may be wrong, which is to be told at once.
    has_answered: Arc<AtomicBool>,
}

impl Patience {
    pub(crate) async fn ask<T, F: Future<Output = Result<T>>>(
        &self,
        request: impl Fn() -> F,
    ) -> Result<T> {
        let (mut failed_at, mut pause, mut attempts) = (None, PAUSE_FIRST, 0);
        loop {
            attempts += 1;
            match request().await {
                answer @ (Ok(_) | Err(object_store::Error::NotFound { .. })) => {
                    self.has_answered.store(true, Ordering::Relaxed);
                    return answer;
                }
                Err(error) => {
                    let passed = failed_at.get_or_insert_with(Instant::now).elapsed();
                    if !self.may_pass(&error)
                        || (passed >= REPEATED_FOR && attempts >= ATTEMPTS_MIN)
                    {
                        return Err(error);
                    }
                }
            }
            sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    fn may_pass(&self, error: &(dyn Error + 'static)) -> bool {
        if error.is::<HttpError>() {
            return self.has_answered.load(Ordering::Relaxed);
        }
        // By the text: a test cannot make the library's `RetryError`, which has the status.
        let text = error.to_string();
        // Azure's answer to a delete is inside of another one, and has only "(code: 503)".
        PASSING.iter().any(|status| text.contains(&format!("code: {status}")))
            || PASSING_CODES.iter().any(|code| text.contains(&format!("<Code>{code}<")))
            || error.source().is_some_and(|cause| self.may_pass(cause))
    }
}

#[cfg(test)]
mod tests {
    use object_store::client::HttpErrorKind;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_what_may_pass_is_waited_for_and_not_for_ever() {
        let patience = Patience::default();
        let minutes = async |source: fn() -> Box<dyn Error + Send + Sync>| {
            let began = Instant::now();
            let failure = || object_store::Error::Generic { store: "S3", source: source() };
            patience.ask(|| async { Err::<(), _>(failure()) }).await.unwrap_err();
            began.elapsed().as_secs() / 60
        };
        let away = || HttpError::new(HttpErrorKind::Connect, std::fmt::Error).into();
        assert_eq!(minutes(away).await, 0);
        assert_eq!(minutes(|| "status code: 503".into()).await, 3);
        assert_eq!(minutes(|| "Bulk delete request failed: Busy (code: 503)".into()).await, 3);
        patience.ask(|| async { Ok(()) }).await.unwrap();
        assert_eq!(minutes(away).await, 3);
        assert_eq!(minutes(|| "status code: 403".into()).await, 0);
        assert_eq!(minutes(|| "status code: 400: <Code>RequestTimeout</Code>".into()).await, 3);
    }
}

//! Calls that wait for a connection fail together.
//!
//! A channel makes one attempt to connect for each call that waits, one after the other. If a
//! machine does not answer, each attempt takes its whole time limit, and the hundredth call would
//! wait for a hundred of them.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::Instant;
use tonic::codegen::{Service, StdError};

/// An attempt that fails after longer than this also counts for those that begin within as long.
const SHARED_TIME: Duration = Duration::from_millis(100);

/// A connector whose slow failures are shared.
pub struct FailTogether<C> {
    connector: C,
    /// When the last slow attempt has failed, and why.
    failed: Arc<Mutex<Option<(Instant, String)>>>,
}

impl<C> FailTogether<C> {
    /// Wraps the connector of one channel.
    pub fn new(connector: C) -> FailTogether<C> {
        FailTogether { connector, failed: Arc::default() }
    }
}

impl<C, A> Service<A> for FailTogether<C>
where
    C: Service<A, Error: Into<StdError>, Future: Send + 'static>,
{
    type Response = C::Response;
    type Error = StdError;
    type Future = Pin<Box<dyn Future<Output = Result<C::Response, StdError>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        self.connector.poll_ready(cx).map_err(Into::into)
    }

    fn call(&mut self, address: A) -> Self::Future {
        let (begun, failed) = (Instant::now(), self.failed.clone());
        let last = failed.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some((_, why)) = last.filter(|(at, _)| begun < *at + SHARED_TIME) {
            return Box::pin(async { Err(why.into()) });
        }
        let connecting = self.connector.call(address);
        Box::pin(async move {
            let connected: Result<_, StdError> = connecting.await.map_err(Into::into);
            if let Err(error) = &connected
                && begun.elapsed() > SHARED_TIME
            {
                let last = (Instant::now(), error.to_string());
                *failed.lock().unwrap_or_else(PoisonError::into_inner) = Some(last);
            }
            connected
        })
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, ErrorKind};

    use tokio::time::sleep;

    use super::*;

    /// Takes as long as it is told, and then connects or fails.
    struct Told;

    impl Service<(u64, bool)> for Told {
        type Response = ();
        type Error = io::Error;
        type Future = Pin<Box<dyn Future<Output = io::Result<()>> + Send>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, (ms, connects): (u64, bool)) -> Self::Future {
            Box::pin(async move {
                sleep(Duration::from_millis(ms)).await;
                if connects { Ok(()) } else { Err(ErrorKind::TimedOut.into()) }
            })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_hundred_calls_wait_for_one_time_limit() {
        let (mut connector, begun) = (FailTogether::new(Told), Instant::now());
        for _ in 0..100 {
            assert_eq!(connector.call((1000, false)).await.unwrap_err().to_string(), "timed out");
        }
        assert_eq!(begun.elapsed().as_secs(), 1);
        sleep(SHARED_TIME).await;
        assert!(connector.call((1, false)).await.is_err());
        assert!(connector.call((1, true)).await.is_ok(), "a quick refusal is not shared");
    }
}

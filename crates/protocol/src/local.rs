//! A server in the same process: calls reach it without a connection.
//!
//! ```text
//!   client ──┬──► connection ──► server of another process
//!            └──► [`LocalServer`] ──► the methods of this one
//! ```

use std::pin::Pin;
use std::time::Duration;

use tokio_stream::Stream;
use tonic::Status;

use crate::v1;
use crate::v1::numbered_answer::Answer;
use crate::v1::numbered_call::Call;

/// An answer that is waited for.
pub type Later<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The messages of a streamed answer.
pub type Messages<M> = Pin<Box<dyn Stream<Item = Result<M, Status>> + Send + Sync>>;

/// A streamed answer, or the reason why there is none.
pub type Opened<M> = Result<Messages<M>, Status>;

/// Interval at which a call that waits for another node looks whether that still leads. It is given
/// up after two looks in vain: a frozen process keeps its connections open.
const LEADS_EVERY: Duration = Duration::from_millis(300);

/// Waits until `leads` has been false at two looks in a row.
pub async fn until_deposed(leads: impl Fn() -> bool) {
    let mut looks = 0;
    while looks < 2 {
        tokio::time::sleep(LEADS_EVERY).await;
        looks = if leads() { 0 } else { looks + 1 };
    }
}

/// The way to a server in the same process.
pub trait LocalServer: Send + Sync {
    /// Returns true if calls can take this way now. Otherwise they need a connection.
    fn is_open(&self) -> bool;

    /// Returns false if the node at an address leads nothing, as far as this server knows, or does
    /// not answer it.
    fn leads(&self, address: &str) -> bool;

    /// Has this server find out whether that node still answers, because a call waits for it.
    fn doubt(&self, address: &str);

    /// Makes a small call. Returns its answer, with the shard of another node that has given it.
    fn ask(&self, call: Call) -> Later<(Answer, Option<v1::LedShard>)>;

    /// Follows changes.
    fn watch(&self, request: v1::WatchRequest) -> Later<Opened<v1::WatchResponse>>;

    /// Reads a range.
    fn scan(&self, request: v1::ScanRequest) -> Later<Opened<v1::ScanResponse>>;
}

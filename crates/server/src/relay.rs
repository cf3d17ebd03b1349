//! Requests that an API on top of the server passes to the same API at the leader of the cluster.
//! The server does not look into them.
//!
//! ```text
//!   API ──► [`LocalCalls::relay`] ── Cluster/Relay ──► leader ──► [`Relayed`] ──► API
//! ```
//!
//! # Invariants
//! * Requests are sent once. No answers mean that none was carried out; after an error, any may be.
//!
//! [`LocalCalls::relay`]: crate::LocalCalls::relay

use bytes::Bytes;
use holm::Error;
use protocol::check_items;
use protocol::error::kind_of;
use protocol::local::Later;
use protocol::v1::error::Kind;
use protocol::v1::{RelayRequest, RelayResponse};
use tokio::sync::RwLock;
use tonic::{Code, Response, Status};

use crate::host::Host;
use crate::message::Room;
use crate::route::{Route, connect_error};

/// Carries out requests, and returns an answer for each.
pub type TakeRelayed = Box<dyn Fn(Vec<Bytes>) -> Later<Vec<Bytes>> + Send + Sync>;

/// What takes the requests of other nodes here.
#[derive(Default)]
pub(crate) struct Relayed(RwLock<Option<TakeRelayed>>);

impl Relayed {
    /// Gives further requests to another taker, or to none. Waits for those that are under way.
    pub(crate) async fn turn_to(&self, take: Option<TakeRelayed>) {
        *self.0.write().await = take;
    }
}

/// Answers the requests of another node.
///
/// # Errors
/// `Busy`, and `TooLarge`, before anything is done.
pub(crate) async fn answer(
    host: &Host,
    asked: RelayRequest,
) -> Result<Response<RelayResponse>, Error> {
    check_items("requests", asked.requests.len())?;
    // A shutdown waits for calls that have this.
    let _pass = host.semaphores.requests.enter(1)?;
    let taker = host.relayed.get().and_then(|relayed| relayed.0.try_read().ok());
    let answers = match taker.as_deref() {
        Some(Some(take)) => take(asked.requests).await,
        _ => Vec::new(),
    };
    let mut response = Response::new(RelayResponse { answers });
    // It cannot be asked for again, so it needs no room. Each node has few such calls open.
    response.extensions_mut().insert(Room::new(host.semaphores.response_bytes.empty()));
    Ok(response)
}

/// Has the leader answer requests; there are no answers if this node leads, or reaches none.
pub(crate) async fn to_leader(route: &Route, requests: Vec<Bytes>) -> Result<Vec<Bytes>, Status> {
    let Some(leader) = route.leader().filter(|it| !it.is_lost()) else { return Ok(Vec::new()) };
    let mut client = leader.cluster();
    let leads = |address: &str| route.now().leader_at(address).is_some();
    match leader.while_leading(leads, client.relay(RelayRequest { requests })).await? {
        Ok(answered) => Ok(answered.into_inner().answers),
        Err(status) if was_not_taken(&status) => Ok(Vec::new()),
        Err(status) => Err(leader.explain(&status)),
    }
}

fn was_not_taken(status: &Status) -> bool {
    // An earlier program does not know the call.
    status.code() == Code::Unimplemented
        || connect_error(status).is_some()
        || status.message() == protocol::OTHER_DATABASE
        || matches!(kind_of(status), Some(Kind::Busy(_) | Kind::NotLeader(_) | Kind::Denied(_)))
}

#[cfg(test)]
mod tests {
    use protocol::error::to_status;
    use tonic::ConnectError;

    use super::*;
    use crate::route::no_leader;

    #[test]
    fn only_a_refusal_or_a_missing_connection_shows_that_nothing_was_done() {
        let busy = Error::Busy { what: "calls".into(), retry_after: Default::default() };
        let unsent = Status::from_error(Box::new(ConnectError("refused".into())));
        let unknown = Status::unimplemented("no such method");
        assert!(
            [to_status(&busy), no_leader("no users".into()), unsent, unknown]
                .iter()
                .all(was_not_taken)
        );
        let broke = Status::from_error("connection reset".into());
        let failed = [broke, crate::http_call::panicked(), Status::resource_exhausted("too large")];
        assert!(!failed.iter().any(was_not_taken));
    }
}

//! Holds and other rare calls that wait for the disk, on a thread of their own.

use std::time::Duration;

use base::Timestamp;
use holm::{Hold, Result};
use protocol::v1;

use super::{Call, Service, txn_id};
use crate::observe::Stage;

impl Service {
    pub(super) async fn write_hold(
        &self,
        request: v1::SetHoldRequest,
        call: &mut Call,
    ) -> Result<v1::SetHoldResponse> {
        let v1::SetHoldRequest { route: _, id, name, from_ts, lasting_ms, only_forward } = request;
        let (id, db) = (txn_id(id)?, self.db.clone());
        let (from, lasting) = (Timestamp::from_raw(from_ts), lasting_ms.map(Duration::from_millis));
        let set = move || match only_forward {
            true => db.hold_forward(Some(id), &name, from, lasting),
            false => db.hold_once(id, &name, from, lasting),
        };
        self.sync_log(call, set).await?;
        Ok(v1::SetHoldResponse {})
    }

    pub(super) async fn remove_hold(
        &self,
        request: v1::ReleaseHoldRequest,
        call: &mut Call,
    ) -> Result<v1::ReleaseHoldResponse> {
        let (id, db) = (txn_id(request.id)?, self.db.clone());
        let released = self.sync_log(call, move || db.release_hold_once(id, &request.name));
        Ok(v1::ReleaseHoldResponse { was_there: released.await? })
    }

    pub(crate) fn list_held(&self) -> v1::ListHoldsResponse {
        let to_wire = |Hold { name, from, until_ms, is_kept }| v1::Hold {
            name: name.to_string(),
            from_ts: Timestamp::raw(from),
            until_ms,
            is_kept,
        };
        v1::ListHoldsResponse { holds: self.db.holds().into_iter().map(to_wire).collect() }
    }

    /// Runs work that mostly waits for the log.
    pub(super) async fn sync_log<R: Send + 'static>(
        &self,
        call: &mut Call,
        work: impl FnOnce() -> Result<R> + Send + 'static,
    ) -> Result<R> {
        call.run_blocking(self.host.semaphores.waiting_threads.enter(1)?, Stage::Log, work).await
    }
}

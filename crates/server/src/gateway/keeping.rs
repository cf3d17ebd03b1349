//! Keeps the past for a scan of several shards, for as long as its client reads.
//!
//! A shard keeps it only while its own part is open, and parts are opened one after the other or
//! again and again. So the scan's timestamps are sent to the first shard, which keeps old versions
//! for all shards. They travel like the positions of watches that are behind.

use std::sync::{Arc, Weak};

use futures_util::StreamExt;
use protocol::v1::{KeepAliveRequest, ScanResponse};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::asked::Messages;
use super::{Gateway, Head};
use crate::host::Host;
use crate::options::Limits;

impl Gateway {
    /// Returns the same rows, which need the past at some timestamps.
    pub(super) fn keeping(
        &self,
        needed: Vec<u64>,
        rows: Messages<ScanResponse>,
    ) -> Messages<ScanResponse> {
        let (read, read_at) = watch::channel(Instant::now());
        let task = JoinSet::from_iter([keep(Arc::downgrade(&self.host), needed, read_at)]);
        let note = move |_: &_| {
            let _ends_with_the_rows = &task;
            read.send_replace(Instant::now());
        };
        rows.inspect(note).boxed()
    }
}

async fn keep(host: Weak<Host>, needed: Vec<u64>, read_at: watch::Receiver<Instant>) -> Option<()> {
    let Limits { lease, idle, .. } = host.upgrade()?.limits;
    loop {
        sleep(lease / 3).await;
        if read_at.borrow().elapsed() < idle
            && let Some(gateway) = host.upgrade()?.gateway()
        {
            let asked = KeepAliveRequest { watch_positions: needed.clone(), ..Default::default() };
            // A failure is ignored, because three are sent in each lease.
            _ = gateway.ask_first(&Head::default(), asked).await;
        }
    }
}

//! The metrics that tools for etcd read, under their names there. Those of Holm are at the admin
//! port, but for two about this API.

use std::fmt::Write;

use crate::VERSION;
use crate::relay::Relay;
use crate::services::Api;

/// Requests that this server has given to the one at the leader.
const RELAYED: &str = "holm_etcd_requests_relayed_total";

/// Returns the metrics as text.
pub(crate) async fn page(api: &Api) -> String {
    let asked = async {
        let revisions = api.head().await.map_or((0, 0), |head| (head.revision, head.compacted));
        (revisions, api.size().await.unwrap_or_default())
    };
    let ((revision, compacted), size) = tokio::select! {
        biased;
        known = asked => known,
        () = api.contact.lost() => ((0, 0), 0),
    };
    let follows = api.writer.relay.as_ref().is_some_and(Relay::leads_elsewhere);
    let figures = [
        ("etcd_server_has_leader", u64::from(revision > 0)),
        ("etcd_debugging_mvcc_current_revision", revision.unsigned_abs()),
        ("etcd_debugging_mvcc_compact_revision", compacted.unsigned_abs()),
        ("etcd_server_is_leader", u64::from(revision > 0 && !follows)),
        ("holm_etcd_leases", api.leases.count() as u64),
        ("etcd_mvcc_db_total_size_in_bytes", size),
        ("etcd_mvcc_db_total_size_in_use_in_bytes", size),
        ("process_resident_memory_bytes", resident_bytes().unwrap_or_default()),
    ];
    let mut page = format!(
        "# TYPE etcd_server_version gauge\netcd_server_version{{server_version=\"{VERSION}\"}} 1\n"
    );
    for (name, figure) in figures {
        // Writing to a string never fails.
        let _ = write!(page, "# TYPE {name} gauge\n{name} {figure}\n");
    }
    let relayed = api.writer.relay.as_ref().map_or(0, Relay::count);
    let _ = write!(page, "# TYPE {RELAYED} counter\n{RELAYED} {relayed}\n");
    page
}

/// Returns the memory of the process, as proc(5) tells it in kilobytes.
fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()? << 10)
}

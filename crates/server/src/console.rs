//! The console: a page for people at the admin port, and the JSON that it is made of.
//!
//! ```text
//!   /, /console ─► page.html, console.css, console.js     the same for every server
//!                        │ every few seconds
//!                        ▼
//!   /console.json ◄── from memory, at once     health, the last hour, slow operations
//!                 ◄── asked, within a limit    nodes, shards, transactions, holds, space
//! ```
//!
//! | file | has |
//! |---|---|
//! | `access` | which callers may see it |
//! | `asked` | questions to the database and to other nodes |
//! | `report` | the JSON |
//!
//! # Invariants
//! * A hanging disk or node costs one thread or task for each question, and delays the answer by
//!   [`asked::PATIENCE`] at most. What was known before is shown, with its age.
//! * The page loads nothing from elsewhere, and the browser is told to refuse it
//!   ([`PAGE_HEADERS`]).
//! * Names and keys reach the browser as JSON, and the page only ever makes text of them.

mod access;
mod asked;
mod report;

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use hyper::StatusCode;
use protocol::v1;
use tokio::runtime::Handle;

use self::access::Access;
use self::asked::Asked;
use self::report::{Known, report};
use crate::cluster::ClusterCalls;
use crate::health::Health;
use crate::http::{Page, Visit};
use crate::identity::Users;
use crate::one_thread::OneThread;
use crate::pages::Figures;
use crate::system::now_ms;
use crate::telemetry::Telemetry;

/// Headers of everything that the console consists of. The browser loads nothing from elsewhere,
/// runs no script in the page itself, and shows the page in no other one.
const PAGE_HEADERS: &[(&str, &str)] = &[
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src \
         'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    ("cache-control", "no-store"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
];

/// How long an answer serves all readers.
const GOOD_FOR: Duration = Duration::from_secs(1);

/// The same for the space of keyspaces, which changes slowly and is measured table by table.
const SPACE_GOOD_FOR: Duration = Duration::from_secs(20);

/// What answers the questions of the console.
#[derive(Clone)]
struct Source {
    /// Weak, so that an open console does not keep the server.
    calls: Weak<ClusterCalls>,
    /// Where the connections to other nodes live.
    runtime: Handle,
}

/// The console of a server.
pub(crate) struct Console {
    telemetry: Arc<Telemetry>,
    health: Arc<Health>,
    figures: Arc<Figures>,
    access: Access,
    source: Mutex<Option<Source>>,
    status: Asked<v1::StatusResponse>,
    members: Asked<v1::MembersResponse>,
    shards: Asked<Vec<v1::Shard>>,
    transactions: Asked<Vec<v1::RunningTransaction>>,
    holds: Asked<Vec<v1::Hold>>,
    keyspaces: Asked<Vec<(String, u64)>>,
    for_status: OneThread,
    for_space: OneThread,
}

impl Console {
    pub(crate) fn new(
        (telemetry, health): (Arc<Telemetry>, Arc<Health>),
        figures: Arc<Figures>,
        users: Arc<Users>,
        has_certs: bool,
    ) -> Console {
        Console {
            telemetry,
            health,
            figures,
            access: Access::new(users, has_certs),
            source: Mutex::default(),
            status: Asked::new(GOOD_FOR),
            members: Asked::new(GOOD_FOR),
            shards: Asked::new(GOOD_FOR),
            transactions: Asked::new(GOOD_FOR),
            holds: Asked::new(GOOD_FOR),
            keyspaces: Asked::new(SPACE_GOOD_FOR),
            for_status: OneThread::default(),
            for_space: OneThread::default(),
        }
    }

    /// Asks this server from now on. Called on the runtime that serves it.
    pub(crate) fn show(&self, calls: Weak<ClusterCalls>) {
        let source = Source { calls, runtime: Handle::current() };
        *self.source.lock().unwrap_or_else(PoisonError::into_inner) = Some(source);
    }

    /// Returns a page of the console; `None` for other paths.
    pub(crate) async fn page(&self, visit: &Visit<'_>) -> Option<Page> {
        let (content_type, text) = match visit.path {
            // These are the same for every server, so they tell nothing of this one.
            "/console.css" => ("text/css; charset=utf-8", include_str!("console/console.css")),
            "/console.js" => ("text/javascript; charset=utf-8", include_str!("console/console.js")),
            "/console.svg" => ("image/svg+xml", include_str!("console/console.svg")),
            "/" | "/console" | "/console.json" => {
                if let Err(refusal) = self.access.check(visit).await {
                    return Some(refusal);
                }
                if visit.path == "/console.json" {
                    let content_type = "application/json";
                    let text = self.json().await;
                    let page = Page::text(StatusCode::OK, text);
                    return Some(Page { content_type, headers: PAGE_HEADERS, ..page });
                }
                ("text/html; charset=utf-8", include_str!("console/page.html"))
            }
            _ => return None,
        };
        let page = Page::text(StatusCode::OK, text);
        Some(Page { content_type, headers: PAGE_HEADERS, ..page })
    }

    /// Returns everything that the page shows.
    async fn json(&self) -> String {
        let source = self.source.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let calls = source.as_ref().map(|source| source.calls.clone()).unwrap_or_default();
        let runtime = source.map_or_else(Handle::current, |source| source.runtime);
        let figures = self.figures.clone();
        let (for_status, for_space) = (self.for_status.clone(), self.for_space.clone());
        let status = async move {
            let look = move || figures.look().map(|(_, status)| status);
            for_status.run(look).await.flatten()
        };
        macro_rules! ask {
            ($what:ident, $method:ident $(, $with:expr)?) => {{
                let calls = calls.clone();
                let question = async move { calls.upgrade()?.$method($($with)?).await };
                self.$what.get(&runtime, question)
            }};
        }
        let (status, members, shards, transactions, holds, keyspaces) = tokio::join!(
            self.status.get(&runtime, status),
            ask!(members, ask_members),
            ask!(shards, ask_shards),
            ask!(transactions, ask_transactions),
            ask!(holds, ask_holds),
            ask!(keyspaces, ask_keyspaces, &for_space),
        );
        let now = std::time::Instant::now();
        let known = Known {
            checks: self.health.checks(now),
            notices: calls.upgrade().map(|calls| calls.notices()).unwrap_or_default(),
            node: calls.upgrade().and_then(|calls| calls.node()),
            uptime: self.telemetry.metrics.begun.elapsed(),
            history: self.telemetry.metrics.history(),
            slow_from: self.telemetry.slow.from(),
            slow: self.telemetry.slow.last(),
            status,
            members,
            shards,
            transactions,
            holds,
            keyspaces,
            now,
            now_ms: now_ms(),
        };
        // Its maps have text as keys, without which JSON could not be written.
        serde_json::to_string(&report(&known)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests;

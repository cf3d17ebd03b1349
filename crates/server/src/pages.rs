//! The pages of the admin port.
//!
//! | path | answers |
//! |---|---|
//! | `/`, `/console` | a page for people, made of `/console.json` ([`crate::console`]) |
//! | `/livez` | 200 while the process is live; 503 means that it needs a restart |
//! | `/readyz` | 200 while clients are served; 503 means to use another server; `?verbose`: why |
//! | `/metrics` | all metrics, for Prometheus |
//! | `/version` | the program's version |

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use holm::Stats;
use hyper::StatusCode;
use protocol::v1::StatusResponse;

use crate::console::Console;
use crate::health::{Check, Finding, Health};
use crate::http::{Page, Pages, Visit};
use crate::metrics::{Shown, page};
use crate::one_thread::OneThread;
use crate::telemetry::Telemetry;

/// The current source of the metrics, which changes with the database that is served.
#[derive(Default)]
pub(crate) struct Figures(Mutex<Option<Arc<Look>>>);

/// Reads the metrics of the database, if there is one. Holds no strong reference, so that the
/// database can be closed while a page is read.
type Look = dyn Fn() -> Option<(Stats, StatusResponse)> + Send + Sync;

impl Figures {
    /// Sets the source of the metrics.
    pub(crate) fn show(
        &self,
        look: impl Fn() -> Option<(Stats, StatusResponse)> + Send + Sync + 'static,
    ) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(look));
    }

    pub(crate) fn look(&self) -> Option<(Stats, StatusResponse)> {
        let look = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        look?()
    }
}

/// The pages of a server.
pub(crate) struct AdminPages {
    telemetry: Arc<Telemetry>,
    health: Arc<Health>,
    figures: Arc<Figures>,
    for_metrics: OneThread,
    console: Arc<Console>,
}

impl AdminPages {
    pub(crate) fn new(
        telemetry: Arc<Telemetry>,
        health: Arc<Health>,
        figures: Arc<Figures>,
        console: Arc<Console>,
    ) -> AdminPages {
        AdminPages { telemetry, health, figures, for_metrics: OneThread::default(), console }
    }

    async fn metrics(&self) -> Option<Page> {
        let (figures, telemetry) = (self.figures.clone(), self.telemetry.clone());
        let asked = self.for_metrics.run(move || {
            let (stats, status) = figures.look()?;
            let certificates_left = telemetry.certificates_left();
            Some(page(&Shown {
                metrics: &telemetry.metrics,
                stats: &stats,
                status,
                certificates_left,
            }))
        });
        let text = asked.await??;
        let content_type = "text/plain; version=0.0.4; charset=utf-8";
        Some(Page { content_type, ..Page::text(StatusCode::OK, text) })
    }
}

impl Pages for AdminPages {
    async fn page(&self, visit: &Visit<'_>) -> Option<Page> {
        let is_verbose =
            visit.query.split('&').any(|word| word.split('=').next() == Some("verbose"));
        match visit.path {
            "/livez" => {
                let now = Instant::now();
                let checks = self.health.checks(now);
                let log = checks.into_iter().filter(|(name, _)| *name == "log");
                let is_live = self.health.judge(now).is_live;
                Some(checklist(&log.collect::<Vec<_>>(), is_live, is_verbose))
            }
            "/readyz" => {
                let now = Instant::now();
                let is_ready = self.health.judge(now).is_ready;
                Some(checklist(&self.health.checks(now), is_ready, is_verbose))
            }
            "/metrics" => self.metrics().await.or_else(|| {
                let what = match self.health.is_draining() {
                    true => "the server is being stopped\n",
                    false => "the server serves no data yet: /readyz says why\n",
                };
                Some(Page::text(StatusCode::SERVICE_UNAVAILABLE, what))
            }),
            "/version" => {
                let text = format!("{{\"version\":\"{}\"}}\n", env!("CARGO_PKG_VERSION"));
                Some(Page { content_type: "application/json", ..Page::text(StatusCode::OK, text) })
            }
            _ => self.console.page(visit).await,
        }
    }
}

/// Returns the page for a list of checks: one word, or a line for each check.
fn checklist(checks: &[Check], is_well: bool, is_verbose: bool) -> Page {
    let status = if is_well { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let mut text = String::new();
    // A failure always lists the checks.
    if is_verbose || !is_well {
        for (name, finding) in checks {
            text.push_str(&match finding {
                Finding::Well => format!("[+] {name}: ok\n"),
                Finding::Warning(what) => format!("[!] {name}: {what}\n"),
                Finding::Problem(what) => format!("[-] {name}: {what}\n"),
            });
        }
    }
    text.push_str(if is_well { "ok\n" } else { "not ok\n" });
    Page::text(status, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_says_why() {
        let check = |finding: Finding, is_well, is_verbose, expected: &str| {
            let page = checklist(&[("disk", finding)], is_well, is_verbose);
            assert_eq!(page.status.is_success(), is_well);
            assert_eq!(page.text, expected);
        };
        check(Finding::Well, true, false, "ok\n");
        check(Finding::Well, true, true, "[+] disk: ok\nok\n");
        check(Finding::Warning("full soon".into()), true, false, "ok\n");
        check(Finding::Warning("full soon".into()), true, true, "[!] disk: full soon\nok\n");
        check(Finding::Problem("full".into()), false, false, "[-] disk: full\nnot ok\n");
    }
}

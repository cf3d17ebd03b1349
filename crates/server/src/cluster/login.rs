//! Logins. Each node knows the accounts, so none needs a leader for them.

use std::time::Duration;

use holm::Error;
use protocol::error::to_status;
use protocol::v1::{LoginRequest, LoginResponse};
use tonic::Status;

use crate::host::Host;
use crate::identity::OUTDATED;
use crate::route::no_leader;

/// How long the token of a login lasts. Clients log in again before that.
const LASTS: Duration = Duration::from_secs(3600);

/// How long a client believes that there are no users: it logs in for good soon after the first one
/// was added.
const LASTS_WITHOUT_USERS: Duration = Duration::from_secs(10);

const WRONG: &str = "the user or the password is wrong";

pub(super) async fn log_in(host: &Host, request: LoginRequest) -> Result<LoginResponse, Status> {
    let LoginRequest { user, password } = request;
    let users = host.users.clone();
    if !users.are_there() {
        // So programs can name their user before there is one.
        let lasting_ms = LASTS_WITHOUT_USERS.as_millis() as u64;
        return Ok(LoginResponse { token: "none".into(), lasting_ms });
    }
    let pass = host.semaphores.logins.enter(1).map_err(|error| to_status(&error))?;
    let checking = tokio::task::spawn_blocking(move || {
        let _pass = pass;
        let token = users.token_for(&user, &password, LASTS);
        // On the thread, because the client may have left.
        let (user, is_right) = (crate::identity::logged_name(&user), token.is_some());
        tracing::info!(event = "audit", user, operation = "login", is_right);
        token
    });
    match checking.await.map_err(|failed| Status::internal(failed.to_string()))? {
        Some(token) => Ok(LoginResponse { token, lasting_ms: LASTS.as_millis() as u64 }),
        None if host.users.are_outdated() => {
            Err(no_leader(format!("{WRONG}, or {OUTDATED}: ask another one")))
        }
        None => Err(to_status(&Error::Denied(WRONG.into()))),
    }
}

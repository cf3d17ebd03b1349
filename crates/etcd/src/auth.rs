//! The calls for users and roles. [`crate::accounts`] has the rules, [`crate::login`] the
//! passwords.

use std::sync::Arc;

use holm_client::Snapshot;
use tonic::{Request, Response, Status};

use crate::accounts::{Accounts, Change, Permission, Right};
use crate::locks::new_id;
use crate::login::{Caller, Client, hash_password, log_in};
use crate::proto::authpb;
use crate::proto::etcdserverpb::{self as pb, ResponseHeader};
use crate::refusal::{self, failed};
use crate::row::Head;
use crate::services::Api;
use crate::span::Span;
use crate::store::Store;
use crate::turn::{Ask, Reply};

type Answer<T> = Result<Response<T>, Status>;

/// The accounts, for a caller that wants to read them.
struct Looked {
    header: Option<ResponseHeader>,
    head: Head,
    accounts: Arc<Accounts>,
    /// The caller, if it may only see what concerns it.
    user: Option<String>,
}

impl Looked {
    /// Refuses callers that may not see everything.
    fn whole(self) -> Result<Looked, Status> {
        if self.user.is_some() { Err(refusal::DENIED.into()) } else { Ok(self) }
    }
}

fn permit(client: &Client, accounts: &Accounts, keys: &[(Right, Span)]) -> Result<(), Status> {
    let user = client.user(accounts)?;
    match keys.iter().all(|(right, keys)| accounts.permits(user, *right, keys)) {
        true => Ok(()),
        false => Err(refusal::DENIED.into()),
    }
}

/// Refuses a hash in place of a password, which would leave the user with an empty one.
fn refuse_hash(password: &str, hash: &str) -> Result<(), Status> {
    let what = "hashes of bcrypt are not read here: give the password itself";
    if password.is_empty() && !hash.is_empty() { Err(Status::unimplemented(what)) } else { Ok(()) }
}

impl Store {
    /// Returns the head of a state, if the accounts of that state let a caller read these keys.
    pub(crate) async fn admit_in(
        &self,
        state: &Snapshot,
        caller: &Caller,
        keys: &[(Right, Span)],
    ) -> Result<Head, Status> {
        let head = self.head(state).await.map_err(|error| failed(&error))?;
        if let Caller::Client(client) = caller
            && head.guarded
        {
            let accounts = self.accounts(state).await.map_err(|error| failed(&error))?;
            permit(client, &accounts, keys)?;
        }
        Ok(head)
    }
}

impl Api {
    /// Checks that a caller may do something with all of these keys. Without keys, every user may.
    pub(crate) async fn admit(
        &self,
        caller: &Caller,
        head: Head,
        keys: &[(Right, Span)],
    ) -> Result<(), Status> {
        let Caller::Client(client) = caller else { return Ok(()) };
        if !head.guarded {
            return Ok(());
        }
        let accounts = match self.store.known_accounts(head) {
            Some(known) => known,
            None => {
                let now = self.store.db.snapshot().await.map_err(|error| failed(&error))?;
                self.store.accounts(&now).await.map_err(|error| failed(&error))?
            }
        };
        permit(client, &accounts, keys)
    }

    async fn look(&self, caller: &Caller) -> Result<Looked, Status> {
        let look = async {
            let now = self.store.db.snapshot().await?;
            Ok((self.store.head(&now).await?, self.store.accounts(&now).await?))
        };
        let (head, accounts) = look.await.map_err(|error: holm_client::Error| failed(&error))?;
        let user = match caller {
            Caller::Client(client) if head.guarded => {
                let user = client.user(&accounts)?;
                (!accounts.is_root(user)).then(|| user.to_string())
            }
            _ => None,
        };
        Ok(Looked { header: Some(self.header(head.revision)), head, accounts, user })
    }

    async fn change<M>(
        &self,
        request: &Request<M>,
        change: Change,
    ) -> Result<Option<ResponseHeader>, Status> {
        match self.writer.ask(Caller::of(request), Ask::Change(change)).await? {
            Reply::Done(revision) => Ok(Some(self.header(revision))),
            _ => Err(refusal::STOPPED.into()),
        }
    }
}

#[tonic::async_trait]
impl pb::auth_server::Auth for Api {
    async fn auth_enable(
        &self,
        request: Request<pb::AuthEnableRequest>,
    ) -> Answer<pb::AuthEnableResponse> {
        let header = self.change(&request, Change::Enable).await?;
        Ok(Response::new(pb::AuthEnableResponse { header }))
    }

    async fn auth_disable(
        &self,
        request: Request<pb::AuthDisableRequest>,
    ) -> Answer<pb::AuthDisableResponse> {
        let header = self.change(&request, Change::Disable).await?;
        Ok(Response::new(pb::AuthDisableResponse { header }))
    }

    async fn user_delete(
        &self,
        request: Request<pb::AuthUserDeleteRequest>,
    ) -> Answer<pb::AuthUserDeleteResponse> {
        let asked = request.get_ref().clone();
        let header = self.change(&request, Change::DeleteUser(asked.name)).await?;
        Ok(Response::new(pb::AuthUserDeleteResponse { header }))
    }

    async fn user_grant_role(
        &self,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> Answer<pb::AuthUserGrantRoleResponse> {
        let asked = request.get_ref().clone();
        let change = Change::GrantRole { user: asked.user, role: asked.role };
        let header = self.change(&request, change).await?;
        Ok(Response::new(pb::AuthUserGrantRoleResponse { header }))
    }

    async fn user_revoke_role(
        &self,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> Answer<pb::AuthUserRevokeRoleResponse> {
        let asked = request.get_ref().clone();
        let change = Change::RevokeRole { user: asked.name, role: asked.role };
        let header = self.change(&request, change).await?;
        Ok(Response::new(pb::AuthUserRevokeRoleResponse { header }))
    }

    async fn role_add(
        &self,
        request: Request<pb::AuthRoleAddRequest>,
    ) -> Answer<pb::AuthRoleAddResponse> {
        let asked = request.get_ref().clone();
        let header = self.change(&request, Change::AddRole(asked.name)).await?;
        Ok(Response::new(pb::AuthRoleAddResponse { header }))
    }

    async fn role_delete(
        &self,
        request: Request<pb::AuthRoleDeleteRequest>,
    ) -> Answer<pb::AuthRoleDeleteResponse> {
        let asked = request.get_ref().clone();
        let header = self.change(&request, Change::DeleteRole(asked.role)).await?;
        Ok(Response::new(pb::AuthRoleDeleteResponse { header }))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> Answer<pb::AuthRoleRevokePermissionResponse> {
        let asked = request.get_ref().clone();
        let change = Change::Revoke { role: asked.role, key: asked.key, end: asked.range_end };
        let header = self.change(&request, change).await?;
        Ok(Response::new(pb::AuthRoleRevokePermissionResponse { header }))
    }

    async fn user_add(
        &self,
        request: Request<pb::AuthUserAddRequest>,
    ) -> Answer<pb::AuthUserAddResponse> {
        let pb::AuthUserAddRequest { name, password, options, hashed_password } =
            request.get_ref().clone();
        // Hashes take time, which only those get who may change users.
        self.look(&Caller::of(&request)).await?.whole()?;
        refuse_hash(&password, &hashed_password)?;
        let password = match options.is_some_and(|options| options.no_password) {
            true => None,
            false => Some(hash_password(password).await?),
        };
        let header = self.change(&request, Change::AddUser { name, password }).await?;
        Ok(Response::new(pb::AuthUserAddResponse { header }))
    }

    async fn user_change_password(
        &self,
        request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> Answer<pb::AuthUserChangePasswordResponse> {
        let pb::AuthUserChangePasswordRequest { name, mut password, hashed_password } =
            request.get_ref().clone();
        self.look(&Caller::of(&request)).await?.whole()?;
        refuse_hash(&password, &hashed_password)?;
        if password.is_empty() {
            // As in etcd, no password matches from now on.
            password = format!("{:x}{:x}", new_id(), new_id());
        }
        let password = hash_password(password).await?;
        let header = self.change(&request, Change::SetPassword { name, password }).await?;
        Ok(Response::new(pb::AuthUserChangePasswordResponse { header }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Answer<pb::AuthRoleGrantPermissionResponse> {
        let pb::AuthRoleGrantPermissionRequest { name, perm } = request.get_ref().clone();
        let authpb::Permission { perm_type, key, range_end } =
            perm.ok_or(refusal::PERMISSION_NOT_GIVEN)?;
        // Otherwise a script with an empty variable would give a right to all keys.
        if key.is_empty() || Span::new(&key, &range_end).is_empty() {
            return Err(refusal::WRONG_ACCOUNTS.into());
        }
        let permission = Permission { kind: perm_type, key, end: range_end };
        let header = self.change(&request, Change::Grant { role: name, permission }).await?;
        Ok(Response::new(pb::AuthRoleGrantPermissionResponse { header }))
    }

    async fn auth_status(
        &self,
        request: Request<pb::AuthStatusRequest>,
    ) -> Answer<pb::AuthStatusResponse> {
        let Looked { header, head, .. } = self.look(&Caller::of(&request)).await?;
        // It begins with one.
        let (enabled, auth_revision) = (head.guarded, 1 + head.accounts as u64);
        Ok(Response::new(pb::AuthStatusResponse { header, enabled, auth_revision }))
    }

    async fn authenticate(
        &self,
        request: Request<pb::AuthenticateRequest>,
    ) -> Answer<pb::AuthenticateResponse> {
        let pb::AuthenticateRequest { name, password } = request.into_inner();
        // The caller has nothing to show yet.
        let Looked { header, head, accounts, .. } = self.look(&Caller::Server).await?;
        if !head.guarded {
            return Err(refusal::NO_USERS.into());
        }
        let token = log_in(accounts, name, password).await?;
        Ok(Response::new(pb::AuthenticateResponse { header, token }))
    }

    async fn user_get(
        &self,
        request: Request<pb::AuthUserGetRequest>,
    ) -> Answer<pb::AuthUserGetResponse> {
        let Looked { header, accounts, user, .. } = self.look(&Caller::of(&request)).await?;
        let name = request.into_inner().name;
        if user.is_some_and(|user| user != name) {
            return Err(refusal::DENIED.into());
        }
        let user = accounts.users.get(&name).ok_or(refusal::USER_NOT_FOUND)?;
        let roles = user.roles.iter().cloned().collect();
        Ok(Response::new(pb::AuthUserGetResponse { header, roles }))
    }

    async fn user_list(
        &self,
        request: Request<pb::AuthUserListRequest>,
    ) -> Answer<pb::AuthUserListResponse> {
        let Looked { header, accounts, .. } = self.look(&Caller::of(&request)).await?.whole()?;
        let users = accounts.users.keys().cloned().collect();
        Ok(Response::new(pb::AuthUserListResponse { header, users }))
    }

    async fn role_get(
        &self,
        request: Request<pb::AuthRoleGetRequest>,
    ) -> Answer<pb::AuthRoleGetResponse> {
        let Looked { header, accounts, user, .. } = self.look(&Caller::of(&request)).await?;
        let name = request.into_inner().role;
        let is_own = |user: String| accounts.users[&user].roles.contains(&name);
        if !user.is_none_or(is_own) {
            return Err(refusal::DENIED.into());
        }
        let role = accounts.roles.get(&name).ok_or(refusal::ROLE_NOT_FOUND)?;
        let permissions = role.permissions.iter().cloned();
        let perm = permissions.map(|Permission { kind, key, end }| authpb::Permission {
            perm_type: kind,
            key,
            range_end: end,
        });
        Ok(Response::new(pb::AuthRoleGetResponse { header, perm: perm.collect() }))
    }

    async fn role_list(
        &self,
        request: Request<pb::AuthRoleListRequest>,
    ) -> Answer<pb::AuthRoleListResponse> {
        let Looked { header, accounts, .. } = self.look(&Caller::of(&request)).await?.whole()?;
        let roles = accounts.roles.keys().cloned().collect();
        Ok(Response::new(pb::AuthRoleListResponse { header, roles }))
    }
}

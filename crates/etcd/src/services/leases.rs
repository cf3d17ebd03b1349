//! The service of leases.

use futures_util::StreamExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::{Answer, Api, STREAM_BUFFER, Stream, everything, spawn_stream};
use crate::accounts::Right;
use crate::locks::new_id;
use crate::login::Caller;
use crate::proto::etcdserverpb as pb;
use crate::refusal::{self, failed};
use crate::span::Span;
use crate::turn::{Ask, Reply};

/// Renewals of one stream that are carried out together.
const RENEWALS_MAX: usize = 256;

fn reads_of(keys: &[Vec<u8>]) -> Vec<(Right, Span)> {
    keys.iter().map(|key| (Right::Read, Span::new(key, b""))).collect()
}

#[tonic::async_trait]
impl pb::lease_server::Lease for Api {
    type LeaseKeepAliveStream = Stream<pb::LeaseKeepAliveResponse>;

    async fn lease_grant(
        &self,
        request: Request<pb::LeaseGrantRequest>,
    ) -> Answer<pb::LeaseGrantResponse> {
        let caller = Caller::of(&request);
        let pb::LeaseGrantRequest { ttl, id } = request.into_inner();
        let id = if id == 0 { new_id() } else { id };
        match self.writer.ask(caller, Ask::Grant { id, ttl }).await? {
            Reply::Lease(revision, Some(lease)) => {
                let (header, error) = (Some(self.header(revision)), String::new());
                Ok(Response::new(pb::LeaseGrantResponse { header, id, ttl: lease.ttl, error }))
            }
            _ => Err(refusal::STOPPED.into()),
        }
    }

    async fn lease_revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Answer<pb::LeaseRevokeResponse> {
        match self.writer.ask(Caller::of(&request), Ask::Revoke(request.get_ref().id)).await? {
            Reply::Done(revision) => {
                Ok(Response::new(pb::LeaseRevokeResponse { header: Some(self.header(revision)) }))
            }
            _ => Err(refusal::STOPPED.into()),
        }
    }

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Answer<Self::LeaseKeepAliveStream> {
        let (out, stream) = mpsc::channel(STREAM_BUFFER);
        let (api, caller) = (self.clone(), Caller::of(&request));
        let renew = move |request: std::result::Result<pb::LeaseKeepAliveRequest, Status>| {
            let (api, caller) = (api.clone(), caller.clone());
            async move {
                let id = request?.id;
                let (revision, ttl) = match api.writer.renew(caller, id).await? {
                    // A lease that is not there has no time.
                    Reply::Lease(revision, lease) => (revision, lease.map_or(0, |it| it.ttl)),
                    _ => (0, 0),
                };
                Ok(pb::LeaseKeepAliveResponse { header: Some(api.header(revision)), id, ttl })
            }
        };
        // Clients renew all their leases on one stream.
        let lost = self.contact.lost_for(&request);
        let mut answers = request.into_inner().map(renew).buffered(RENEWALS_MAX);
        spawn_stream(out.clone(), lost, async move {
            while let Some(answer) = answers.next().await {
                let is_over = answer.is_err();
                if out.send(answer).await.is_err() || is_over {
                    return;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Answer<pb::LeaseTimeToLiveResponse> {
        let caller = Caller::of(&request);
        let pb::LeaseTimeToLiveRequest { id, keys } = request.into_inner();
        let look = async {
            let now = self.store.db.snapshot().await?;
            let lease = self.store.lease(&now, id).await?.filter(|lease| !lease.is_ending);
            let keys = match lease.is_some() && keys {
                true => self.store.keys_of(&now, id).await?,
                false => Vec::new(),
            };
            Ok((self.store.head(&now).await?, lease, keys))
        };
        let (head, lease, keys) = look.await.map_err(|error: holm_client::Error| failed(&error))?;
        self.admit(&caller, head, &reads_of(&keys)).await?;
        let ttl = lease.map_or(-1, |lease| self.leases.left(id, lease).unwrap_or(lease.ttl));
        let (header, granted_ttl) =
            (Some(self.header(head.revision)), lease.map_or(0, |it| it.ttl));
        Ok(Response::new(pb::LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys }))
    }

    async fn lease_leases(
        &self,
        request: Request<pb::LeaseLeasesRequest>,
    ) -> Answer<pb::LeaseLeasesResponse> {
        let caller = Caller::of(&request);
        let (now, head) = self.now(&caller, &[]).await?;
        let leases = self.store.leases(&now).await.map_err(|error| failed(&error))?;
        if self.admit(&caller, head, &everything(Right::Read)).await.is_err() {
            for (id, _) in &leases {
                let keys = self.store.keys_of(&now, *id).await.map_err(|error| failed(&error))?;
                self.admit(&caller, head, &reads_of(&keys)).await?;
            }
        }
        let leases = leases.into_iter().map(|(id, _)| pb::LeaseStatus { id }).collect();
        Ok(Response::new(pb::LeaseLeasesResponse {
            header: Some(self.header(head.revision)),
            leases,
        }))
    }
}

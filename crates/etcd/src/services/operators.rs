//! The services for operators: members and maintenance.

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::{Answer, Api, Stream, everything, member_id};
use crate::accounts::Right;
use crate::login::Caller;
use crate::proto::etcdserverpb as pb;
use crate::refusal::{failed, missing};
use crate::row::Node;
use crate::{Server, VERSION, snapshot};

/// What to do instead of changing members here.
const MEMBERS: &str = "nodes join with `holm start --join`, and leave with `holm cluster remove`";

impl Api {
    /// Returns the members, and the id of the one that leads.
    async fn members(&self) -> std::result::Result<(Vec<pb::Member>, u64), Status> {
        let nodes = async { self.store.nodes(&self.store.db.snapshot().await?).await };
        let mut nodes = nodes.await.map_err(|error| failed(&error))?;
        nodes.retain(|(_, node)| [0, self.store.db.id() as i64].contains(&node.database));
        let mut leader = 0;
        if let Some(Server { admin, .. }) = &self.server
            && let Ok(cluster) = admin.cluster().await
            && !cluster.members.is_empty()
        {
            // Others have left the cluster.
            nodes.retain(|(id, _)| cluster.members.iter().any(|member| member.node == *id));
            leader = cluster.leader;
        }
        // The leader may not serve this API. Every member answers every request, so it is enough
        // that all of them name the same one: the first.
        let listed = nodes.iter().map(|(id, _)| *id);
        let leader = listed.clone().find(|id| *id == leader).or(listed.min()).map_or(0, member_id);
        let member = |(id, node): (u64, Node)| pb::Member {
            id: member_id(id),
            name: node.name,
            peer_ur_ls: vec![node.peer],
            client_ur_ls: vec![node.client],
            is_learner: false,
        };
        Ok((nodes.into_iter().map(member).collect(), leader))
    }
}

#[tonic::async_trait]
impl pb::cluster_server::Cluster for Api {
    async fn member_add(&self, _: Request<pb::MemberAddRequest>) -> Answer<pb::MemberAddResponse> {
        Err(missing(MEMBERS))
    }

    async fn member_remove(
        &self,
        _: Request<pb::MemberRemoveRequest>,
    ) -> Answer<pb::MemberRemoveResponse> {
        Err(missing(MEMBERS))
    }

    async fn member_update(
        &self,
        _: Request<pb::MemberUpdateRequest>,
    ) -> Answer<pb::MemberUpdateResponse> {
        Err(missing(MEMBERS))
    }

    async fn member_list(
        &self,
        request: Request<pb::MemberListRequest>,
    ) -> Answer<pb::MemberListResponse> {
        self.now(&Caller::of(&request), &[]).await?;
        let (header, (members, _)) = (Some(self.header(0)), self.members().await?);
        Ok(Response::new(pb::MemberListResponse { header, members }))
    }

    async fn member_promote(
        &self,
        _: Request<pb::MemberPromoteRequest>,
    ) -> Answer<pb::MemberPromoteResponse> {
        Err(missing(MEMBERS))
    }
}

#[tonic::async_trait]
impl pb::maintenance_server::Maintenance for Api {
    type SnapshotStream = Stream<pb::SnapshotResponse>;

    /// There is no quota, so there is never an alarm.
    async fn alarm(&self, request: Request<pb::AlarmRequest>) -> Answer<pb::AlarmResponse> {
        let only_asks = request.get_ref().action() == pb::alarm_request::AlarmAction::Get;
        let needs = if only_asks { &[][..] } else { &everything(Right::Write) };
        let (_, head) = self.now(&Caller::of(&request), needs).await?;
        let header = Some(self.header(head.revision));
        Ok(Response::new(pb::AlarmResponse { header, alarms: Vec::new() }))
    }

    async fn status(&self, request: Request<pb::StatusRequest>) -> Answer<pb::StatusResponse> {
        let (_, head) = self.now(&Caller::of(&request), &[]).await?;
        let header = self.header(head.revision);
        let index = header.revision.max(0) as u64;
        let size = self.size().await? as i64;
        let (_, leader) = self.members().await?;
        Ok(Response::new(pb::StatusResponse {
            header: Some(header),
            version: VERSION.to_string(),
            leader,
            raft_index: index,
            raft_term: header.raft_term,
            raft_applied_index: index,
            db_size: size,
            db_size_in_use: size,
            storage_version: "3.5.0".to_string(),
            ..pb::StatusResponse::default()
        }))
    }

    /// There is nothing to do: the database does this by itself.
    async fn defragment(
        &self,
        request: Request<pb::DefragmentRequest>,
    ) -> Answer<pb::DefragmentResponse> {
        self.now(&Caller::of(&request), &everything(Right::Write)).await?;
        Ok(Response::new(pb::DefragmentResponse { header: Some(self.header(0)) }))
    }

    async fn hash(&self, _: Request<pb::HashRequest>) -> Answer<pb::HashResponse> {
        Err(missing("nodes compare their data by themselves: `holm cluster` tells"))
    }

    async fn hash_kv(&self, _: Request<pb::HashKvRequest>) -> Answer<pb::HashKvResponse> {
        Err(missing("nodes compare their data by themselves: `holm cluster` tells"))
    }

    async fn snapshot(
        &self,
        request: Request<pb::SnapshotRequest>,
    ) -> Answer<Self::SnapshotStream> {
        self.admit(&Caller::of(&request), self.head().await?, &everything(Right::Read)).await?;
        let (out, stream) = mpsc::channel(snapshot::MESSAGES_AHEAD);
        tokio::spawn(snapshot::send(self.clone(), out));
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn move_leader(
        &self,
        _: Request<pb::MoveLeaderRequest>,
    ) -> Answer<pb::MoveLeaderResponse> {
        Err(missing("use `holm cluster lead`"))
    }

    async fn downgrade(&self, _: Request<pb::DowngradeRequest>) -> Answer<pb::DowngradeResponse> {
        Err(missing("start the earlier program"))
    }
}

//! A small client, with which clusters are tested: it reads some keys at one moment, and writes if
//! they are unchanged.

use std::error::Error as _;
use std::time::Duration;

use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::locks::operation;
use crate::proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::kv_client::KvClient;
use crate::proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RangeResponse, TxnRequest, request_op, response_op,
};

/// How long a server may take to answer.
const PATIENCE: Duration = Duration::from_secs(5);

/// A connection to one server.
#[derive(Debug, Clone)]
pub struct Client(KvClient<Channel>);

/// What a key has: nothing and revision 0 if it is not there.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Row {
    /// The value.
    pub value: Vec<u8>,
    /// The revision of its last put.
    pub revision: i64,
}

/// Why a call has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failed {
    /// The server has not answered, or cannot serve now. Clients of etcd try another one.
    #[error("{0}")]
    Unavailable(String),
    /// The server has refused the call. Clients of etcd hand that to their programs.
    #[error("{0}")]
    Refused(String),
}

impl Client {
    /// Makes a connection to HOST:PORT, which is opened by the first call.
    ///
    /// # Errors
    /// If that is no address.
    pub fn new(address: &str) -> Result<Client, String> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"));
        let endpoint = endpoint.map_err(|error| error.to_string())?;
        let endpoint = endpoint.connect_timeout(PATIENCE).timeout(PATIENCE);
        Ok(Client(KvClient::new(endpoint.connect_lazy())))
    }

    /// Reads the first key of a range, or one key if `end` is empty.
    ///
    /// # Errors
    /// If there is no answer.
    pub async fn first(&mut self, key: &[u8], end: &[u8]) -> Result<Row, Failed> {
        let (key, range_end) = (key.to_vec(), end.to_vec());
        let range = self.0.range(RangeRequest { key, range_end, ..RangeRequest::default() }).await;
        Ok(first_row(range.map_err(why)?.into_inner()))
    }

    /// Reads keys, all at one revision.
    ///
    /// # Errors
    /// If there is no answer.
    pub async fn read(&mut self, keys: &[Vec<u8>]) -> Result<Vec<Row>, Failed> {
        let range = |key: &Vec<u8>| {
            let range = RangeRequest { key: key.clone(), ..RangeRequest::default() };
            operation(request_op::Request::RequestRange(range))
        };
        let success = keys.iter().map(range).collect();
        let done = self.0.txn(TxnRequest { success, ..TxnRequest::default() }).await;
        let responses = done.map_err(why)?.into_inner().responses.into_iter();
        let row = |response| match response {
            Some(response_op::Response::ResponseRange(range)) => first_row(range),
            _ => Row::default(),
        };
        Ok(responses.map(|response| row(response.response)).collect())
    }

    /// Writes a row.
    ///
    /// # Errors
    /// If there is no answer: it may have been written.
    pub async fn put(&mut self, key: Vec<u8>, value: Vec<u8>) -> Result<(), Failed> {
        self.0.put(PutRequest { key, value, ..PutRequest::default() }).await.map(drop).map_err(why)
    }

    /// Writes rows if these keys still have these revisions; returns whether they had.
    ///
    /// # Errors
    /// If there is no answer: the rows may have been written.
    pub async fn write(
        &mut self,
        unchanged: &[(Vec<u8>, i64)],
        rows: Vec<(Vec<u8>, Vec<u8>)>,
    ) -> Result<bool, Failed> {
        let compare = unchanged.iter().map(|(key, revision)| Compare {
            key: key.clone(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(*revision)),
            ..Compare::default()
        });
        let success = rows.into_iter().map(|(key, value)| {
            operation(request_op::Request::RequestPut(PutRequest {
                key,
                value,
                ..PutRequest::default()
            }))
        });
        let (compare, success) = (compare.collect(), success.collect());
        let done = self.0.txn(TxnRequest { compare, success, failure: Vec::new() }).await;
        Ok(done.map_err(why)?.into_inner().succeeded)
    }
}

fn first_row(range: RangeResponse) -> Row {
    let row = range.kvs.into_iter().next().unwrap_or_default();
    Row { value: row.value, revision: row.mod_revision }
}

#[expect(clippy::needless_pass_by_value, reason = "this is how errors are mapped")]
fn why(status: Status) -> Failed {
    let what = format!("{:?}: {}", status.code(), status.message());
    // With a source, it is from the connection and not from the server.
    match status.code() == Code::Unavailable || status.source().is_some() {
        true => Failed::Unavailable(what),
        false => Failed::Refused(what),
    }
}

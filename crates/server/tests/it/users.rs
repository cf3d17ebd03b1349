//! Servers with users.

use std::assert_matches;
use std::time::Duration;

use prost::Message;
use prost_types::FileDescriptorSet;
use protocol::v1::change_user_request::Change;
use protocol::v1::cluster_client::ClusterClient;
use protocol::v1::grant::Right;
use protocol::v1::*;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use crate::world::{World, bytes, until, writes};

const PASSWORD: &str = "correct horse";

async fn change(world: &World, token: &str, user: &str, change: Change) -> Result<(), Status> {
    let request = ChangeUserRequest { user: user.into(), change: Some(change), exists: None };
    world.admin.clone().change_user(by(token, request)).await.map(drop)
}

/// Returns a request with a token.
fn by<M>(token: &str, message: M) -> Request<M> {
    let mut request = Request::new(message);
    if !token.is_empty() {
        let header = format!("Bearer {token}").parse().unwrap();
        request.metadata_mut().insert("authorization", header);
    }
    request
}

async fn log_in(world: &World, user: &str, password: &str) -> Result<String, Status> {
    let request = LoginRequest { user: user.into(), password: password.into() };
    Ok(ClusterClient::new(world.channel.clone()).login(request).await?.into_inner().token)
}

/// Adds the first user, and returns its token.
async fn with_root(world: &World) -> String {
    change(world, "", "root", Change::Password(PASSWORD.into())).await.unwrap();
    log_in(world, "root", PASSWORD).await.unwrap()
}

/// Makes a call with an empty message; returns the code of the answer.
async fn call(world: &World, path: &str, is_stream: bool, token: &str) -> Code {
    let mut grpc = Grpc::new(world.channel.clone());
    grpc.ready().await.unwrap();
    let (path, codec) = (path.parse::<PathAndQuery>().unwrap(), ProstCodec::<(), ()>::default());
    let answered = match is_stream {
        true => grpc.server_streaming(by(token, ()), path, codec).await.map(drop),
        false => grpc.unary(by(token, ()), path, codec).await.map(drop),
    };
    answered.map_or_else(|status| status.code(), |()| Code::Ok)
}

#[tokio::test(flavor = "multi_thread")]
async fn every_method_asks_who_calls() {
    let world = World::new().await;
    let root = with_root(&world).await;
    change(&world, &root, "ada", Change::Password(PASSWORD.into())).await.unwrap();
    let ada = log_in(&world, "ada", PASSWORD).await.unwrap();
    let mut count = 0;
    for file in FileDescriptorSet::decode(protocol::DESCRIPTORS).unwrap().file {
        for service in file.service {
            for method in &service.method {
                let name = method.name();
                let path = format!("/holm.v1.{}/{name}", service.name());
                // The calls on a stream are checked one by one.
                if method.client_streaming() {
                    continue;
                }
                let is_free = ["Hello", "Login"].contains(&name);
                let code = call(&world, &path, method.server_streaming(), "").await;
                // A login without a user is refused as well.
                assert_eq!(code == Code::PermissionDenied, name != "Hello", "{name}: {code:?}");
                let code = call(&world, &path, method.server_streaming(), "eve:9:00").await;
                assert_eq!(code == Code::Unauthenticated, !is_free, "{name}: {code:?}");
                let administers = service.name() == "Admin" && name != "Status"
                    || service.name() == "Cluster"
                        && !["Members", "Shards", "Close", "Login"].contains(&name);
                if administers {
                    let code = call(&world, &path, method.server_streaming(), &ada).await;
                    assert_eq!(code, Code::PermissionDenied, "{name}, by a user without rights");
                }
                count += 1;
            }
        }
    }
    assert!(count > 40, "{count} methods");
}

#[tokio::test(flavor = "multi_thread")]
async fn users_do_what_they_may() {
    let world = World::new().await;
    let client = world.client.clone();
    let put = |key: &str| CommitRequest {
        id: world.id(),
        writes: writes(&[(key, Some("1"))]),
        ..Default::default()
    };
    client.clone().commit(put("a1")).await.unwrap();
    let root = with_root(&world).await;
    let refused = client.clone().commit(put("a2")).await.unwrap_err();
    assert!(refused.message().contains("log in"), "{refused}");
    change(&world, &root, "ada", Change::Password(PASSWORD.into())).await.unwrap();
    let ada = log_in(&world, "ada", PASSWORD).await.unwrap();
    let grant =
        |right: Right| Grant { right: right.into(), keyspace: "k".into(), prefix: bytes("a") };
    let refused = client.clone().commit(by(&ada, put("a2"))).await.unwrap_err();
    assert!(refused.message().contains("ada may not write k/a2"), "{refused}");
    change(&world, &root, "ada", Change::Grant(grant(Right::Write))).await.unwrap();
    // The right holds at once, for the token that she has.
    client.clone().commit(by(&ada, put("a2"))).await.unwrap();
    assert!(client.clone().commit(by(&ada, put("b"))).await.is_err());
    let get = || GetRequest { keyspace: "k".into(), key: bytes("a1"), ..Default::default() };
    assert!(client.clone().get(by(&ada, get())).await.is_err());
    change(&world, &root, "ada", Change::Grant(grant(Right::Read))).await.unwrap();
    client.clone().get(by(&ada, get())).await.unwrap();
    let open =
        |name: &str| OpenKeyspaceRequest { name: name.into(), create: true, ..Default::default() };
    client.clone().open_keyspace(by(&ada, open("k"))).await.unwrap();
    assert!(client.clone().open_keyspace(by(&ada, open("new"))).await.is_err());
    client.clone().open_keyspace(by(&root, open("new"))).await.unwrap();
    change(&world, &root, "ada", Change::Revoke(grant(Right::Read))).await.unwrap();
    assert!(client.clone().get(by(&ada, get())).await.is_err());
    // A token for a program, which ends with the next password.
    let wanted = CreateTokenRequest { user: "ada".into(), lasting_ms: 60_000 };
    let made = world.admin.clone().create_token(by(&root, wanted)).await.unwrap().into_inner();
    client.clone().commit(by(&made.token, put("a3"))).await.unwrap();
    change(&world, &root, "ada", Change::Password("another horse".into())).await.unwrap();
    let ended = client.clone().commit(by(&made.token, put("a3"))).await.unwrap_err();
    assert_eq!(ended.code(), Code::Unauthenticated);
    assert!(log_in(&world, "ada", PASSWORD).await.is_err());
    log_in(&world, "ada", "another horse").await.unwrap();
    // Users survive a restart of the server, and without them everything is open again.
    change(&world, &root, "ada", Change::Remove(true)).await.unwrap();
    change(&world, &root, "root", Change::Remove(true)).await.unwrap();
    client.clone().commit(put("b")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_on_a_stream_are_those_of_its_user() {
    let world = World::new().await;
    let root = with_root(&world).await;
    let calls = |token: &str| {
        let get = GetRequest { keyspace: "k".into(), key: bytes("a"), ..Default::default() };
        let call = NumberedCall { number: 1, call: Some(numbered_call::Call::Get(get)) };
        let messages = tokio_stream::iter([CallsRequest { calls: vec![call] }]);
        (world.client.clone(), by(token, messages))
    };
    let answer = async |token: &str| {
        let (mut client, request) = calls(token);
        let mut answers = client.calls(request).await?.into_inner();
        let answers = answers.message().await?.unwrap().answers;
        Ok::<_, Status>(answers.into_iter().next().unwrap().answer.unwrap())
    };
    use numbered_answer::Answer;
    assert_matches!(answer(&root).await.unwrap(), Answer::Get(_));
    assert_matches!(answer("").await.unwrap(), Answer::Failure(_));
    assert_eq!(answer("root:9:00").await.unwrap_err().code(), Code::Unauthenticated);
    // When its token ends, the client is sent to another stream.
    let wanted = CreateTokenRequest { user: "root".into(), lasting_ms: 0 };
    let ended = world.admin.clone().create_token(by(&root, wanted)).await.unwrap().into_inner();
    assert!(answer(&ended.token).await.is_err());
    tokio::time::sleep(Duration::ZERO).await;
}

/// It returned what the holder of the lock wrote after that.
#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_waits_for_a_lock_gets_no_values_once_its_user_has_lost_rights() {
    let world = World::with_endless_leases().await;
    let root = with_root(&world).await;
    let grant = |right: Right| Grant { right: right.into(), ..Default::default() };
    for user in ["ada", "bob"] {
        change(&world, &root, user, Change::Password(PASSWORD.into())).await.unwrap();
        for right in [Right::Read, Right::Write] {
            change(&world, &root, user, Change::Grant(grant(right))).await.unwrap();
        }
    }
    let rows = world.db.keyspace("k").unwrap();
    let mut holder = world.db.begin();
    for key in ["ada", "bob", "batch"] {
        holder.get_for_update(&rows, key).unwrap();
        holder.put(&rows, key, "secret").unwrap();
    }
    let lock = async |user: &str| {
        let keys = vec![Keys { keyspace: "k".into(), keys: vec![bytes(user)] }];
        let asked = LockKeysRequest { id: world.id(), keys, ..Default::default() };
        let token = log_in(&world, user, PASSWORD).await.unwrap();
        world.client.clone().lock_keys(by(&token, asked)).await.map(drop).map_err(|it| it.code())
    };
    let batch = async {
        let put = operation::Action::Put(Write { key: bytes("batch"), value: Some(bytes("1")) });
        let operations = [operation::Action::Get(bytes("batch")), put]
            .map(|action| Operation { keyspace: "k".into(), action: Some(action) });
        let asked =
            ExecuteRequest { id: world.id(), operations: operations.into(), ..Default::default() };
        let token = log_in(&world, "ada", PASSWORD).await.unwrap();
        world.client.clone().execute(by(&token, asked)).await.map(drop).map_err(|it| it.code())
    };
    let revoke = async {
        until(|| world.server.lock_waits() == 3).await;
        change(&world, &root, "ada", Change::Revoke(grant(Right::Read))).await.unwrap();
        holder.commit().unwrap();
    };
    let (ada, batch, bob, ()) = tokio::join!(lock("ada"), batch, lock("bob"), revoke);
    assert_eq!([ada, batch, bob], [Err(Code::Unavailable), Err(Code::Unavailable), Ok(())]);
    assert_eq!(lock("ada").await, Err(Code::PermissionDenied));
}

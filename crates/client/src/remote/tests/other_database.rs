//! Addresses and numbers that another database has taken over.

use super::*;

/// Returns an address whose first connection leads to one server, and all later ones to another.
async fn taken_over(first: &server::Running, second: &server::Running) -> [String; 1] {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addresses = [listener.local_addr().unwrap().to_string()];
    let (mut target, next) = (first.address(), second.address());
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let mut far = TcpStream::connect(std::mem::replace(&mut target, next)).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
        }
    });
    addresses
}

/// A host that vanishes ends no connection. The next one that was opened led to the other database.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_connection_writes_nothing_into_another_database() {
    let first = start(ServerOptions::new(), 7).await;
    let second = start(ServerOptions::new(), 8).await;
    // In turn: the greeting, the call, and the greeting that follows its refusal.
    let options = Options::new().connections(3);
    let remote = Remote::open(&taken_over(&first, &second).await, options.clone()).await.unwrap();
    let error = remote.execute(vec![put("a")], true, "", 0).await.unwrap_err();
    assert!(error.to_string().contains("serves another database"), "{error}");
    let db = options.open(&format!("holm://{}", second.address())).await.unwrap();
    let keys = db.keyspace("k").await.unwrap();
    assert_eq!(db.get(&keys, "a").await.unwrap(), None);
}

/// A recovery had lost the creation of a keyspace. The handle of the next one had the earlier name.
#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_with_the_number_of_a_lost_one_is_not_taken_for_that() {
    let (_server, remote) = serve(Options::new()).await;
    let next = base::KeyspaceId(remote.keyspace("k", None).await.unwrap().number() + 1);
    remote.names.write().unwrap().insert(next, "lost".into());
    let opened = remote.keyspace("new", Some(types::KeyspaceOptions::new())).await;
    let said = opened.unwrap_err().to_string();
    assert!(said.contains("open the database again"), "{said}");
}

/// An idle client connected again without a greeting, and wrote into the other database.
#[tokio::test(flavor = "multi_thread")]
async fn an_address_that_another_database_gets_is_noticed_by_an_idle_client() {
    let first = start(ServerOptions::new(), 7).await;
    let second = start(ServerOptions::new(), 8).await;
    let addresses = taken_over(&first, &second).await;
    let remote = Remote::open(&addresses, Options::new().connections(1)).await.unwrap();
    first.shutdown().await.unwrap();
    while remote.nodes.in_use().is_known.load(Ordering::Acquire) {
        tokio::task::yield_now().await;
    }
    let error = remote.execute(vec![put("a")], true, "", 0).await.unwrap_err();
    assert!(error.to_string().contains("serves another database"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_address_of_another_database_is_passed_over() {
    let own = start(ServerOptions::new(), 7).await;
    let other = start(ServerOptions::new(), 8).await;
    let addresses = [&own, &other].map(|server| server.address().to_string());
    let remote = Remote::open(&addresses, Options::new()).await.unwrap();
    remote.nodes.turn_to(Whom::Next, &remote.nodes.in_use());
    remote.execute(vec![put("a")], true, "", 0).await.unwrap();
    assert_eq!(remote.nodes.in_use().address, addresses[0]);
}

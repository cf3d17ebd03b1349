//! Many keyspaces, created one after the other and at the same time.

use std::collections::BTreeSet;

use holm::{Db, KeyspaceOptions};

use super::world::{Place, options};

const KEYSPACES: usize = 400;

fn name(number: usize) -> String {
    format!("customer{number:04}")
}

/// Checks that every keyspace has its own number and its row.
fn check(db: &Db) {
    let all = db.keyspaces();
    let names: Vec<&str> = all.iter().map(|keyspace| keyspace.name()).collect();
    assert_eq!(names, (0..KEYSPACES).map(name).collect::<Vec<_>>());
    assert_eq!(all.iter().map(|keyspace| keyspace.id()).collect::<BTreeSet<_>>().len(), KEYSPACES);
    for keyspace in &all {
        assert_eq!(db.find_keyspace(keyspace.name()).as_ref(), Some(keyspace));
        assert_eq!(db.get(keyspace, "name").unwrap().unwrap(), keyspace.name());
    }
}

#[test]
fn keyspaces_made_at_the_same_time_and_after_a_restart_have_numbers_of_their_own() {
    let place = Place::simulated();
    for half in [0..KEYSPACES / 2, 0..KEYSPACES] {
        let db = place.open(options());
        std::thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| {
                    for number in half.clone() {
                        let kind = KeyspaceOptions::new();
                        let kind = if number % 50 == 0 { kind.tiered() } else { kind };
                        let keyspace = db.keyspace_with(&name(number), kind).unwrap();
                        db.put(&keyspace, "name", name(number)).unwrap();
                    }
                });
            }
        });
        db.close().unwrap();
    }
    check(&place.open(options()));
}

#[test]
fn shards_that_may_be_merged_are_known_after_a_restart_and_are_no_keyspaces() {
    let place = Place::simulated();
    let db = place.open(options());
    let numbers = [[true, false], [true, true]].map(|it| db.new_shards(2, &it).unwrap());
    assert_eq!(numbers, [3, 5]);
    db.forget_shards(&[5]).unwrap();
    db.close().unwrap();
    let db = place.open(options());
    assert_eq!(db.mergeable_shards().unwrap(), BTreeSet::from([3, 6]));
    assert!(db.keyspaces().is_empty() && db.holds().is_empty());
}

#[test]
fn a_keyspace_of_another_database_changes_nothing_unless_it_is_the_same_here() {
    let (from, to) = (Place::simulated().open(options()), Place::simulated().open(options()));
    let (both, users) = (from.keyspace("both").unwrap(), from.keyspace("users").unwrap());
    assert_eq!(to.keyspace("both").unwrap(), both);
    let orders = to.keyspace("orders").unwrap();
    to.put(&orders, "a", "order").unwrap();
    let refused = to.put(&users, "a", "user").unwrap_err().to_string();
    assert!(refused.contains("\"users\" is of another database"), "{refused}");
    assert!(to.delete(&users, "a").is_err());
    assert!(to.begin().delete_range(&users, ..).is_err());
    assert!(to.bulk_load(&users).add("b", "user").is_err());
    assert_eq!(to.get(&orders, "a").unwrap().unwrap(), "order");
    to.put(&both, "a", "1").unwrap();
}

/// They returned the rows of the keyspace that has its number here.
#[test]
fn reads_refuse_a_keyspace_of_another_database_if_its_number_is_taken() {
    let (from, to) = (Place::simulated().open(options()), Place::simulated().open(options()));
    let (users, later) = (from.keyspace("users").unwrap(), from.keyspace("later").unwrap());
    to.put(&to.keyspace("orders").unwrap(), "a", "order").unwrap();
    for (keyspace, is_refused) in [(&users, true), (&later, false)] {
        let (snapshot, mut txn) = (to.snapshot(), to.begin());
        let found = [
            to.get(keyspace, "a").map(|it| it.is_some()),
            to.lifetime(keyspace, "a").map(|it| it.is_some()),
            to.watch(keyspace, .., holm::WatchFrom::Now).map(|_| false),
            snapshot.get(keyspace, "a").map(|it| it.is_some()),
            snapshot.get_versioned(keyspace, "a").map(|it| it.is_some()),
            snapshot.scan(keyspace, ..).next_back().transpose().map(|it| it.is_some()),
            snapshot.changes(keyspace, .., None).next_page().map(|it| !it.is_empty()),
            txn.get(keyspace, "a").map(|it| it.is_some()),
            txn.get_for_update(keyspace, "a").map(|it| it.is_some()),
            txn.lock_range(keyspace, ..).map(|()| false),
            txn.scan(keyspace, ..).next().transpose().map(|it| it.is_some()),
        ];
        for (call, found) in found.into_iter().enumerate() {
            match found {
                Ok(is_found) => assert!(!is_found && !is_refused, "{call}"),
                Err(error) => assert!(is_refused && error.to_string().contains("another database")),
            }
        }
    }
    let snapshot = to.snapshot();
    drop(to);
    assert!(snapshot.get(&users, "a").is_err());
}

#[test]
fn a_past_that_was_never_collected_begins_with_the_first_keyspace() {
    let db = Place::simulated().open(options().retention(std::time::Duration::MAX));
    let (first, second) = (db.keyspace("z").unwrap(), db.keyspace("a").unwrap());
    db.put(&second, "k", "1").unwrap();
    assert_eq!(Some(db.oldest_kept()), db.created(&first).unwrap());
}

/// The one created the keyspace of lifetimes, and the other kept all rows in memory until its end.
#[test]
fn what_only_reads_refuses_a_lifetime_and_a_bulk_load_at_once() {
    let place = Place::simulated();
    let db = place.open(options());
    let rows = db.keyspace("rows").unwrap();
    let written = db.put(&rows, "a", "1").unwrap();
    let hour = std::time::Duration::from_secs(3600);
    assert!(db.transaction().read_only().begin().set_lifetime(&rows, "a", hour).is_err());
    assert_eq!(db.now(), written);
    db.close().unwrap();
    let refused = place.open(options().read_only()).bulk_load(&rows).add("b", "2").unwrap_err();
    assert!(refused.to_string().contains("read"), "{refused}");
}

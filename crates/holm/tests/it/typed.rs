//! Keyspaces with types: their rows, scans and watches, and rows that older programs wrote.

use std::time::{Duration, SystemTime};

use holm::{Db, Error, TypedKeyspace, WatchFrom};
use serde::{Deserialize, Serialize};

use super::world::{Place, options};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Order {
    cups: u32,
    price: f64,
}

/// The type of a later program: without `price`, and with two more fields.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct LaterOrder {
    cups: u32,
    #[serde(default)]
    is_paid: bool,
    note: Option<String>,
}

fn open() -> Db {
    Place::simulated().open(options())
}

fn order(cups: u32) -> Order {
    Order { cups, price: 2.5 }
}

#[test]
fn typed_rows_are_read_back_in_the_order_of_their_keys() {
    let db = open();
    let orders: TypedKeyspace<(i64, &str), Order> = db.typed("orders").unwrap();
    let keys = [(300, "tea"), (7, "tea"), (-5, "milk"), (7, "milk"), (7, "milk\0")];
    db.transact(|txn| {
        for (cups, key) in (1..).zip(&keys) {
            orders.put(txn, key, &order(cups))?;
        }
        assert_eq!(orders.get_for_update(txn, &(7, "tea"))?, Some(order(2)));
        assert_eq!(orders.scan(txn).count(), 5);
        Ok(())
    })
    .unwrap();

    let now = db.snapshot();
    let cups = |rows: holm::TypedScan<'_, _, Order>| -> Vec<u32> {
        rows.map(|row| row.unwrap().1.cups).collect()
    };
    assert_eq!(cups(orders.scan(&now)), [3, 4, 5, 2, 1]);
    assert_eq!(cups(orders.scan(&now).reverse().limit(2)), [1, 2]);
    assert_eq!(cups(orders.scan_prefix(&now, &7)), [4, 5, 2]);
    assert_eq!(cups(orders.scan_range(&now, (7, "milk")..(7, "tea"))), [4, 5]);
    assert_eq!(cups(orders.scan_range(&now, ..=(7, "milk"))), [3, 4]);
    assert_eq!(orders.get(&now, &(7, "coffee")).unwrap(), None);
    db.transact(|txn| orders.delete(txn, &(7, "tea"))).unwrap();
    assert_eq!(cups(orders.scan_prefix(&db.snapshot(), &(7, "tea"))), []);
}

#[test]
fn rows_are_read_after_fields_were_removed_and_added() {
    let db = open();
    let before = db.typed::<u64, Order>("orders").unwrap();
    db.transact(|txn| before.put(txn, &1, &order(3))).unwrap();
    let after = db.typed::<u64, LaterOrder>("orders").unwrap();
    let read = after.get(&db.snapshot(), &1).unwrap();
    assert_eq!(read, Some(LaterOrder { cups: 3, is_paid: false, note: None }));
}

#[test]
fn a_watch_tells_typed_changes() {
    let db = open();
    let times = db.typed::<SystemTime, [u8; 16]>("times").unwrap();
    let mut watch = db.watch(times.keyspace(), .., WatchFrom::Now).unwrap();
    let time = SystemTime::UNIX_EPOCH + Duration::from_micros(1_800_000_000_000_001);
    db.transact(|txn| times.put(txn, &time, &[7; 16])).unwrap();
    db.transact(|txn| times.delete(txn, &time)).unwrap();
    for value in [Some([7; 16]), None] {
        let set = watch.next_change().unwrap();
        assert_eq!(times.change(&set.changes[0]).unwrap(), (time, value));
    }
}

#[test]
fn a_row_of_another_type_is_an_error_that_names_the_keyspace() {
    let db = open();
    let keyspace = db.keyspace("orders").unwrap();
    db.put(&keyspace, "plain", "bytes").unwrap();
    let orders = db.typed::<(u32, &str), Order>("orders").unwrap();
    let Some(Err(Error::Invalid(message))) = orders.scan(&db.snapshot()).next() else { panic!() };
    assert!(message.contains("\"orders\"") && message.contains("u32"), "{message}");
}

#[test]
fn no_row_is_written_that_cannot_be_read() {
    // serde reads the fields of such a type in their form for people, and writes the short one.
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Event {
        Login { from: std::net::IpAddr },
    }
    let db = open();
    let events = db.typed::<u32, Event>("events").unwrap();
    let login = Event::Login { from: [10, 0, 0, 1].into() };
    let refused = db.transact(|txn| events.put(txn, &1, &login)).unwrap_err().to_string();
    assert!(refused.contains("could not be read again"), "{refused}");

    let ends = db.typed::<SystemTime, ()>("ends").unwrap();
    let never = SystemTime::UNIX_EPOCH + Duration::from_secs(i64::MAX as u64);
    db.transact(|txn| ends.put(txn, &never, &())).unwrap();
    assert!(ends.scan(&db.snapshot()).next().unwrap().unwrap().0 > SystemTime::now());
}

//! A node finds damaged tables that nothing reads, and does not forget them.

use base::{KeyRange, KeyspaceId, Timestamp};
use storage::Value;

use super::*;

/// Starts a node with a table.
fn with_table(bed: &Bed) -> (Arc<Node>, PathBuf) {
    let node = bed.found();
    until(&node, |status| status.leader.is_some());
    node.shared.mailbox.put(Event::Look(Box::new(|node| {
        let ts = node.replica(cluster::FIRST_GROUP).unwrap().last_timestamp().next();
        for key in 0..200 {
            let row = (KeyspaceId(100).encode(&[key]), [key; 200]);
            node.engine().put_applied(ts, [(&row.0[..], Value::Put(&row.1[..]))].into_iter());
        }
        node.seal();
    })));
    until(&node, |_| node.verify().unwrap().versions >= 200);
    let (disk, folder) = (&bed.disk.disk, Path::new("db/tables"));
    let tables = disk.list(folder).unwrap().into_iter().map(|name| folder.join(name));
    let tables = tables.map(|path| (disk.read_file(&path).unwrap().len() as u64, path));
    (node, tables.max().unwrap().1)
}

/// The same, with a bit changed in the middle of that.
fn with_damaged_table(bed: &Bed) -> Arc<Node> {
    let ((node, table), disk) = (with_table(bed), &bed.disk.disk);
    disk.flip_bit(&table, disk.read_file(&table).unwrap().len() as u64 / 3, 1).unwrap();
    node
}

fn is_damaged(status: &Status) -> bool {
    status
        .disk_problem
        .as_ref()
        .is_some_and(|what| what.contains("gets its data anew") && !what.contains("holm repair"))
}

/// Only the leader checked its tables, and did not get its data anew when one was damaged.
#[test]
fn a_table_that_nothing_reads_is_checked() {
    let bed = Bed::new();
    let node = with_damaged_table(&bed);
    bed.clock.0.advance(3_600_000);
    until(&node, is_damaged);
}

/// Has a node find its damaged table, and erases the rows of that.
fn find_and_erase(node: &Arc<Node>) {
    let read = || node.rows_in(&KeyspaceId(100).range(&KeyRange::all()));
    read().unwrap_err();
    until(node, |status| is_damaged(status) && status.members[0].is_damaged);
    node.shared.mailbox.put(Event::Look(Box::new(|node| {
        let rows = [KeyspaceId(100).range(&KeyRange::all())];
        let nothing = node.engine().begin_snapshot().unwrap();
        nothing.install(&rows, Timestamp::from_raw(1), Timestamp::ZERO).unwrap();
    })));
    until(node, |_| read().is_ok());
}

fn marks(bed: &Bed) -> Vec<String> {
    let names = bed.disk.list(Path::new("db/tables")).unwrap();
    names.into_iter().filter(|name| name.ends_with(".damaged")).collect()
}

/// After its shard had left, it kept another damaged node from healing.
#[test]
fn a_node_is_sound_again_once_the_damaged_table_is_gone() {
    let bed = Bed::new();
    let node = with_damaged_table(&bed);
    find_and_erase(&node);
    until(&node, |status| {
        bed.clock.0.advance(500);
        status.disk_problem.is_none() && !status.members[0].is_damaged && marks(&bed).is_empty()
    });
}

#[test]
fn it_is_not_while_another_table_has_damage_that_no_read_has_met() {
    let bed = Bed::new();
    let (node, disk) = (with_damaged_table(&bed), &bed.disk.disk);
    let tables = || disk.list(Path::new("db/tables")).unwrap();
    let before = tables();
    node.shared.mailbox.put(Event::Look(Box::new(|node| {
        let mut rows = node.engine().begin_snapshot().unwrap();
        let (key, ts) = (KeyspaceId(200).encode(b"k"), Timestamp::from_raw(1));
        rows.add(&key, ts, Value::Put(b"1")).unwrap();
        rows.install(&[KeyspaceId(200).range(&KeyRange::all())], ts, Timestamp::ZERO).unwrap();
    })));
    until(&node, |_| node.rows_in(&KeyspaceId(200).range(&KeyRange::all())).unwrap().len() == 1);
    let second = tables().into_iter().find(|name| !before.contains(name)).unwrap();
    disk.flip_bit(Path::new("db/tables").join(&second), 10, 1).unwrap();
    find_and_erase(&node);
    until(&node, |status| {
        assert!(is_damaged(status));
        bed.clock.0.advance(500);
        marks(&bed).contains(&second.replace(".table", ".damaged"))
    });
}

/// It passed for sound, so another damaged node erased its data.
#[test]
fn a_restart_does_not_forget_damage() {
    let bed = Bed::new();
    let node = with_damaged_table(&bed);
    node.look_for_damage(&node.verify().unwrap_err());
    drop(node);
    let again = Bed { disk: bed.disk, ..Bed::new() };
    until(&again.start(), is_damaged);
}

/// The node was ready, and counted as sound after half a minute.
#[test]
fn a_table_that_cannot_be_read_is_a_problem_until_it_can() {
    let bed = Bed::new();
    let (node, table) = with_table(&bed);
    *bed.disk.unreadable.lock().unwrap() = Some(table.clone());
    let is_unread = |status: &Status| status.disk_problem.iter().any(|it| it.contains("sector"));
    node.look_for_damage(&node.verify().unwrap_err());
    until(&node, is_unread);
    let is_marked = || bed.disk.exists(&table.with_extension("damaged")).unwrap();
    assert!(is_marked());
    bed.clock.0.advance(40_000);
    let is_unfit = |it: &MemberStatus| it.complaint.as_ref().is_some_and(|it| it.is_unfit);
    until(&node, |status| status.members.iter().any(is_unfit));
    *bed.disk.unreadable.lock().unwrap() = None;
    bed.clock.0.advance(60_000);
    until(&node, |status| status.disk_problem.is_none() && !status.members.iter().any(is_unfit));
    assert!(!is_marked());
}

//! Gaps that are found, used and cut, without an engine.

use super::*;

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn found(gaps: &Gaps, start: &str, end: &str, ts: u64) {
    found_with(gaps, [start, end], ts, STEPS_MIN);
}

fn found_with(gaps: &Gaps, [start, end]: [&str; 2], ts: u64, steps: usize) {
    let has_newer = |_: &KeyRange| Ok::<bool, ()>(false);
    gaps.found((bytes(start), bytes(end)), (Timestamp::from_raw(ts), steps), has_newer).unwrap();
}

/// Checks the shortened range of a reader at a timestamp.
fn check(gaps: &Gaps, range: [&str; 2], ts: u64, direction: Direction, left: [&str; 2]) {
    let mut short = KeyRange { start: bytes(range[0]), end: Some(bytes(range[1])) };
    gaps.shorten(&mut short, Timestamp::from_raw(ts), direction);
    assert_eq!((short.start, short.end.unwrap()), (bytes(left[0]), bytes(left[1])));
}

#[test]
fn a_gap_is_passed_over_by_who_reads_later_and_ends_where_a_row_is_put() {
    let gaps = Gaps::new(1 << 20);
    found(&gaps, "b", "f", 5);
    check(&gaps, ["b", "z"], 5, Direction::Forward, ["f", "z"]);
    check(&gaps, ["c", "d"], 9, Direction::Forward, ["f", "f"]);
    check(&gaps, ["a", "z"], 9, Direction::Forward, ["a", "z"]);
    check(&gaps, ["b", "z"], 4, Direction::Forward, ["b", "z"]);
    check(&gaps, ["a", "f"], 5, Direction::Reverse, ["a", "b"]);
    check(&gaps, ["a", "g"], 5, Direction::Reverse, ["a", "g"]);
    found(&gaps, "f", "h", 7);
    check(&gaps, ["b", "z"], 7, Direction::Forward, ["h", "z"]);
    check(&gaps, ["b", "z"], 6, Direction::Forward, ["f", "z"]);
    let older = (Timestamp::from_raw(6), STEPS_MIN);
    gaps.found((bytes("b"), bytes("g")), older, |_| Err("checked")).unwrap();
    gaps.cut([&b"d"[..], b"x"].into_iter());
    check(&gaps, ["b", "z"], 9, Direction::Forward, ["d", "z"]);
    check(&gaps, ["da", "z"], 9, Direction::Forward, ["h", "z"]);
    check(&gaps, ["d", "z"], 9, Direction::Forward, ["d", "z"]);
    gaps.forget(&KeyRange::all());
    check(&gaps, ["b", "z"], 9, Direction::Forward, ["b", "z"]);
}

#[test]
fn what_is_written_while_a_gap_is_looked_at_is_not_lost() {
    let gaps = Gaps::new(1 << 20);
    let (range, ts) = ((bytes("b"), bytes("f")), (Timestamp::from_raw(5), STEPS_MIN));
    // The row is put before the gap is recorded: `has_newer` finds it.
    gaps.found(range.clone(), ts, |_| Ok::<_, ()>(true)).unwrap();
    check(&gaps, ["b", "z"], 9, Direction::Forward, ["b", "z"]);
    // The row is put after that check: `cut` finds the gap, which no reader may use yet.
    let look = |_: &KeyRange| {
        check(&gaps, ["b", "z"], 9, Direction::Forward, ["b", "z"]);
        gaps.cut([&b"c"[..]].into_iter());
        Ok::<_, ()>(false)
    };
    gaps.found(range, ts, look).unwrap();
    check(&gaps, ["b", "z"], 9, Direction::Forward, ["b", "z"]);
}

/// All were forgotten, so a load into any keyspace had each queue step over its deleted rows again.
#[test]
fn a_range_that_is_loaded_leaves_the_gaps_around_it() {
    let gaps = Gaps::new(1 << 20);
    for [start, end] in [["a", "b"], ["c", "f"], ["g", "h"], ["i", "p"], ["q", "y"]] {
        found(&gaps, start, end, 1);
    }
    gaps.forget(&KeyRange::new("d", "k"));
    gaps.forget(&KeyRange::new("r", "s"));
    let moves = ["ab", "cd", "dd", "ee", "gg", "jj", "kp", "qr", "rr", "sy"];
    for (from, to) in moves.map(|it| it.split_at(1)) {
        check(&gaps, [from, "z"], 1, Direction::Forward, [to, "z"]);
    }
    // A scan has looked before the rows came.
    let look = |_: &KeyRange| {
        gaps.forget(&KeyRange::new("e", "f"));
        Ok::<_, ()>(false)
    };
    gaps.found((bytes("d"), bytes("h")), (Timestamp::from_raw(2), STEPS_MIN), look).unwrap();
    check(&gaps, ["d", "z"], 2, Direction::Forward, ["d", "z"]);
}

#[test]
fn a_scan_is_told_of_the_next_gap_that_it_may_use() {
    let gaps = Gaps::new(1 << 20);
    found(&gaps, "e", "f", 5);
    found(&gaps, "h", "i", 1);
    let part = |start: &str, end: &str, ts, direction| {
        let range = KeyRange::new(bytes(start), bytes(end));
        gaps.before_next(&range, Timestamp::from_raw(ts), direction)
    };
    assert_eq!(part("a", "z", 5, Direction::Forward), Some(KeyRange::new("a", "e")));
    assert_eq!(part("a", "z", 4, Direction::Forward), Some(KeyRange::new("a", "h")));
    assert_eq!(part("a", "e", 5, Direction::Forward), None);
    assert_eq!(part("a", "z", 5, Direction::Reverse), Some(KeyRange::new("i", "z")));
    assert_eq!(part("a", "h", 5, Direction::Reverse), Some(KeyRange::new("f", "h")));
    assert_eq!(part("a", "h", 4, Direction::Reverse), None);
    assert_eq!(part("i", "z", 5, Direction::Reverse), None);
}

#[test]
fn many_rows_leave_few_pieces_and_both_ends() {
    for step in [1, 777, 1999] {
        let gaps = Gaps::new(1 << 20);
        found(&gaps, "a", "z", 1);
        let keys: Vec<String> = (0..2000).map(|n| format!("k{:04}", n * step % 2000)).collect();
        gaps.cut(keys.iter().map(|key| key.as_bytes()));
        assert!(lock(&gaps.known).len() <= 20);
        check(&gaps, ["a", "z"], 1, Direction::Forward, ["k0000", "z"]);
        check(&gaps, ["k1999a", "z"], 1, Direction::Forward, ["z", "z"]);
    }
}

/// Only the last sixteen were kept, so with more queues each scan missed its own.
#[test]
fn thousands_are_kept_and_those_in_use_outlast_the_others() {
    let gaps = Gaps::new(1 << 20);
    let check_kept = |n: usize| {
        let [start, end] = ["a", "b"].map(|side| format!("{n:05}{side}"));
        check(&gaps, [&start, "z"], 1, Direction::Forward, [&end, "z"]);
    };
    for n in 0..20_000 {
        found(&gaps, &format!("{n:05}a"), &format!("{n:05}b"), 1);
        check_kept(0);
    }
    assert!(lock(&gaps.known).len() < 10_000);
    (18_000..20_000).for_each(check_kept);
}

/// Each extension gave the whole gap the newest timestamp, so with several consumers of a queue
/// many scans stepped over all rows that were ever taken.
#[test]
fn an_older_reader_steps_over_a_small_multiple_of_what_was_deleted_since() {
    let key = |n: u64| format!("{n:05}");
    for (direction, sign) in [(Direction::Forward, 1), (Direction::Reverse, -1)] {
        let (gaps, place) =
            (Gaps::new(1 << 20), |n: u64| key(10_000_u64.wrapping_add_signed(sign * n as i64)));
        for now in 1..8000 {
            let mut ends = [place(now - 1), place(now)];
            ends.sort();
            found(&gaps, &ends[0], &ends[1], now);
            for age in [1, 10, 100, 1000].into_iter().filter(|age| *age < now && now % 97 == 0) {
                let (start, end) =
                    if sign > 0 { (place(0), "z".into()) } else { (key(0), place(0)) };
                let mut left = KeyRange { start: bytes(&start), end: Some(bytes(&end)) };
                gaps.shorten(&mut left, Timestamp::from_raw(now - age), direction);
                let begins = if sign > 0 { left.start } else { left.end.unwrap() };
                let begins: u64 = std::str::from_utf8(&begins).unwrap().parse().unwrap();
                let behind = now - begins.abs_diff(10_000);
                assert!((age..=12 * age + 12).contains(&behind), "{behind} at {now}, {age} old");
            }
        }
        assert!(lock(&gaps.known).len() <= 8);
    }
}

/// They were dropped, so an outbox with random keys stepped over all earlier rows in each round.
#[test]
fn long_pieces_between_the_rows_of_a_commit_stay_and_are_joined_again() {
    let gaps = Gaps::new(1 << 20);
    found_with(&gaps, ["a", "z"], 1, 1_000_000);
    let keys = Vec::from_iter((0..100).map(|n| format!("k{n:02}")));
    gaps.cut(keys.iter().map(|key| key.as_bytes()));
    check(&gaps, ["k70a", "z"], 1, Direction::Forward, ["k71", "z"]);
    keys.iter().for_each(|key| found(&gaps, key, &format!("{key}a"), 2));
    check(&gaps, ["a", "zz"], 2, Direction::Forward, ["z", "zz"]);
    assert!(lock(&gaps.known).len() <= 8);
}

#[test]
fn no_reader_skips_a_key_that_it_can_see() {
    let key = |n: u64| bytes(&format!("{n:02}"));
    for seed in 0..100 {
        let (random, gaps) = (&mut env::random::SeededRandom::new(seed), Gaps::new(1 << 20));
        // From which timestamp on each key is known to have no row.
        let mut empty_from = [u64::MAX; 60];
        for _ in 0..300 {
            let (start, ts) = (random.below(50), random.below(20));
            let end = start + 1 + random.below(6);
            if random.chance(150) {
                let keys = Vec::from_iter((0..3).map(|_| start + random.below(9)));
                keys.iter().for_each(|n| empty_from[*n as usize] = u64::MAX);
                gaps.cut(Vec::from_iter(keys.into_iter().map(key)).iter().map(|key| &key[..]));
            } else if random.chance(50) {
                (start..end).for_each(|n| empty_from[n as usize] = u64::MAX);
                gaps.forget(&KeyRange::new(key(start), key(end)));
            } else {
                (start..end).for_each(|n| empty_from[n as usize] = empty_from[n as usize].min(ts));
                let found = (Timestamp::from_raw(ts), 1 << random.below(12));
                gaps.found((key(start), key(end)), found, |_| Ok::<_, ()>(false)).unwrap();
            }
            let (at, ts) = (random.below(60), random.below(25));
            for (keys, direction) in [(at..60, Direction::Forward), (0..at, Direction::Reverse)] {
                let mut left = KeyRange { start: key(keys.start), end: Some(key(keys.end)) };
                gaps.shorten(&mut left, Timestamp::from_raw(ts), direction);
                let mut skipped = keys.filter(|n| !left.contains(&key(*n)));
                assert!(skipped.all(|n| empty_from[n as usize] <= ts), "seed {seed}");
            }
        }
    }
}

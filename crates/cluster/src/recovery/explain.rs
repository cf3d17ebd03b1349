//! A plan in words, for an operator who has to decide whether to apply it.

use std::collections::BTreeMap;
use std::fmt::Write;

use base::buckets::bucket_in;
use base::{KeyRange, KeyspaceId, Timestamp, key, text};
use bytes::Bytes;
use raft::ReplicaId;

use super::{Copy, Fate, Forced, Group, Plan, Replacement, node_of};
use crate::options::FIRST_GROUP;

/// Maximum number of characters of a key that are shown.
const KEY_CHARS: usize = 60;

impl Plan {
    /// Returns true if there is something to apply.
    pub fn has_work(&self) -> bool {
        self.ends_another()
            || self.has_stranded()
            || self.replacement().is_some()
            || !self.given_up().is_empty()
    }

    /// Says what is lost, shard by shard, and what applying the plan does.
    pub fn explain(&self) -> String {
        let groups = self.decide();
        let mut out = format!("made at {}\n", utc(self.made_ms));
        let mut line = |text: &str| _ = writeln!(out, "{text}");
        if !self.lost.is_empty() {
            line("\nThese nodes do not answer:");
            for (node, address) in &self.lost {
                line(&match self.was_given_up(*node) {
                    true => format!("  node {node} is not asked: an earlier plan has given it up"),
                    false => format!("  node {node} at {address}"),
                });
            }
        }
        for group in &groups {
            line("");
            self.explain_group(group).iter().for_each(|said| line(said));
        }
        if let Some(replacement) = self.replacement() {
            line("");
            self.explain_replacement(&replacement).iter().for_each(|said| line(said));
        }
        line("");
        self.advise(&groups).iter().for_each(|said| line(said));
        out
    }

    fn explain_group(&self, group: &Group) -> Vec<String> {
        let Group { number, keys, nodes, fate } = group;
        let keys = self.show_keys(keys);
        let mut said = vec![match number {
            0 => format!("the keys {keys}"),
            _ => format!("shard {number}, {keys}"),
        }];
        let lost: Vec<_> = nodes.iter().filter(|node| !self.is_there(**node)).copied().collect();
        if !nodes.is_empty() {
            let lost = match lost.len() {
                0 => "all of them answer".to_string(),
                _ => format!("lost: {}", names(&lost)),
            };
            said.push(format!("  it was on {}; {lost}", names(nodes)));
            said.extend(self.show_learners(*number));
        }
        match fate {
            Fate::Whole => {
                said.push("  it has a majority, and is not touched".into());
                let open = self.copies(*number).map(|(_, copy)| copy.unfinished).max();
                said.extend(open.and_then(say_unfinished));
            }
            Fate::Forced(forced) => {
                let node = forced.node;
                let copy = self.survivors.iter().find(|survey| survey.node == node);
                let copy = copy.and_then(|survey| survey.copies.get(number));
                said.push(match copy {
                    Some(copy) => format!(
                        "  node {node} has the newest copy, up to entry {} of term {}, and leads \
                         it from then on",
                        copy.last.index, copy.last.term
                    ),
                    None => format!("  node {node} leads it from then on"),
                });
                let until = copy.map_or(Timestamp::ZERO, |copy| copy.complete_until);
                said.push(match until {
                    Timestamp::ZERO => "  it has no commits: all are lost, if any".into(),
                    _ => format!(
                        "  each commit up to {} is there. Later ones may be lost",
                        utc(until.wall_ms())
                    ),
                });
                said.extend(self.show_damage(*number, forced));
                said.extend(copy.and_then(|copy| say_unfinished(copy.unfinished)));
                if copy.is_some_and(|copy| !copy.keys_left.covers(&copy.keys)) {
                    said.push("  it was being split: the new shard may need a second plan".into());
                }
                if copy.is_some_and(|copy| copy.is_undone) {
                    said.push("  its last entry is left out: a merge that never took place".into());
                }
                if self.has_lifetimes(&group.keys) && group.keys != key::all_data() {
                    said.push(
                        "  keys of other shards that got a lifetime later may never end".into(),
                    );
                }
                if *number == FIRST_GROUP {
                    said.push(
                        "  keyspaces that were created later are lost, or get names such as lost-7"
                            .into(),
                    );
                    said.push(
                        "  later changes of users, their rights and holds may be lost".into(),
                    );
                }
            }
            Fate::Lost => {
                said.push("  no node that answers has their shard: they are LOST".into());
                said.extend(self.show_lost(&group.keys));
                said.extend(self.show_older_copies(group));
            }
            Fate::Outdated { by } if !self.is_dead_end(group) => {
                said.push(format!("  it is merged into shard {by}, which has its keys"));
            }
            Fate::Outdated { by } => {
                said.push(format!(
                    "  the nodes that answer have it from before shard {by} was split off: it \
                     cannot be recovered, and these keys are LOST"
                ));
                let lost = self.keys_without_group().into_iter().map(|it| it.common(&group.keys));
                said.extend(lost.filter(|it| !it.is_empty()).flat_map(|it| self.show_lost(&it)));
                said.extend(self.show_older_copies(group));
            }
        }
        said
    }

    /// Names the nodes of a group that count for no majority, if there are any.
    fn show_learners(&self, number: u64) -> Option<String> {
        let (_, newest) = self.newest_of(number)?;
        let mut nodes: Vec<_> = newest.config.learners.iter().copied().map(node_of).collect();
        nodes.sort_unstable();
        (!nodes.is_empty()).then(|| format!("  without a vote: {}", names(&nodes)))
    }

    /// Says what a group has beside the copy that leads it, if that may lack rows.
    fn show_damage(&self, number: u64, forced: &Forced) -> Option<String> {
        let node = forced.node;
        self.copies(number).find(|(of, copy)| *of == node && copy.is_damaged)?;
        let rest = match self.sound_learner(number, forced) {
            Some((other, copy)) => {
                format!(
                    "Node {other} has a sound copy up to {}",
                    utc(copy.complete_until.wall_ms())
                )
            }
            None => "No sound copy is left: rows that it cannot read are only in a backup".into(),
        };
        Some(format!("  node {node} has a DAMAGED or unreadable file. {rest}"))
    }

    /// Returns the newest copy without damage that goes on in a forced group, and its node.
    fn sound_learner(&self, number: u64, forced: &Forced) -> Option<(ReplicaId, &Copy)> {
        let learns = |copy: &Copy| copy.has_data && forced.config.learners.contains(&copy.replica);
        let sound = self.copies(number).filter(|(_, copy)| learns(copy) && !copy.is_damaged);
        sound.max_by_key(|(_, copy)| copy.last)
    }

    /// Returns true if a damaged copy is to lead a group in which a sound one lacks entries.
    fn has_damaged_leader_ahead(&self, group: &Group) -> bool {
        let Some(forced) = group.forced() else { return false };
        let leader = self.copies(group.number).find(|(node, _)| *node == forced.node);
        let both = leader.zip(self.sound_learner(group.number, forced));
        both.is_some_and(|((_, leader), (_, sound))| leader.is_damaged && sound.last < leader.last)
    }

    fn show_older_copies(&self, group: &Group) -> Vec<String> {
        let show = |(node, copy): (ReplicaId, &Copy)| {
            let keys = self.show_keys(&copy.keys.common(&group.keys));
            let moment = utc(copy.complete_until.wall_ms());
            format!("  node {node} has an OLDER copy, as of {moment}: {keys}")
        };
        self.older_copies(group).into_iter().map(show).collect()
    }

    fn has_lifetimes(&self, keys: &KeyRange) -> bool {
        let mut names = self.survivors.iter().flat_map(|it| &it.names);
        let found = names.find(|(_, name)| *name == key::LIFETIMES);
        found.is_some_and(|(id, _)| KeyspaceId(*id).range(&KeyRange::all()).overlaps(keys))
    }

    fn explain_replacement(&self, replacement: &Replacement) -> Vec<String> {
        let Replacement { node, groups, outdated, .. } = replacement;
        let mut said = vec![format!("Node {node} begins EMPTY shards in place of the lost keys:")];
        let begun = |(number, keys): &_| format!("  shard {number}, {}", self.show_keys(keys));
        said.extend(groups.iter().map(begun));
        let erased = |number| format!("The outdated copies of shard {number} are erased.");
        said.extend(outdated.iter().map(erased));
        said
    }

    fn advise(&self, groups: &[Group]) -> Vec<String> {
        let mut said = Vec::new();
        let mut add = |text: &str| said.extend(text.lines().map(str::to_string));
        let is_lost = |group: &Group| group.fate == Fate::Lost || self.is_dead_end(group);
        let found = match groups.iter().any(|it| is_lost(it) && !self.older_copies(it).is_empty()) {
            true => "Lost keys are only in the older copies above, and in a backup.",
            false => "Lost keys are only in a backup.",
        };
        if let Some(Replacement { groups: empty, .. }) = self.replacement() {
            add("Programs then find no value for a lost key, and no error. Stop those that must\n\
                 not, until you have imported these keys from a backup.");
            let is_replaced = |lost: &Group| empty.iter().any(|(_, keys)| keys.covers(&lost.keys));
            if groups.iter().any(|it| it.fate == Fate::Lost && !is_replaced(it)) {
                add("This plan cannot replace all lost keys: make another one after it.");
            }
        } else if self.possible_replacement().is_some() {
            add(found);
            add("Calls for them wait. To go on with empty shards in their place,\n\
                 make a plan with --replace-lost. Without that, the rest can be read with\n\
                 `holm export --skip-lost`, once the lost nodes are out.");
        } else if self.leaves_outdated() || groups.iter().any(|it| matches!(it.fate, Fate::Lost)) {
            add(found);
            add("This plan cannot replace them: make another one after it, or export the shards\n\
                 that are left with `holm export --skip-lost`.");
        }
        if !self.has_work() {
            add("Nothing is to be recovered.");
            if !self.lost.is_empty() && !self.leaves_outdated() {
                let is_any_lost = groups.iter().any(|it| matches!(it.fate, Fate::Lost));
                let flag = if is_any_lost { " --lose-shards" } else { "" };
                add(&format!("`holm cluster remove NODE{flag}` takes a lost node out."));
            }
            return said;
        }
        let older = self.with_older_copies();
        if !older.is_empty() {
            add(&format!(
                "Applying this plan may ERASE the older copies on {},\n\
                 and needs --erase-older-copies. To save them first, stop such a node, copy its\n\
                 directory, start it again, and make a new plan. On a machine that reaches no\n\
                 other node, the copy can be started, recovered alone, and exported.",
                names(&older)
            ));
        }
        if groups.iter().any(|group| self.has_damaged_leader_ahead(group)) {
            add(
                "A sound copy that is far behind cannot catch up with a damaged one. If one stays\n\
                 behind, stopping the damaged node and a new plan give up the later commits\n\
                 in place of the damaged rows. Copy the directories first.",
            );
        }
        if self.ends_another() {
            add("Nodes refuse others since an earlier plan that was not carried out. Applying\n\
                 this one ends that.");
        }
        if self.has_stranded() {
            add("Transactions that wait for lost keys are aborted, so that their other keys can\n\
                 be read. They may have been acknowledged, and have taken place in other shards.");
        }
        let given_up = self.given_up();
        if given_up.is_empty() {
            return said;
        }
        if !self.goes_on_without_lost() {
            add(&format!(
                "Applying this plan finishes an earlier one: it removes {}.",
                names(&given_up)
            ));
            return said;
        }
        if groups.len() > 1 {
            add("A transaction over several shards that committed after the time of one of them\n\
                 is missing there, and may be in the others: nothing can complete it. One that\n\
                 has not ended takes place if the shard with its record still has that;\n\
                 otherwise it is aborted.");
        }
        add(
            "If a lost machine can start again with its data, start it, and make a new plan: then\n\
             less is lost, or nothing. That does not work for a node that was removed.",
        );
        add(&format!(
            "Applying this plan gives up for good: {}. What they have is never used again. Start\n\
             new nodes with --join afterwards, until there are as many copies as before.",
            names(&given_up)
        ));
        said
    }

    /// Says for each keyspace what a range has of it, with the whole keys at which that begins and
    /// ends: an operator needs them for the way back from a backup.
    fn show_lost(&self, lost: &KeyRange) -> Vec<String> {
        let names: BTreeMap<_, _> = self.survivors.iter().flat_map(|it| &it.names).collect();
        let show = |(id, name): (&u32, &String)| {
            let all = KeyspaceId(*id).range(&KeyRange::all());
            let within = |at: &&Bytes| all.contains(at);
            let bound = |flag: &str, at: &Bytes| {
                let key = key::decode(at).map(|(_, key)| key).filter(|key| !key.is_empty())?;
                // By itself, such a key would be taken for an option.
                let gap = if key.starts_with(b"-") { '=' } else { ' ' };
                Some(format!(" {flag}{gap}{}", text::shell_word(&text::escape(key))))
            };
            let start = Some(&lost.start).filter(within).and_then(|at| bound("--start", at));
            let end = lost.end.as_ref().filter(within).map(|at| bound("--end", at));
            let is_hashed = KeyspaceId(*id).buckets().is_some();
            let begins_later =
                lost.end.as_ref().is_some_and(|end| *end <= KeyspaceId(*id).start_of(0));
            Some(match () {
                () if !all.overlaps(lost) || begins_later => return None,
                () if name == key::LIFETIMES => {
                    "    lifetimes of keys in ALL shards: these keys may never end".to_string()
                }
                () if is_hashed => format!("    of {name}: the buckets in this range"),
                () if start.is_none() && end.is_none() => format!("    of {name}: all keys"),
                () => {
                    let (start, end) =
                        (start.unwrap_or_default(), end.flatten().unwrap_or_default());
                    format!("    of {name}:{start}{end}")
                }
            })
        };
        names.into_iter().filter_map(show).collect()
    }

    fn is_there(&self, node: ReplicaId) -> bool {
        self.survivors.iter().any(|survey| survey.node == node)
    }

    fn show_keys(&self, keys: &KeyRange) -> String {
        let all = key::all_data();
        let names: BTreeMap<_, _> =
            self.survivors.iter().flat_map(|survey| &survey.names).collect();
        let show = |at: &[u8]| {
            let Some((keyspace, key)) = key::decode(at) else { return text::escape(at) };
            let number = || format!("/{}", keyspace.0);
            let name = names.get(&keyspace.0).map_or_else(number, |name| (*name).clone());
            let bucket = bucket_in(at).map(|bucket| format!(" in bucket {bucket}"));
            format!("{name}/{}{}", text::escape_short(key, KEY_CHARS), bucket.unwrap_or_default())
        };
        let end = keys.end.as_deref().filter(|end| all.end.as_deref() != Some(*end));
        match (keys.start == all.start, end) {
            (true, None) => "all keys".into(),
            (true, Some(end)) => format!("from the beginning to {}", show(end)),
            (false, None) => format!("from {} to the end", show(&keys.start)),
            (false, Some(end)) => format!("from {} to {}", show(&keys.start), show(end)),
        }
    }
}

fn say_unfinished(count: u64) -> Option<String> {
    (count > 0).then(|| format!("  {count} transactions over several shards have not ended in it"))
}

/// Lists nodes.
fn names(nodes: &[ReplicaId]) -> String {
    match nodes {
        [] => "no node".to_string(),
        [one] => format!("node {one}"),
        [first @ .., last] => {
            let first: Vec<_> = first.iter().map(ToString::to_string).collect();
            format!("nodes {} and {last}", first.join(", "))
        }
    }
}

/// Formats a time in milliseconds since the Unix epoch.
fn utc(ms: u64) -> String {
    let (days, of_day) = (ms / 86_400_000, ms % 86_400_000);
    let (year, month, day) = date(days);
    let [hours, minutes] = [of_day / 3_600_000, of_day / 60_000 % 60];
    let (seconds, ms) = (of_day / 1000 % 60, of_day % 1000);
    format!("{year}-{month:02}-{day:02} {hours:02}:{minutes:02}:{seconds:02}.{ms:03} UTC")
}

/// Returns the year, month and day that begin some days after 1970-01-01.
fn date(mut days: u64) -> (u64, u64, u64) {
    let is_leap =
        |year: u64| year.is_multiple_of(4) && !year.is_multiple_of(100) || year.is_multiple_of(400);
    let mut year = 1970;
    loop {
        let length = 365 + u64::from(is_leap(year));
        if days < length {
            break;
        }
        (days, year) = (days - length, year + 1);
    }
    let february = 28 + u64::from(is_leap(year));
    let months = [31, february, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
    for (month, length) in (1..).zip(months) {
        if days < length {
            return (year, month, days + 1);
        }
        days -= length;
    }
    unreachable!("a year has no more days than its months")
}

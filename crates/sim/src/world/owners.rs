//! Which group has which keys: each key has one group in an epoch.
//!
//! ```text
//!   epoch   1             2 (split at m)        3 (merged)
//!   group   2: a to z     2: a to m, 9: m to z  2: a to z       group 9 is absorbed
//! ```
//!
//! Each time that a key gets another group, its epoch rises. So a group whose first key is in
//! another one, of a later epoch, does not exist any more: what is left of it on other nodes is not
//! judged.

use std::collections::{BTreeMap, BTreeSet};

use base::KeyRange;

use super::judge::Violation;

/// The keys of each group in each of its epochs.
#[derive(Debug, Default)]
pub(crate) struct Owners {
    known: BTreeMap<(u64, usize), KeyRange>,
    absorbed: BTreeSet<usize>,
}

impl Owners {
    /// Records what a node knows of its groups. Returns the groups that turn out to be absorbed.
    ///
    /// # Errors
    /// If a key has two groups in an epoch, or a group has two ranges.
    pub(crate) fn note<'a>(
        &mut self,
        groups: impl Iterator<Item = (usize, (u64, &'a KeyRange))>,
    ) -> Result<Vec<usize>, Violation> {
        let mut absorbed = Vec::new();
        for (group, (epoch, keys)) in groups {
            if let Some(known) = self.known.get(&(epoch, group)) {
                if known == keys {
                    continue;
                }
                let detail = format!("group {group} has {known} and {keys} in epoch {epoch}");
                return Err(Violation::new("owner", detail));
            }
            let same = self.known.range((epoch, 0)..=(epoch, usize::MAX));
            if let Some(((_, other), _)) = same.into_iter().find(|(_, its)| its.overlaps(keys)) {
                let detail = format!("groups {group} and {other} share keys in epoch {epoch}");
                return Err(Violation::new("owner", detail));
            }
            self.known.insert((epoch, group), keys.clone());
            for ((of, other), its) in &self.known {
                if *other != group && *of < epoch && keys.contains(&its.start) {
                    absorbed.push(*other);
                }
            }
            let later = self.known.range((epoch + 1, 0)..);
            if later.into_iter().any(|((_, of), its)| *of != group && its.contains(&keys.start)) {
                absorbed.push(group);
            }
        }
        absorbed.retain(|group| self.absorbed.insert(*group));
        Ok(absorbed)
    }

    /// Returns true if a group was absorbed by another one.
    pub(crate) fn has_absorbed(&self, group: usize) -> bool {
        self.absorbed.contains(&group)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_one_group_in_an_epoch() {
        let mut owners = Owners::default();
        let mut note = |groups: &[(usize, u64, &'static str, &'static str)]| {
            let keys: Vec<_> = groups.iter().map(|(.., a, b)| KeyRange::new(*a, *b)).collect();
            let groups = groups.iter().zip(&keys).map(|(group, keys)| (group.0, (group.1, keys)));
            owners.note(groups).map_err(|violation| violation.name)
        };
        assert_eq!(note(&[(0, 1, "a", "z")]), Ok(vec![]));
        assert_eq!(note(&[(0, 2, "a", "m"), (7, 2, "m", "z")]), Ok(vec![]));
        assert_eq!(note(&[(0, 3, "a", "z")]), Ok(vec![7]));
        assert_eq!(note(&[(7, 2, "m", "z")]), Ok(vec![]), "another node has it still");
        assert_eq!(note(&[(8, 3, "m", "z")]), Err("owner"));
        assert_eq!(note(&[(0, 3, "a", "y")]), Err("owner"));
    }
}

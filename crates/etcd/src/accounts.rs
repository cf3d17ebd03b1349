//! Users, roles and permissions: pure, so that every request is judged the same way wherever it is
//! carried out.
//!
//! ```text
//!   user ─► roles ─► permissions: ranges of keys, to read, to write, or both
//!             └─ `root`: everything
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use base::KeyRange;
use serde::{Deserialize, Serialize};

use crate::proto::authpb::permission::Type;
use crate::refusal::{self, Refusal};
use crate::row::octets;
use crate::span::Span;

/// The user who has to be there, and the role that may do everything.
pub(crate) const ROOT: &str = "root";

/// A user.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct User {
    /// The hash of the password; none if only a certificate names the user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) password: Option<String>,
    pub(crate) roles: BTreeSet<String>,
}

/// A role.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Role {
    pub(crate) permissions: Vec<Permission>,
}

/// What a role may do with some keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Permission {
    /// The number of the protocol.
    pub(crate) kind: i32,
    #[serde(with = "octets")]
    pub(crate) key: Vec<u8>,
    #[serde(with = "octets")]
    pub(crate) end: Vec<u8>,
}

/// What a request does with keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Right {
    Read,
    Write,
}

impl Permission {
    fn gives(&self, right: Right) -> bool {
        match Type::try_from(self.kind) {
            Ok(Type::Read) => right == Right::Read,
            Ok(Type::Write) => right == Right::Write,
            Ok(Type::Readwrite) => true,
            Err(_) => false,
        }
    }
}

/// A change of users and roles.
#[derive(Debug, Clone)]
pub(crate) enum Change {
    Enable,
    Disable,
    /// The password is a hash.
    AddUser {
        name: String,
        password: Option<String>,
    },
    DeleteUser(String),
    SetPassword {
        name: String,
        password: String,
    },
    GrantRole {
        user: String,
        role: String,
    },
    RevokeRole {
        user: String,
        role: String,
    },
    AddRole(String),
    DeleteRole(String),
    Grant {
        role: String,
        permission: Permission,
    },
    Revoke {
        role: String,
        key: Vec<u8>,
        end: Vec<u8>,
    },
}

/// All users and roles.
#[derive(Debug, Clone, Default)]
pub(crate) struct Accounts {
    pub(crate) users: BTreeMap<String, User>,
    pub(crate) roles: BTreeMap<String, Role>,
    /// Kept until the next change, because one request may need thousands of checks.
    pub(crate) given: Arc<Mutex<Given>>,
}

/// What [`Accounts::gather`] has returned.
type Given = BTreeMap<(String, Right), Vec<KeyRange>>;

impl Accounts {
    /// Returns true if a user may do everything.
    pub(crate) fn is_root(&self, user: &str) -> bool {
        self.users.get(user).is_some_and(|user| user.roles.contains(ROOT))
    }

    /// Returns true if the permissions of a user cover these keys together.
    pub(crate) fn permits(&self, user: &str, right: Right, keys: &Span) -> bool {
        if self.is_root(user) {
            return true;
        }
        let keys = if keys.is_empty() { KeyRange::point(&keys.start) } else { keys.keys() };
        let mut known = self.given.lock().unwrap_or_else(PoisonError::into_inner);
        let given = known.entry((user.into(), right)).or_insert_with(|| self.gather(user, right));
        let before = &given[..given.partition_point(|range| range.start <= keys.start)];
        before.last().is_some_and(|range| range.covers(&keys))
    }

    /// Returns the keys for which a user has a right: sorted ranges with gaps between them.
    fn gather(&self, user: &str, right: Right) -> Vec<KeyRange> {
        let roles = self.users.get(user).into_iter().flat_map(|user| &user.roles);
        let roles = roles.filter_map(|role| self.roles.get(role));
        let given = roles.flat_map(|role| &role.permissions).filter(|it| it.gives(right));
        let given = given.map(|it| Span::new(&it.key, &it.end).keys());
        let mut given: Vec<KeyRange> = given.filter(|range| !range.is_empty()).collect();
        given.sort_by(|a, b| a.start.cmp(&b.start));
        given.dedup_by(|next, last| {
            let touches = last.end.as_ref().is_none_or(|end| next.start <= *end);
            if touches && !last.covers(next) {
                last.end = next.end.take();
            }
            touches
        });
        given
    }

    /// Applies a change; returns whether users are asked for from now on.
    ///
    /// # Errors
    /// The refusal of the protocol; the accounts are as before.
    pub(crate) fn apply(&mut self, change: &Change, is_enabled: bool) -> Result<bool, Refusal> {
        self.given = Arc::default();
        let is_needed = |name: &str| is_enabled && name == ROOT;
        match change {
            Change::Enable => {
                let root = self.users.get(ROOT).ok_or(refusal::NO_ROOT_USER)?;
                if !root.roles.contains(ROOT) {
                    return Err(refusal::NO_ROOT_ROLE);
                }
                return Ok(true);
            }
            Change::Disable => return Ok(false),
            Change::AddUser { name, password } => {
                refuse_if(name.is_empty(), refusal::USER_EMPTY)?;
                refuse_if(self.users.contains_key(name), refusal::USER_EXISTS)?;
                let user = User { password: password.clone(), roles: BTreeSet::new() };
                self.users.insert(name.clone(), user);
            }
            Change::DeleteUser(name) => {
                refuse_if(is_needed(name), refusal::WRONG_ACCOUNTS)?;
                self.users.remove(name).ok_or(refusal::USER_NOT_FOUND)?;
            }
            Change::SetPassword { name, password } => {
                // A user without one stays so.
                self.user(name)?.password.iter_mut().for_each(|old| old.clone_from(password));
            }
            Change::GrantRole { user, role } => {
                let is_known = role == ROOT || self.roles.contains_key(role);
                let user = self.user(user)?;
                refuse_if(!is_known, refusal::ROLE_NOT_FOUND)?;
                user.roles.insert(role.clone());
            }
            Change::RevokeRole { user, role } => {
                refuse_if(is_needed(user) && role == ROOT, refusal::WRONG_ACCOUNTS)?;
                refuse_if(!self.user(user)?.roles.remove(role), refusal::ROLE_NOT_GRANTED)?;
            }
            Change::AddRole(name) => {
                refuse_if(name.is_empty(), refusal::ROLE_EMPTY)?;
                refuse_if(self.roles.contains_key(name), refusal::ROLE_EXISTS)?;
                self.roles.insert(name.clone(), Role::default());
            }
            Change::DeleteRole(name) => {
                refuse_if(is_needed(name), refusal::WRONG_ACCOUNTS)?;
                self.roles.remove(name).ok_or(refusal::ROLE_NOT_FOUND)?;
                self.users.values_mut().for_each(|user| _ = user.roles.remove(name));
            }
            Change::Grant { role, permission } => {
                let permissions = &mut self.role(role)?.permissions;
                let Permission { key, end, .. } = permission;
                permissions.retain(|known| known.key != *key || known.end != *end);
                permissions.push(permission.clone());
                permissions.sort_by(|a, b| a.key.cmp(&b.key));
            }
            Change::Revoke { role, key, end } => {
                let permissions = &mut self.role(role)?.permissions;
                let before = permissions.len();
                permissions.retain(|known| known.key != *key || known.end != *end);
                refuse_if(permissions.len() == before, refusal::PERMISSION_NOT_GRANTED)?;
            }
        }
        Ok(is_enabled)
    }

    /// Returns the users and the role that a change would write.
    pub(crate) fn touched_by<'c>(&self, change: &'c Change) -> (Vec<String>, Option<&'c str>) {
        match change {
            Change::Enable | Change::Disable => (Vec::new(), None),
            Change::AddUser { name: user, .. }
            | Change::DeleteUser(user)
            | Change::SetPassword { name: user, .. }
            | Change::GrantRole { user, .. }
            | Change::RevokeRole { user, .. } => (vec![user.clone()], None),
            Change::AddRole(role) | Change::Grant { role, .. } | Change::Revoke { role, .. } => {
                (Vec::new(), Some(role))
            }
            Change::DeleteRole(role) => {
                let users = self.users.iter().filter(|(_, user)| user.roles.contains(role));
                (users.map(|(name, _)| name.clone()).collect(), Some(role))
            }
        }
    }

    fn user(&mut self, name: &str) -> Result<&mut User, Refusal> {
        self.users.get_mut(name).ok_or(refusal::USER_NOT_FOUND)
    }

    fn role(&mut self, name: &str) -> Result<&mut Role, Refusal> {
        self.roles.get_mut(name).ok_or(refusal::ROLE_NOT_FOUND)
    }
}

fn refuse_if(is_wrong: bool, refusal: Refusal) -> Result<(), Refusal> {
    if is_wrong { Err(refusal) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permissions_cover_a_range_together() {
        let permission = |kind: Type, key: &str, end: &str| Permission {
            kind: kind.into(),
            key: key.into(),
            end: end.into(),
        };
        let one = vec![
            permission(Type::Read, "a", "c"),
            permission(Type::Readwrite, "c", "f"),
            permission(Type::Write, "x", "\0"),
        ];
        let two = vec![permission(Type::Read, "b", "d"), permission(Type::Read, "k", "")];
        let roles = [("one", one), ("two", two)];
        let roles = roles.map(|(name, permissions)| (name.to_string(), Role { permissions }));
        let user = |roles: &[&str]| User {
            password: None,
            roles: roles.iter().map(ToString::to_string).collect(),
        };
        let users =
            [("ada", user(&["one", "two"])), ("bob", user(&["gone"])), ("eve", user(&[ROOT]))];
        let accounts = Accounts {
            users: users.map(|(name, user)| (name.to_string(), user)).into(),
            roles: roles.into(),
            ..Accounts::default()
        };
        let check = |user: &str, right, key: &str, end: &str, expected| {
            let keys = Span::new(key.as_bytes(), end.as_bytes());
            assert_eq!(accounts.permits(user, right, &keys), expected, "{user} {right:?} {keys:?}");
        };
        check("ada", Right::Read, "a", "f", true);
        check("ada", Right::Read, "a", "f\0", false);
        check("ada", Right::Read, "k", "", true);
        check("ada", Right::Read, "k", "k\0\0", false);
        check("ada", Right::Read, "g", "", false);
        check("ada", Right::Write, "c", "f", true);
        check("ada", Right::Write, "b", "d", false);
        check("ada", Right::Write, "y", "\0", true);
        check("ada", Right::Write, "w", "\0", false);
        check("ada", Right::Read, "z", "a", false);
        check("bob", Right::Read, "a", "", false);
        check("zoe", Right::Read, "a", "", false);
        check("eve", Right::Write, "\0", "\0", true);
    }

    #[test]
    fn a_range_is_permitted_if_each_of_its_keys_is() {
        let mut random = env::SeededRandom::new(1);
        // An end of zero is open.
        let mut draw = || (1 + random.below(12) as u8, random.below(14) as u8);
        let keys = |(start, end): (u8, u8)| start..if end == 0 { 15 } else { end };
        for _ in 0..200 {
            let (mut accounts, mut given) = (Accounts::default(), BTreeSet::new());
            accounts.roles.insert("r".into(), Role::default());
            accounts
                .users
                .insert("ada".into(), User { password: None, roles: ["r".into()].into() });
            for _ in 0..6 {
                let (start, end) = draw();
                given.extend(keys((start, end)));
                let (kind, key, end) = (Type::Read.into(), vec![start], vec![end]);
                let permission = Permission { kind, key, end };
                accounts.apply(&Change::Grant { role: "r".into(), permission }, true).unwrap();
                for asked in (0..20).map(|_| draw()).filter(|it| !keys(*it).is_empty()) {
                    let span = Span::new(&[asked.0], &[asked.1]);
                    let expected = keys(asked).all(|key| given.contains(&key));
                    assert_eq!(accounts.permits("ada", Right::Read, &span), expected, "{asked:?}");
                }
            }
        }
    }
}

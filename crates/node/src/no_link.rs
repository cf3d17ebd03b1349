//! Why there is no connection to another node.

use std::fmt;

/// In the refusal by a node of another database, and in that by a single server of one.
pub(crate) const OF_OTHER_CLUSTER: &str = "belongs to the cluster of database";
pub(crate) const OF_OTHER_SERVER: &str = "a single server of another database runs there";

/// Why there is no connection to a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoLink {
    /// The reason, for people.
    pub(crate) what: String,
    pub(crate) found: Found,
}

/// What was found at the node's address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Found {
    /// A program that does not agree on TLS.
    Untrusted,
    /// A program that takes the connection and does not answer.
    Silent,
    /// A node that waits to join, as after damage.
    NotJoined,
    /// No connection is tried, because this node has accepted a plan that gives the other up.
    GivenUp,
    /// A server of another database.
    OtherDatabase,
    /// Nothing, because its name has no address.
    NoAddress,
    /// Nothing that may be this node.
    Nothing,
}

impl NoLink {
    pub(crate) fn untrusted(address: &str, error: Option<&dyn fmt::Display>) -> NoLink {
        let error = error.map(|error| format!(" ({error})")).unwrap_or_default();
        let what = format!(
            "{address}: a program answers there, but with other certificates, or only one end has \
             any{error}"
        );
        NoLink { what, found: Found::Untrusted }
    }

    pub(crate) fn silent(address: &str) -> NoLink {
        let what = format!("{address}: it takes the connection, and does not answer");
        NoLink { what, found: Found::Silent }
    }

    pub(crate) fn no_address(address: &str, why: impl fmt::Display) -> NoLink {
        NoLink { what: format!("{address}: {why}"), found: Found::NoAddress }
    }

    pub(crate) fn refused(what: String) -> NoLink {
        let is_other = [OF_OTHER_CLUSTER, OF_OTHER_SERVER].iter().any(|text| what.contains(text));
        NoLink { what, found: if is_other { Found::OtherDatabase } else { Found::Nothing } }
    }

    pub(crate) fn given_up() -> NoLink {
        NoLink { what: "a recovery has given it up".into(), found: Found::GivenUp }
    }

    /// Returns true if a recovery gives the node up, whether it runs or not.
    pub fn is_given_up(&self) -> bool {
        self.found == Found::GivenUp
    }

    /// Returns true if a program at its address waits to join, as after the loss of its directory.
    pub fn waits_to_join(&self) -> bool {
        self.found == Found::NotJoined
    }

    /// Returns true if a server of another database has its address.
    pub fn is_of_other_database(&self) -> bool {
        self.found == Found::OtherDatabase
    }

    /// Returns true if the two ends do not agree on TLS.
    pub fn is_untrusted(&self) -> bool {
        self.found == Found::Untrusted
    }
}

impl From<String> for NoLink {
    fn from(what: String) -> NoLink {
        NoLink { what, found: Found::Nothing }
    }
}

impl From<&str> for NoLink {
    fn from(what: &str) -> NoLink {
        what.to_string().into()
    }
}

impl fmt::Display for NoLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)
    }
}

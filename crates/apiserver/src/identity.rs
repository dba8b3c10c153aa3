//! The authenticated caller of a request, and the well-known users and groups (spec/api.md 7).

use std::collections::BTreeMap;

use piecework_json::{Value, json};

/// Members may do everything, whatever the rules say: administrators and the components of this program.
pub(crate) const ALL_POWERFUL: &str = "system:masters";

/// Group of node agents.
pub(crate) const NODES_GROUP: &str = "system:nodes";

const NODE_USER_PREFIX: &str = "system:node:";

/// User name of callers who show nothing.
pub(crate) const ANONYMOUS: &str = "system:anonymous";

/// Group of callers who show nothing.
pub(crate) const UNAUTHENTICATED: &str = "system:unauthenticated";

/// Group of everyone who is known.
pub(crate) const AUTHENTICATED: &str = "system:authenticated";

/// Who asks. In-process clients carry it as a request extension; over TLS it comes from the client certificate or a bearer token.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Identity {
    /// `system:admin`, `system:node:NAME`, ...
    pub user: String,
    /// `system:authenticated`, which everyone has who is known, is added where an identity comes in.
    pub groups: Vec<String>,
    /// Of the account behind it; "" where there is none.
    pub uid: String,
    /// What else the credential says.
    pub extra: BTreeMap<String, Vec<String>>,
}

impl Identity {
    /// A user in groups, as a client certificate names one.
    #[must_use]
    pub fn new(user: impl Into<String>, groups: &[&str]) -> Self {
        Identity { user: user.into(), groups: groups.iter().map(|group| (*group).to_owned()).collect(), ..Identity::default() }
    }

    pub(crate) fn anonymous() -> Self {
        Identity::new(ANONYMOUS, &[UNAUTHENTICATED])
    }

    /// The server itself, for what it writes of its own accord.
    pub(crate) fn server() -> Self {
        Identity::new("system:apiserver", &["system:masters"])
    }

    /// With the group that everyone has who is known.
    pub(crate) fn known(mut self) -> Self {
        if self.user != ANONYMOUS && !self.in_group(AUTHENTICATED) {
            self.groups.push(AUTHENTICATED.to_owned());
        }
        self
    }

    pub(crate) fn in_group(&self, group: &str) -> bool {
        self.groups.iter().any(|own| own == group)
    }

    /// `UserInfo` of reviews and audit events.
    pub(crate) fn user_info(&self) -> Value {
        let mut info = json!({"username": self.user, "groups": self.groups});
        if !self.uid.is_empty() {
            info["uid"] = json!(self.uid);
        }
        if !self.extra.is_empty() {
            info["extra"] = json!(self.extra);
        }
        info
    }
}

/// Whether an identity may do everything.
pub(crate) fn all_powerful(identity: &Identity) -> bool {
    identity.in_group(ALL_POWERFUL)
}

/// The node behind an identity, if it is a node agent's.
pub(crate) fn node_name(identity: &Identity) -> Option<&str> {
    identity.user.strip_prefix(NODE_USER_PREFIX).filter(|name| !name.is_empty() && identity.in_group(NODES_GROUP))
}

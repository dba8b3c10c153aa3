//! The authenticated caller of a request, and the well-known users and groups (spec/api.md 7).

use std::collections::BTreeMap;

use piecework_json::{Value, json};

/// The group that bypasses authorization, used by administrators and in-process components.
pub(crate) const MASTERS_GROUP: &str = "system:masters";

/// Group of node agents.
pub(crate) const NODES_GROUP: &str = "system:nodes";

const NODE_USER_PREFIX: &str = "system:node:";

/// User name of callers without credentials.
pub(crate) const ANONYMOUS: &str = "system:anonymous";

/// Group of callers without credentials.
pub(crate) const UNAUTHENTICATED: &str = "system:unauthenticated";

/// Group of all authenticated users.
pub(crate) const AUTHENTICATED: &str = "system:authenticated";

/// The caller of a request. In-process clients pass it as a request extension; over TLS it comes
/// from the client certificate or a bearer token.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Identity {
    /// The user name, such as `system:admin` or `system:node:NAME`.
    pub user: String,
    /// The user's groups. The server adds `system:authenticated` during authentication.
    pub groups: Vec<String>,
    /// The account's UID, or empty if there is none.
    pub uid: String,
    /// Additional attributes from the credential.
    pub extra: BTreeMap<String, Vec<String>>,
}

impl Identity {
    /// Creates an identity from a user name and groups.
    #[must_use]
    pub fn new(user: impl Into<String>, groups: &[&str]) -> Self {
        Identity {
            user: user.into(),
            groups: groups.iter().map(|group| (*group).to_owned()).collect(),
            ..Identity::default()
        }
    }

    pub(crate) fn anonymous() -> Self {
        Identity::new(ANONYMOUS, &[UNAUTHENTICATED])
    }

    /// Returns the identity that the server uses for its own writes.
    pub(crate) fn server() -> Self {
        Identity::new("system:apiserver", &["system:masters"])
    }

    /// Adds the `system:authenticated` group, unless the user is anonymous.
    pub(crate) fn into_authenticated(mut self) -> Self {
        if self.user != ANONYMOUS && !self.in_group(AUTHENTICATED) {
            self.groups.push(AUTHENTICATED.to_owned());
        }
        self
    }

    pub(crate) fn in_group(&self, group: &str) -> bool {
        self.groups.iter().any(|name| name == group)
    }

    /// Returns the `UserInfo` used in reviews and audit events.
    pub(crate) fn to_user_info(&self) -> Value {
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

/// Returns whether `identity` bypasses authorization.
pub(crate) fn is_superuser(identity: &Identity) -> bool {
    identity.in_group(MASTERS_GROUP)
}

/// Returns whether `identity` is an administrator or one of the built-in controllers.
pub(crate) fn is_control_plane(identity: &Identity) -> bool {
    is_superuser(identity)
        || identity.user == "system:kube-controller-manager"
        || identity.in_group("system:serviceaccounts:kube-system")
}

/// Returns the node name if `identity` is a node agent.
pub(crate) fn node_name(identity: &Identity) -> Option<&str> {
    identity
        .user
        .strip_prefix(NODE_USER_PREFIX)
        .filter(|name| !name.is_empty() && identity.in_group(NODES_GROUP))
}

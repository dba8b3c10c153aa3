//! Issues and verifies ServiceAccount tokens (spec/api.md 7).
//!
//! Every token has an expiry and is bound to an account and optionally to a Pod, Node or Secret.
//! Deleting any of those objects invalidates it.

pub(crate) mod claims;
pub(crate) mod issue;
pub(super) mod jwt;
mod verify;

pub(crate) use issue::issue_for_secret;
pub(crate) use verify::authenticate;

/// The token issuer and default audience. Matches upstream's in-cluster default.
pub(crate) const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";

/// The error message for an unrecognized token.
pub(crate) const INVALID: &str = "invalid bearer token";

/// Returns the user name of a ServiceAccount.
pub(crate) fn format_user_name(namespace: &str, name: &str) -> String {
    format!("{USER_PREFIX}{namespace}:{name}")
}

const USER_PREFIX: &str = "system:serviceaccount:";

/// Splits a ServiceAccount user name into namespace and name. Returns `None` for other users.
pub(crate) fn parse_user_name(user: &str) -> Option<(&str, &str)> {
    user.strip_prefix(USER_PREFIX)?.split_once(':').filter(|(namespace, name)| {
        !namespace.is_empty() && !name.is_empty() && !name.contains(':')
    })
}

/// Returns the groups of the ServiceAccounts in `namespace`.
pub(crate) fn build_groups(namespace: &str) -> Vec<String> {
    vec!["system:serviceaccounts".to_owned(), format!("system:serviceaccounts:{namespace}")]
}

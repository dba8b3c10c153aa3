//! ServiceAccount tokens (spec/api.md 7): signed, bound to an account and perhaps to a Pod, Node or Secret, and valid for a while.
//!
//! In: requests for tokens, tokens that callers show. Out: tokens, identities, the documents with which others verify them. Never: a token
//! without an end, a token accepted whose account or bound object is gone.

pub(crate) mod claims;
pub(crate) mod issue;
mod jwt;
mod verify;

pub(crate) use issue::of_secret;
pub(crate) use verify::authenticate;

/// Who issues the tokens, and the audience of a token that names none: upstream's default inside a cluster.
pub(crate) const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";

/// What is said of a token that is nobody's.
pub(crate) const INVALID: &str = "invalid bearer token";

/// User name of an account.
pub(crate) fn user_name(namespace: &str, name: &str) -> String {
    format!("{USER_PREFIX}{namespace}:{name}")
}

const USER_PREFIX: &str = "system:serviceaccount:";

/// Namespace and name of the account behind a user name, if it is one's.
pub(crate) fn account_of(user: &str) -> Option<(&str, &str)> {
    user.strip_prefix(USER_PREFIX)?
        .split_once(':')
        .filter(|(namespace, name)| !namespace.is_empty() && !name.is_empty() && !name.contains(':'))
}

/// Groups of every account of a namespace.
pub(crate) fn groups(namespace: &str) -> Vec<String> {
    vec!["system:serviceaccounts".to_owned(), format!("system:serviceaccounts:{namespace}")]
}

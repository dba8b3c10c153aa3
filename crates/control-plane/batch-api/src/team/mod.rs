//! The accounts of a team server, and the rules for their Pods (spec/team.md).

mod confinement;
pub mod policy;
mod queue;
mod requests;
#[cfg(test)]
mod tests;

use std::{fmt, str::FromStr};

pub use confinement::{check_confinement, check_pod, confine};
pub use piecework_api::reserved::ACCOUNT_ANNOTATION;
use piecework_json::Value;
pub use queue::{MAX_GRACE_SECONDS, check_queueing};
pub use requests::{default_requests, raise_requests};

/// The reason of a Pod's Event while its node cannot look the account up.
pub const WAITING_FOR_ACCOUNT_REASON: &str = "WaitingForAccount";
/// The API group of every authenticated member.
pub const MEMBERS_GROUP: &str = "piecework:members";

const CONTAINER_LISTS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];

/// A Unix account, written as `alice:1001`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccountId {
    pub name: String,
    pub uid: u32,
}

/// Text that is not an [`AccountId`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not an account; expected NAME:UID, such as alice:1001")]
pub struct ParseAccountError(String);

impl fmt::Display for AccountId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.name, self.uid)
    }
}

impl FromStr for AccountId {
    type Err = ParseAccountError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.split_once(':')
            .filter(|(name, _)| !name.is_empty())
            .and_then(|(name, uid)| Some(Self { name: name.into(), uid: uid.parse().ok()? }))
            .ok_or_else(|| ParseAccountError(text.into()))
    }
}

/// Returns the value of an object's [`ACCOUNT_ANNOTATION`].
pub fn read_annotation(object: &Value) -> Option<&str> {
    object["metadata"]["annotations"][ACCOUNT_ANNOTATION].as_str()
}

fn enumerate(list: &Value) -> impl Iterator<Item = (usize, &Value)> {
    list.as_array().into_iter().flatten().enumerate()
}

/// Returns all containers of a Pod's `spec`, each with its field path.
fn iter_containers(spec: &Value) -> impl Iterator<Item = (String, &Value)> {
    CONTAINER_LISTS.into_iter().flat_map(move |list| {
        enumerate(&spec[list]).map(move |(index, item)| (format!("{list}[{index}]"), item))
    })
}

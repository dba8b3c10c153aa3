//! The reasons why a claim is unusable on every node, in kube-scheduler's wording.

use std::fmt;

use piecework_api::messages::{MissingObject, ReferenceKind};

/// What is wrong with the named PersistentVolumeClaim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClaimProblem {
    Missing(String),
    /// The claim of an ephemeral volume does not exist yet.
    NotCreated(String),
    Deleting(String),
    Lost {
        claim: String,
        volume: String,
    },
    /// A claim has no volume, and does not wait for the choice of a node.
    Unbound,
}

impl ClaimProblem {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let part = |n| text.split('"').nth(n).unwrap_or_default().to_owned();
        let named = [Self::Missing, Self::NotCreated, Self::Deleting].map(|new| new(part(1)));
        let others = [Self::Lost { claim: part(1), volume: part(3) }, Self::Unbound];
        named.into_iter().chain(others).find(|problem| problem.to_string() == text)
    }
}

impl fmt::Display for ClaimProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const CLAIM: &str = "persistentvolumeclaim";
        match self {
            Self::Missing(name) => MissingObject(ReferenceKind::Claim, name).fmt(f),
            Self::NotCreated(name) => {
                write!(f, "waiting for ephemeral volume controller to create the {CLAIM} {name:?}")
            }
            Self::Deleting(name) => write!(f, "{CLAIM} {name:?} is being deleted"),
            Self::Lost { claim, volume } => {
                write!(f, "{CLAIM} {claim:?} bound to non-existent persistentvolume {volume:?}")
            }
            Self::Unbound => f.write_str("pod has unbound immediate PersistentVolumeClaims"),
        }
    }
}

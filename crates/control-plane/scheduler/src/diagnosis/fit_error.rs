//! The first sentence of a diagnosis, which says why no node fits.

use std::fmt;

use super::{
    claim_problem::ClaimProblem,
    rejection::{Rejection, RejectionCounts},
};

const NO_NODES: &str = "no nodes available to schedule pods";
const AVAILABLE: &str = " nodes are available: ";

/// Why a Pod fits on none of the cluster's `nodes`. It is displayed without a final period.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FitError {
    /// The cluster is empty.
    NoNodes,
    /// A filter rejected each node.
    Rejected { nodes: usize, reasons: RejectionCounts },
    /// A claim is unusable on every node.
    Claim { nodes: usize, problem: ClaimProblem },
    /// Another Pod's claim, an unsupported field, or the filters of another scheduler.
    Other { nodes: usize, cause: String },
    /// A message in an unknown format.
    Unrecognized(String),
}

impl FitError {
    /// Returns the message without the number of nodes.
    pub fn describe_cause(&self) -> String {
        match self {
            Self::NoNodes => NO_NODES.into(),
            Self::Rejected { reasons, .. } => reasons.to_string(),
            Self::Claim { problem, .. } => problem.to_string(),
            Self::Other { cause, .. } | Self::Unrecognized(cause) => cause.clone(),
        }
    }

    /// Returns whether the cause is a volume or a claim.
    pub fn concerns_volumes(&self) -> bool {
        match self {
            Self::NoNodes => false,
            Self::Claim { .. } => true,
            Self::Rejected { reasons, .. } => {
                [Rejection::ClaimInUse, Rejection::NoMatchingVolume, Rejection::VolumeAffinity]
                    .iter()
                    .any(|reason| reasons.contains(reason))
            }
            Self::Other { cause, .. } | Self::Unrecognized(cause) => {
                cause.to_lowercase().contains("volume")
            }
        }
    }

    pub(super) fn has_rejection(&self, reason: &Rejection) -> bool {
        match self {
            Self::NoNodes | Self::Claim { .. } => false,
            Self::Rejected { reasons, .. } => reasons.contains(reason),
            // Other schedulers mix known reasons with their own.
            Self::Other { cause, .. } | Self::Unrecognized(cause) => {
                let reason = reason.to_string();
                let mut entries = cause.split(", ").flat_map(|part| part.split(". "));
                entries.any(|entry| entry.ends_with(&reason))
            }
        }
    }

    pub(super) fn parse(text: &str) -> Self {
        if text == NO_NODES {
            return Self::NoNodes;
        }
        if let Some((ratio, cause)) = text.split_once(AVAILABLE)
            && let Some(Ok(nodes)) = ratio.strip_prefix("0/").map(str::parse)
        {
            return match (RejectionCounts::parse(cause), ClaimProblem::parse(cause)) {
                (Some(reasons), _) => Self::Rejected { nodes, reasons },
                (_, Some(problem)) => Self::Claim { nodes, problem },
                _ => Self::Other { nodes, cause: cause.into() },
            };
        }
        Self::Unrecognized(text.into())
    }
}

impl fmt::Display for FitError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Self::Rejected { nodes, .. }
        | Self::Claim { nodes, .. }
        | Self::Other { nodes, .. } = self
        {
            write!(f, "0/{nodes}{AVAILABLE}")?;
        }
        f.write_str(&self.describe_cause())
    }
}

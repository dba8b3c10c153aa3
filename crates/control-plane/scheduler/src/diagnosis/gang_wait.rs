//! The sentence of a diagnosis about the Pod's gang.

use std::fmt;

/// Why a gang is not placed. Each variant holds the quorum, in Pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GangWait {
    /// The Job has too few Pods.
    Pods(usize),
    /// The Pods do not fit together at the moment.
    Capacity(usize),
    /// The Pods would not fit even on empty nodes.
    NeverFits(usize),
}

impl GangWait {
    /// Returns a short form without advice, such as `until 3 pods fit together`.
    pub fn summarize(self) -> String {
        match self {
            Self::Pods(quorum) => format!("until the Job has {quorum} pods to schedule"),
            Self::Capacity(quorum) => format!("until {quorum} pods fit together"),
            Self::NeverFits(quorum) => {
                format!("{quorum} pods can never fit together on the current nodes")
            }
        }
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let quorum = text.split(' ').find_map(|word| word.parse().ok())?;
        let candidates = [Self::Pods(quorum), Self::Capacity(quorum), Self::NeverFits(quorum)];
        candidates.into_iter().find(|wait| wait.to_string() == text)
    }
}

impl fmt::Display for GangWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let summary = self.summarize();
        match self {
            Self::Pods(_) | Self::Capacity(_) => write!(f, "waiting {summary}"),
            Self::NeverFits(_) => {
                write!(f, "{summary}; lower minCount or the requests, or add nodes")
            }
        }
    }
}

//! Why a Pod is unschedulable, and how that is written in its `PodScheduled` condition.
//!
//! Messages contain no shares, times or names of other Pods, so they rarely need rewriting and
//! reveal nothing about other namespaces.

mod claim_problem;
mod fit_error;
mod gang_wait;
mod rejection;
#[cfg(test)]
mod tests;

use std::fmt;

pub use claim_problem::ClaimProblem;
pub use fit_error::FitError;
pub use gang_wait::GangWait;
pub use rejection::{Rejection, RejectionCounts};

const PREEMPTION: &str = "preemption: ";
const GANG: &str = "gang: ";
const RESERVATION: &str = "reservation: waiting for running pods to end on node ";

/// Why a Pod has no node. `Display` writes the condition's message, one sentence per field.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Diagnosis {
    /// `None` if no placement was tried, because the gang lacks Pods.
    pub fit_error: Option<FitError>,
    /// Why preemption does not help. For display only.
    pub preemption: Option<String>,
    /// What the Pod's gang waits for.
    pub gang: Option<GangWait>,
    /// The node that is reserved for the Pod.
    pub reserved_node: Option<String>,
}

impl Diagnosis {
    /// Parses the message of any scheduler. Unknown wording is kept in [`Self::fit_error`].
    pub fn parse(mut message: &str) -> Self {
        let reserved_node = take_sentence(&mut message, RESERVATION, |node| Some(node.to_owned()));
        let gang = take_sentence(&mut message, GANG, GangWait::parse);
        let preemption = take_sentence(&mut message, PREEMPTION, |text| Some(text.to_owned()));
        let fit_error =
            Some(trim_period(message)).filter(|text| !text.is_empty()).map(FitError::parse);
        Self { fit_error, preemption, gang, reserved_node }
    }

    /// Returns whether any node was rejected for `reason`.
    pub fn has_rejection(&self, reason: &Rejection) -> bool {
        self.fit_error.as_ref().is_some_and(|error| error.has_rejection(reason))
    }

    /// Returns whether any node has too little of `resource` free.
    pub fn lacks(&self, resource: &str) -> bool {
        self.has_rejection(&Rejection::Insufficient(resource.into()))
    }

    /// Returns whether the Pod would fit without another Pod's reservation.
    pub fn is_behind_reservation(&self) -> bool {
        self.has_rejection(&Rejection::Reserved)
    }

    /// Returns whether the Pod's gang would not fit even on empty nodes.
    pub fn never_fits(&self) -> bool {
        matches!(self.gang, Some(GangWait::NeverFits(_)))
    }

    /// Returns one sentence, without the remarks on preemption and reservations.
    pub fn summarize(&self) -> String {
        let gang = self.gang.map(|wait| format!("{GANG}{wait}"));
        Vec::from_iter(self.fit_error.iter().map(FitError::to_string).chain(gang)).join("; ")
    }
}

impl From<FitError> for Diagnosis {
    fn from(error: FitError) -> Self {
        Self { fit_error: Some(error), ..Self::default() }
    }
}

impl fmt::Display for Diagnosis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sentences = [
            self.fit_error.as_ref().map(|error| match error {
                // Upstream has no period here.
                FitError::NoNodes => error.to_string(),
                _ => format!("{error}."),
            }),
            self.preemption.as_ref().map(|reason| format!("{PREEMPTION}{reason}.")),
            self.gang.map(|wait| format!("{GANG}{wait}.")),
            self.reserved_node.as_ref().map(|node| format!("{RESERVATION}{node}.")),
        ];
        f.write_str(&Vec::from_iter(sentences.into_iter().flatten()).join(" "))
    }
}

/// Cuts `message` at `prefix` if `parse` accepts what follows.
fn take_sentence<T>(message: &mut &str, prefix: &str, parse: fn(&str) -> Option<T>) -> Option<T> {
    let (before, sentence) = message.split_once(prefix)?;
    let value = parse(trim_period(sentence))?;
    *message = before;
    Some(value)
}

fn trim_period(text: &str) -> &str {
    text.trim_end_matches(['.', ' '])
}

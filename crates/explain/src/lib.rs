//! Explains why a Job is waiting or has failed.
//!
//! [`explain`] is a pure function from a [`JobSnapshot`] to an [`Explanation`], which can be
//! printed or serialized.
//!
//! # Examples
//!
//! ```
//! use piecework_explain::{JobSnapshot, JobState, explain};
//!
//! let mut snapshot = JobSnapshot::default();
//! snapshot.job.metadata.name = Some("pi".into());
//! snapshot.job.spec.get_or_insert_default().suspend = Some(true);
//!
//! let explanation = explain(&snapshot);
//! assert_eq!(explanation.state, JobState::Suspended);
//! assert_eq!(explanation.commands, ["piecework resume pi"]);
//! ```

mod explanation;
mod failures;
mod outcome;
mod pod_failures;
mod retry;
mod scheduling;
mod snapshot;
#[cfg(test)]
mod tests;
pub mod text;
mod waiting;

pub use explanation::{Cause, Explanation, FailedItem, FailureSummary, JobState};
pub use failures::MAX_LOG_LINES;
pub use pod_failures::group_pod_failures;
pub use snapshot::JobSnapshot;

/// Explains the state of a Job.
pub fn explain(snapshot: &JobSnapshot) -> Explanation {
    let mut explanation = Explanation {
        name: snapshot.name().to_owned(),
        namespace: snapshot.job.metadata.namespace.clone().unwrap_or_default(),
        state: outcome::determine_state(snapshot),
        summary: outcome::summarize(snapshot),
        causes: Vec::new(),
        failures: Vec::new(),
        next_retry: None,
        notes: Vec::new(),
        commands: Vec::new(),
    };
    match explanation.state {
        JobState::Suspended | JobState::Waiting | JobState::Running => {
            waiting::explain(snapshot, &mut explanation)
        }
        _ => outcome::explain(snapshot, &mut explanation),
    }
    failures::explain(snapshot, &mut explanation);
    if !snapshot.unreadable.is_empty() {
        explanation.notes.push(format!("Could not read {}.", snapshot.unreadable.join(", ")));
    }
    explanation
}

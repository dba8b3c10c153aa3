//! Explains Pods whose items wait to store their output or files.

use k8s_openapi::api::core::v1::Pod;
use piecework_api::{
    pod::{has_terminated, phase},
    reserved::{FAILED_TRANSFER_REASON, WAITING_TO_STORE_REASON},
};

use crate::{Explanation, JobSnapshot, text::count};

/// The reasons of the Events that a node repeats while a Pod waits to store results.
pub const STORING_REASONS: [&str; 2] = [FAILED_TRANSFER_REASON, WAITING_TO_STORE_REASON];
/// The age at which such an Event has missed three repetitions, so that the wait has ended.
const MAX_AGE_SECONDS: i64 = 35;

pub fn explain(snapshot: &JobSnapshot, explanation: &mut Explanation) {
    let unfinished = snapshot.pods.iter().filter(|pod| !has_terminated(pod));
    let messages = Vec::from_iter(unfinished.filter_map(|pod| find_message(snapshot, pod)));
    if let Some(message) = messages.first() {
        let pods = count(messages.len() as u64, "Pod");
        let cause = format!("items of {pods} wait to store their results: {message}");
        explanation.add_cause(WAITING_TO_STORE_REASON, cause);
    }
}

fn find_message<'a>(snapshot: &'a JobSnapshot, pod: &Pod) -> Option<&'a str> {
    let mut events = snapshot.find_events(&pod.metadata.uid).into_iter();
    let event = events.find(|event| match event.reason.as_deref() {
        // A pending Pod is still fetching its upload.
        Some(FAILED_TRANSFER_REASON) => phase(pod) != "Pending",
        reason => reason == Some(WAITING_TO_STORE_REASON),
    })?;
    let age = snapshot.now.as_second() - event.last_timestamp.as_ref()?.0.as_second();
    event.message.as_deref().filter(|_| age < MAX_AGE_SECONDS)
}

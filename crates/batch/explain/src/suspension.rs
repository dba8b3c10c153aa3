//! Explains who resumes a suspended Job: its user, an administrator, Kueue or its operator.

use k8s_openapi::api::batch::v1::Job;
use piecework_api::custom_owner::CustomOwner;
use piecework_batch_api::extensions::intervention::find_holder;

use crate::{
    Explanation, JobSnapshot,
    kueue::{self, QUEUE_LABEL, WorkloadLookup},
};

/// Completes "waits for" if the Job is suspended until an operator or administrator resumes it.
pub fn describe_operator_hold(job: &Job) -> Option<String> {
    job.spec.as_ref().filter(|spec| spec.suspend == Some(true))?;
    if let Some(holder) = find_holder(&job.metadata) {
        return Some(format!("{holder} to resume it (held)"));
    }
    match job.metadata.labels.as_ref().and_then(|labels| labels.get(QUEUE_LABEL)) {
        Some(queue) => Some(kueue::describe_queue(queue)),
        None => Some(format!("{} to resume it", CustomOwner::from_metadata(&job.metadata)?)),
    }
}

pub fn explain(snapshot: &JobSnapshot, explanation: &mut Explanation) {
    let owner = CustomOwner::from_metadata(&snapshot.job.metadata);
    let units = snapshot.name_units();
    if let Some(holder) = find_holder(&snapshot.job.metadata) {
        let message = format!("held by {holder}; no {units} run until an administrator resumes it");
        return explanation.add_cause("Suspended", message);
    }
    let (reason, message) = match (&snapshot.kueue, &owner) {
        (Some(entry), _) => ("Kueue", format!("the Job waits for {}", entry.describe())),
        (None, Some(owner)) => ("Suspended", format!("no Pods run until {owner} resumes the Job")),
        (None, None) => ("Suspended", format!("no {units} run until the Job is resumed")),
    };
    explanation.add_cause(reason, message);
    let command = |verb: &str, target: &str| snapshot.format_command(&[verb, target]);
    match snapshot.kueue.as_ref().map(|entry| &entry.workload) {
        Some(WorkloadLookup::Found { name, status, .. }) => {
            let eviction = status.find_eviction();
            explanation.notes.extend(eviction.map(|cause| format!("Kueue evicted it: {cause}")));
            explanation.suggest(command("describe", &format!("workload.{}/{name}", kueue::GROUP)));
            explanation.suggest(command("get", "localqueues"));
        }
        Some(WorkloadLookup::Unreadable(_)) => explanation.notes.push(
            "Kueue's ClusterRole kueue-batch-user-role allows reading Workloads and LocalQueues."
                .into(),
        ),
        Some(WorkloadLookup::Missing) => {
            let name = snapshot.job.metadata.name.as_deref().unwrap_or_default();
            explanation.suggest(command("describe", &format!("job/{name}")))
        }
        Some(WorkloadLookup::NotInstalled) | None => explanation.suggest(match owner {
            Some(owner) => command("describe", &owner.qualified_name()),
            None => command("resume", &snapshot.name()),
        }),
    }
}

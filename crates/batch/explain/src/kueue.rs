//! Explains a Job that Kueue holds, from the conditions of its Workload.
//!
//! Kueue keeps a Job, or the custom resource that controls it, suspended until it is admitted.

use serde::Deserialize;

/// Kueue's API group.
pub const GROUP: &str = "kueue.x-k8s.io";
/// The label that names the LocalQueue of a Job or its owner.
pub const QUEUE_LABEL: &str = "kueue.x-k8s.io/queue-name";
/// The label of a Workload that has the UID of the queued object.
pub const JOB_UID_LABEL: &str = "kueue.x-k8s.io/job-uid";

/// A Job's queue and Workload in Kueue.
#[derive(Debug, Clone)]
pub struct QueueEntry {
    /// The name of the LocalQueue.
    pub queue: String,
    pub workload: WorkloadLookup,
}

/// The result of looking for a Job's Workload.
#[derive(Debug, Clone)]
pub enum WorkloadLookup {
    /// The server does not have Kueue's API group.
    NotInstalled,
    /// With the reason, such as `Forbidden`.
    Unreadable(String),
    Missing,
    Found {
        name: String,
        is_active: bool,
        status: WorkloadStatus,
    },
}

/// The part of a Workload's status that `v1beta1` and `v1beta2` share.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct WorkloadStatus {
    conditions: Vec<WorkloadCondition>,
    admission_checks: Vec<AdmissionCheck>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct WorkloadCondition {
    r#type: String,
    status: String,
    message: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct AdmissionCheck {
    name: String,
    state: String,
    message: String,
}

impl QueueEntry {
    /// Returns whether Kueue is known to undo a change to the Job's `spec.suspend`.
    pub fn is_managed(&self) -> bool {
        matches!(self.workload, WorkloadLookup::Found { .. })
    }

    /// Completes "waits for".
    pub fn describe(&self) -> String {
        let reason = match &self.workload {
            WorkloadLookup::NotInstalled => "Kueue is not installed on this server".into(),
            WorkloadLookup::Unreadable(reason) => {
                format!("the reason is in its Workload, which could not be read ({reason})")
            }
            WorkloadLookup::Missing => {
                "it has no Workload; check that Kueue is running and manages this namespace".into()
            }
            WorkloadLookup::Found { is_active: false, .. } => {
                "its Workload is deactivated; set its spec.active to true to queue it again".into()
            }
            WorkloadLookup::Found { status, .. } => status.describe(),
        };
        format!("{}: {reason}", describe_queue(&self.queue))
    }
}

/// Completes "waits for" if only the queue's name is known.
pub(crate) fn describe_queue(name: &str) -> String {
    format!("admission by Kueue (queue {name:?})")
}

impl WorkloadStatus {
    /// Returns why Kueue has stopped the Job after admitting it.
    pub(crate) fn find_eviction(&self) -> Option<&str> {
        self.find_message("Evicted", "True")
    }

    fn find_message(&self, type_: &str, status: &str) -> Option<&str> {
        let mut conditions = self.conditions.iter();
        conditions.find(|each| each.r#type == type_ && each.status == status).map(|c| &*c.message)
    }

    fn describe(&self) -> String {
        if let Some(message) = self.find_message("Finished", "True") {
            return format!("its Workload has finished: {message}");
        }
        if self.find_message("QuotaReserved", "True").is_none() {
            let message = self.find_message("QuotaReserved", "False");
            return message.unwrap_or("its turn has not come").into();
        }
        if self.find_eviction().is_some() {
            return "it is being evicted".into();
        }
        match self.admission_checks.iter().find(|check| check.state != "Ready") {
            Some(AdmissionCheck { name, state, message }) => {
                let separator = if message.is_empty() { "" } else { ": " };
                format!("admission check {name} is {state}{separator}{message}")
            }
            None => (self.find_message("Admitted", "False"))
                .unwrap_or("it has its quota, but has not been resumed yet")
                .into(),
        }
    }
}

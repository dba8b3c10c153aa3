//! The fields of a Pod that its reports need.
//!
//! They are saved beside the Pod's logs, because the Pod may be force-deleted while the agent is
//! down.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use piecework_api::{owner::GroupKind, strategy::CONTROLLER_UID_LABELS};
use piecework_batch_api::{
    attempts::{find_main_container, needs_record},
    history::{Attempt, ContainerRole, PARENT_JOB_UID_LABEL, SERVICE_LABEL},
    items::{COMPLETION_INDEX_ANNOTATION, INDEX_ANNOTATION, INPUT_ANNOTATION, batch::is_batch},
};
use piecework_fs::{Durability, write_atomic};
use serde::{Deserialize, Serialize};

use super::Report;
use crate::{
    batch::journal::{
        self,
        tracker::{BatchTracker, JournalKind},
    },
    host::paths::Paths,
    pod::{
        resources::compute_effective_limit,
        spec::{self, Role},
    },
};

/// The file in the Pod's log directory. Container names have no dots, so it cannot collide.
pub const FILE_NAME: &str = "job.json";

/// A Pod that is, or was, controlled by a Job or named it in its labels.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct JobPod {
    pub job_uid: String,
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub node: String,
    pub created_at: Timestamp,
    pub index: Option<u32>,
    pub input: Option<String>,
    /// The container that runs the Pod's batch, if it has one.
    pub batch_container: Option<String>,
    /// The container whose items are done only once they are recorded, if the Pod has one.
    #[serde(default)]
    pub command_container: Option<String>,
    /// By name. Ephemeral containers are not part of the Job's work, and are omitted.
    pub containers: BTreeMap<String, JobContainer>,
    #[serde(skip)]
    pub log_directory: PathBuf,
}

/// A container of a [`JobPod`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct JobContainer {
    pub role: ContainerRole,
    pub memory_limit_bytes: Option<u64>,
}

/// Returns the UID of the Job that controls the Pod, or that its labels name.
pub fn find_job_uid(pod: &Pod) -> Option<&str> {
    let parent = || pod.metadata.labels.as_ref()?.get(PARENT_JOB_UID_LABEL).map(String::as_str);
    find_controller_uid(pod).or_else(parent)
}

/// Returns the UID of the Job whose template the Pod was made from.
pub fn find_controller_uid(pod: &Pod) -> Option<&str> {
    let owners = pod.metadata.owner_references.as_deref().unwrap_or_default();
    // The Job may adopt an orphaned batch again, and could not count its items without progress.
    if owners.is_empty() && is_batch(pod) {
        let labels = pod.metadata.labels.as_ref()?;
        return CONTROLLER_UID_LABELS.iter().find_map(|key| labels.get(*key)).map(String::as_str);
    }
    let owner = owners.iter().find(|owner| owner.controller == Some(true))?;
    GroupKind::JOB.matches(owner).then_some(&owner.uid)
}

/// Returns the container whose items are done only once they are recorded. What a terminal shows is
/// no result.
pub fn find_command_container(pod: &Pod) -> Option<&str> {
    let main = find_main_container(pod)?;
    let applies = needs_record(pod) && main.tty != Some(true) && find_controller_uid(pod).is_some();
    applies.then_some(&main.name)
}

impl JobPod {
    /// Returns `None` unless the Pod belongs to a Job.
    pub fn from_pod(pod: &Pod, paths: &Paths) -> Option<Self> {
        let metadata = &pod.metadata;
        let pod_spec = pod.spec.as_ref()?;
        // A child runs no item, even if it has copied the annotations of its owner.
        let is_child = find_controller_uid(pod).is_none();
        let annotation = |key: &str| metadata.annotations.as_ref()?.get(key).filter(|_| !is_child);
        let is_service =
            metadata.labels.as_ref().is_some_and(|all| all.contains_key(SERVICE_LABEL));
        let containers = spec::containers_with_roles(pod_spec).map(|(role, container)| {
            let role = match role {
                _ if is_child && is_service => ContainerRole::Service,
                _ if is_child => ContainerRole::Child,
                Role::Init => ContainerRole::Init,
                Role::Sidecar => ContainerRole::Sidecar,
                Role::App | Role::Ephemeral => ContainerRole::Main,
            };
            let memory_limit_bytes = compute_effective_limit(pod_spec, container, "memory")
                .and_then(|limit| limit.value().try_into().ok());
            (container.name.clone(), JobContainer { role, memory_limit_bytes })
        });
        Some(JobPod {
            job_uid: find_job_uid(pod)?.to_owned(),
            namespace: metadata.namespace.clone()?,
            name: metadata.name.clone()?,
            uid: metadata.uid.clone()?,
            node: pod_spec.node_name.clone()?,
            created_at: metadata.creation_timestamp.as_ref()?.0,
            index: annotation(INDEX_ANNOTATION)
                .or_else(|| annotation(COMPLETION_INDEX_ANNOTATION))
                .and_then(|index| index.parse().ok()),
            input: annotation(INPUT_ANNOTATION).cloned(),
            batch_container: journal::find_container(pod).filter(|_| !is_child).map(str::to_owned),
            command_container: find_command_container(pod).map(str::to_owned),
            containers: containers.collect(),
            log_directory: paths.pod_logs(pod),
        })
    }

    /// Returns the container that writes a journal, if the Pod has one.
    pub fn find_runner(&self) -> Option<&String> {
        self.batch_container.as_ref().or(self.command_container.as_ref())
    }

    /// Returns whether `attempt` is the one that writes the journal.
    pub fn is_runner(&self, attempt: &Attempt) -> bool {
        attempt.restart == 0 && self.find_runner() == Some(&attempt.container)
    }

    /// Creates a tracker of the journal.
    pub fn track(&self, paths: &Paths) -> BatchTracker {
        let kind = match self.batch_container {
            Some(_) => JournalKind::Batch,
            None => JournalKind::SingleCommand,
        };
        BatchTracker::new(paths.batch(&self.uid), kind)
    }

    /// Addresses an attempt to the Pod's Job.
    pub fn build_report(&self, attempt: Attempt) -> Report {
        Report { namespace: self.namespace.clone(), job_uid: self.job_uid.clone(), attempt }
    }

    /// Reads the copy in a Pod's log directory, if it has a valid one. Blocking.
    pub fn load(log_directory: &Path) -> Option<Self> {
        let saved = serde_json::from_slice(&fs::read(log_directory.join(FILE_NAME)).ok()?).ok()?;
        Some(JobPod { log_directory: log_directory.to_owned(), ..saved })
    }

    /// Writes a copy to the Pod's log directory. Blocking.
    pub fn save(&self) -> io::Result<()> {
        fs::create_dir_all(&self.log_directory)?;
        let path = self.log_directory.join(FILE_NAME);
        write_atomic(&path, &serde_json::to_vec(self)?, 0o600, Durability::Unsynced)
    }
}

//! What a client and its Pods agree on to move files through a bucket, on a cluster without
//! piecework's node agent.
//!
//! An init container installs piecework in [`DIRECTORY`]. That copy starts the main container's
//! program as a [`Transfer`] says, and ends with a [`TransferReport`].

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PodSpec;
use serde::{Deserialize, Serialize};

use crate::history::Attempt;

/// The name of the init container, and of the volume that it fills.
pub const INSTALLER: &str = "piecework-transfer";
/// The init container's only argument.
pub const INSTALL_COMMAND: &str = "install-item-transfer";
/// The first argument in the main container. The item's command follows it.
pub const RUN_COMMAND: &str = "item-transfer";
/// Where the volume is mounted, which is where a node agent mounts the runner.
pub const DIRECTORY: &str = "/dev/piecework";
/// A link to the dynamic loader, whose real name depends on the node's architecture.
pub const LOADER: &str = "/dev/piecework/loader";
/// The arguments with which [`LOADER`] starts the installed copy.
pub const LOADER_ARGUMENTS: [&str; 3] =
    ["--library-path", "/dev/piecework/bin", "/dev/piecework/bin/piecework"];
/// Holds the [`Transfer`] as JSON. Its value comes from a Secret.
pub const TRANSFER_VARIABLE: &str = "PIECEWORK_ITEM_TRANSFER";
/// The `AWS_*` variables that are credentials.
pub const KEY_VARIABLES: [&str; 3] =
    ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];

/// The kubelet keeps the last 4,096 bytes, or fewer in a Pod with more than three containers.
const MAX_MESSAGE_BYTES: usize = 1024;

/// The files that each Pod of a Job fetches and stores.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Transfer {
    /// `s3://BUCKET/PREFIX`.
    pub bucket: String,
    /// The bucket's `AWS_*` variables.
    pub variables: BTreeMap<String, String>,
    /// The digest of the uploaded snapshot.
    pub upload: Option<String>,
    pub patterns: Vec<String>,
    pub grace_period_seconds: u64,
}

impl Transfer {
    /// Returns whether it has credentials. Otherwise, the Pod uses its own identity.
    pub fn has_keys(&self) -> bool {
        KEY_VARIABLES.iter().any(|name| self.variables.contains_key(*name))
    }
}

/// The main container's termination message: a line of JSON, followed by `message`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct TransferReport {
    /// The digest of the collected files, once all of them are stored.
    pub files: Option<String>,
    /// Set if the exit code does not explain the outcome.
    pub reason: Option<String>,
    #[serde(skip)]
    pub message: String,
}

impl TransferReport {
    /// Returns the termination message.
    pub fn encode(&self) -> String {
        let message = &self.message[..self.message.floor_char_boundary(MAX_MESSAGE_BYTES)];
        format!("{}\n{message}", serde_json::json!(self))
    }
}

/// Returns whether the first container of such a Pod moves its own files.
pub fn has_transfer(pod: &PodSpec) -> bool {
    pod.init_containers.iter().flatten().any(|container| container.name == INSTALLER)
}

/// Moves a report from the attempt's message to its fields. A killed container has none.
pub(crate) fn apply_report(attempt: &mut Attempt) {
    let Some((line, message)) = attempt.message.split_once('\n') else { return };
    let Ok(report) = serde_json::from_str::<TransferReport>(line) else { return };
    attempt.message = message.to_owned();
    attempt.files = report.files;
    if let Some(reason) = report.reason.filter(|_| attempt.reason != "OOMKilled") {
        attempt.reason = reason;
    }
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;
    use crate::attempts::derive_attempts;

    #[test]
    fn only_a_pod_with_a_transfer_reports_files() {
        let files = Some("sha256:1".to_owned());
        let message = TransferReport { files, reason: None, message: "€".repeat(4000) }.encode();
        assert!(message.len() < 2048);
        for (name, files, start) in [(INSTALLER, Some("sha256:1"), '€'), ("other", None, '{')] {
            let state = json!({"terminated": {"exitCode": 0, "message": message.as_str()}});
            let pod = json!({
                "spec": {"initContainers": [{"name": name}], "containers": [{"name": "main"}]},
                "status": {"containerStatuses": [{"name": "main", "state": state}]},
            });
            let attempts = derive_attempts(&piecework_json::from_value(&pod).unwrap());
            assert_eq!(attempts[1].attempt.files.as_deref(), files);
            assert!(attempts[1].attempt.message.starts_with(start));
        }
    }
}

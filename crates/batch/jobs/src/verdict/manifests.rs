//! Records where the Job of a manifest came from, so that a rerun notices edits.

use std::collections::BTreeMap;

use k8s_openapi::api::batch::v1::Job;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    changes::compute_digest,
    context::{Context, identify_directory},
};
use crate::command::spec::CommandSpec;

/// Names the digest of the Job's own document without its limits, in [`Context::digests`] and in messages.
const DEFINITION: &str = "the manifest";

/// The fields of a Job's spec that do not decide what an item computes.
const LIMITS: [&str; 6] = [
    "parallelism",
    "backoffLimit",
    "backoffLimitPerIndex",
    "maxFailedIndexes",
    "activeDeadlineSeconds",
    "ttlSecondsAfterFinished",
];

/// The files that have defined a Job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ManifestSource {
    /// Empty unless the run was local, and they can be read again.
    pub paths: Vec<String>,
    /// Whether the Job was submitted as it is written there, so that an edited one can be too.
    pub is_verbatim: bool,
    /// A digest of the whole definition, which [`Self::record`] sets.
    pub digest: u32,
}

impl ManifestSource {
    /// Returns `None` for a command, and for a Job that another client has created.
    pub fn from_job(job: &Job) -> Option<Self> {
        Context::from_job(job)?.source
    }

    /// Records that `job` was made from `definition`, which is a Job or CronJob of these files.
    pub fn record(mut self, job: &mut Job, definition: &Value) {
        self.digest = compute_digest(&definition.to_string());
        let mut context =
            Context { source: Some(self), ..Context::from_job(job).unwrap_or_default() };
        let work = remove_limits(definition.clone());
        context.digests.insert(DEFINITION.into(), compute_digest(&work.to_string()));
        context.write(job);
    }

    /// Returns whether `job` was made from exactly this `definition`.
    pub fn is_unedited(job: &Job, definition: &Value) -> bool {
        Self::from_job(job).is_some_and(|it| it.digest == compute_digest(&definition.to_string()))
    }
}

fn remove_limits(mut job: Value) -> Value {
    for path in ["/spec", "/spec/template/spec"] {
        if let Some(Value::Object(fields)) = job.pointer_mut(path) {
            fields.retain(|name, _| !LIMITS.contains(&name.as_str()));
        }
    }
    if let Some(Value::Array(containers)) = job.pointer_mut("/spec/template/spec/containers") {
        for fields in containers.iter_mut().filter_map(Value::as_object_mut) {
            fields.retain(|name, _| name != "resources");
        }
    }
    job
}

/// Returns `configmap/NAME` or `secret/NAME`, if `object` is either.
pub(crate) fn name_settings(object: &Value) -> Option<String> {
    let kind = object["kind"].as_str().filter(|kind| matches!(*kind, "ConfigMap" | "Secret"))?;
    Some(format!("{}/{}", kind.to_lowercase(), object["metadata"]["name"].as_str()?))
}

/// Makes the manifest of a local run record the ConfigMaps and Secrets among `objects`, which a
/// rerun reads again. A server is asked for its own instead, because others can read its Jobs.
pub fn record_settings(job: &mut Job, objects: &[Value]) {
    let mut states = BTreeMap::<String, String>::new();
    for object in objects {
        let Some(name) = name_settings(object) else { continue };
        let mut contents = format!("{} {}", object["data"], object["binaryData"]);
        if object["kind"] == "Secret" {
            // A copy of the Job, as in a report, must not allow guessing the values.
            let home = std::env::home_dir().unwrap_or_default();
            contents += &format!("{} {}", object["stringData"], identify_directory(home.to_str()));
        }
        // Several namespaces can have one of this name.
        *states.entry(name).or_default() += &contents;
    }
    if CommandSpec::from_job(job).is_err() && !states.is_empty() {
        let mut context = Context::from_job(job).unwrap_or_default();
        context
            .digests
            .extend(states.into_iter().map(|(name, text)| (name, compute_digest(&text))));
        context.write(job);
    }
}

//! Chooses the finished commands that a personal server leaves to its history (spec/extensions.md).
//!
//! Failures stay, and the controller keeps doubtful results, so that `wait jobs --all` still finds
//! them.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::{extensions::JobExtensions, sweep::COMMAND_LINE_ANNOTATION};

use crate::{
    job::conditions::COMPLETE,
    ttl::{find_end, select_ttl},
};

/// How many complete commands a namespace keeps.
pub const KEPT_COMMANDS: usize = 20;
/// The TTL of the earlier ones.
pub const RETIREMENT_TTL: SignedDuration = SignedDuration::from_secs(5);

/// When a command finished, and its name.
type Position = (Timestamp, String);

/// The commands that have completed last, by namespace.
#[derive(Debug, Default)]
pub struct RecentCommands(BTreeMap<String, BTreeSet<Position>>);

impl RecentCommands {
    /// Notes a Job. Returns the name of one in its namespace that has now become too old.
    pub fn insert(&mut self, job: &Job) -> Option<String> {
        let (namespace, position) = locate(job)?;
        let recent = self.0.entry(namespace).or_default();
        recent.insert(position);
        if recent.len() > KEPT_COMMANDS { recent.pop_first().map(|(_, name)| name) } else { None }
    }

    /// Forgets a version of a Job that was inserted.
    pub fn remove(&mut self, job: &Job) {
        if let Some((namespace, position)) = locate(job)
            && let Some(recent) = self.0.get_mut(&namespace)
            && recent.remove(&position)
            && recent.is_empty()
        {
            self.0.remove(&namespace);
        }
    }

    /// Returns [`RETIREMENT_TTL`] if `job` is a command that finished before all the recent ones.
    pub fn find_ttl(&self, job: &Job) -> Option<SignedDuration> {
        let (namespace, position) = locate(job)?;
        (position < *self.0.get(&namespace)?.first()?).then_some(RETIREMENT_TTL)
    }
}

/// Returns `None` unless `job` is a complete command whose end nothing else decides or waits for.
fn locate(job: &Job) -> Option<(String, Position)> {
    let end = find_end(job).filter(|end| end.type_ == COMPLETE)?;
    let metadata = &job.metadata;
    let annotations = metadata.annotations.as_ref()?;
    // A submission removes the first annotation from a manifest, but kubectl does not.
    let is_retirable = annotations.contains_key(COMMAND_LINE_ANNOTATION)
        && !annotations.contains_key("kubectl.kubernetes.io/last-applied-configuration")
        && metadata.owner_references.as_ref().is_none_or(Vec::is_empty)
        && metadata.finalizers.as_ref().is_none_or(Vec::is_empty)
        && select_ttl(job, true).is_none()
        // A rerun of a dependency can make it stale at any later time.
        && JobExtensions::from_job(job).dependencies.is_empty();
    let position = (end.last_transition_time.as_ref()?.0, metadata.name.clone()?);
    is_retirable.then_some((metadata.namespace.clone()?, position))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn build_object(name: &str, outcome: &str, second: i64) -> Value {
        let time = Timestamp::from_second(second).unwrap().to_string();
        let condition = json!({"type": outcome, "status": "True", "lastTransitionTime": time});
        let annotations = json!({COMMAND_LINE_ANNOTATION: "true"});
        json!({
            "metadata": {"name": name, "namespace": "default", "annotations": annotations},
            "spec": {"template": {}},
            "status": {"conditions": [condition]},
        })
    }

    fn build_job(name: &str, outcome: &str, second: i64) -> Job {
        piecework_codec::from_value(build_object(name, outcome, second)).unwrap()
    }

    /// Returns as many successes as are kept, of which `kept-0` is the oldest.
    fn fill() -> RecentCommands {
        let mut recent = RecentCommands::default();
        for number in 0..KEPT_COMMANDS {
            let job = build_job(&format!("kept-{number}"), "Complete", 100 + number as i64);
            assert_eq!(recent.insert(&job), None);
        }
        recent
    }

    #[test]
    fn the_command_that_finished_first_retires() {
        let mut recent = fill();
        let oldest = build_job("kept-0", "Complete", 100);
        assert_eq!(recent.find_ttl(&oldest), None);
        let new = build_job("a", "Complete", 999);
        assert_eq!(recent.insert(&new).as_deref(), Some("kept-0"));
        assert_eq!(recent.find_ttl(&oldest), Some(RETIREMENT_TTL));
        assert_eq!(recent.find_ttl(&new), None);
        // After a restart, Jobs arrive in the order of their names.
        assert_eq!(recent.insert(&build_job("z", "Complete", 1)).as_deref(), Some("z"));
    }

    #[test]
    fn a_deleted_command_leaves_room() {
        let mut recent = fill();
        recent.remove(&build_job("kept-1", "Complete", 101));
        assert_eq!(recent.insert(&build_job("new", "Complete", 999)), None);
    }

    #[test]
    fn successes_displace_neither_failures_nor_other_namespaces() {
        let mut elsewhere = build_job("old", "Complete", 1);
        elsewhere.metadata.namespace = Some("other".into());
        for job in [build_job("old", "Failed", 1), elsewhere] {
            let mut recent = fill();
            assert_eq!(recent.insert(&job), None);
            assert_eq!(recent.find_ttl(&job), None);
        }
    }

    #[test]
    fn failures_never_retire() {
        let mut recent = RecentCommands::default();
        for second in 0..=KEPT_COMMANDS as i64 {
            assert_eq!(recent.insert(&build_job("failed", "Failed", second)), None);
        }
    }

    #[test]
    fn other_jobs_never_retire() {
        let annotate = |name: &str| json!({COMMAND_LINE_ANNOTATION: "true", name: "1h"});
        let owner = json!({"apiVersion": "batch/v1", "kind": "CronJob", "name": "a", "uid": "1"});
        for (section, field, value) in [
            ("metadata", "annotations", json!({"piecework.dev/command": "true"})),
            (
                "metadata",
                "annotations",
                annotate("kubectl.kubernetes.io/last-applied-configuration"),
            ),
            ("metadata", "annotations", annotate("piecework.dev/ttl-after-success")),
            ("metadata", "annotations", annotate("piecework.dev/after-success")),
            ("metadata", "ownerReferences", json!([owner])),
            ("metadata", "finalizers", json!(["example.com/hold"])),
            ("spec", "ttlSecondsAfterFinished", json!(3600)),
            ("status", "conditions", json!([])),
        ] {
            let mut object = build_object("old", "Complete", 1);
            object[section][field] = value;
            let job = piecework_codec::from_value(object.clone()).unwrap();
            let mut recent = fill();
            assert_eq!((recent.insert(&job), recent.find_ttl(&job)), (None, None), "{object}");
        }
    }
}

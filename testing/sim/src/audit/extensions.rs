//! Extension invariants: a Job starts only after its dependencies, fails only with a cause, and
//! gives each Pod its own item.

use serde_json::Value;

use super::{
    Audit, Violation, fail_invariant,
    job::JobRecord,
    object::{as_str, completion_index, find_true_condition, parse_indexes},
};

const DEPENDENCIES_MET: &str = "piecework.dev/DependenciesMet";

impl Audit {
    pub(super) fn check_job_extensions(
        &self,
        before: &Value,
        after: &Value,
    ) -> Result<(), Violation> {
        let details = || format!("Job {}: {}", after["metadata"]["name"], after["status"]);
        let failure = find_true_condition(after, "FailureTarget");
        let has_started = find_true_condition(after, DEPENDENCIES_MET).is_some()
            || (after["status"]["startTime"].is_string() && failure.is_none());
        let is_met = |(name, expected): (&str, Option<bool>)| {
            self.find_records(name).any(|job| job.finished && expected != Some(!job.complete))
        };
        if has_started && !list_dependencies(after).all(is_met) {
            return fail_invariant("a Job starts after its dependencies", details());
        }
        let new_failure =
            failure.filter(|_| find_true_condition(before, "FailureTarget").is_none());
        let has_cause = match new_failure.map_or("", |failure| as_str(&failure["reason"])) {
            "Cancelled" => get_annotation(after, "cancel") == "true",
            "DependencyFailed" => list_dependencies(after).any(|(name, expected)| {
                self.find_records(name).any(|job| job.finished && expected == Some(!job.complete))
            }),
            // A Job that existed first and was removed only by its TTL is never missing.
            "DependencyMissing" => list_dependencies(after).any(|(name, _)| {
                let created = self.jobs[as_str(&after["metadata"]["uid"])].created;
                self.is_deletion_expected(name)
                    || self.find_records(name).all(|job| job.created > created)
            }),
            _ => true,
        };
        if has_cause { Ok(()) } else { fail_invariant("a Job's failure has a cause", details()) }
    }

    /// Checks a newly created Pod.
    pub(super) fn check_pod_extensions(&self, job_uid: &str, pod: &Value) -> Result<(), Violation> {
        let Some(job) = self.find_job(job_uid) else { return Ok(()) };
        if list_dependencies(job).next().is_some()
            && find_true_condition(job, DEPENDENCIES_MET).is_none()
        {
            return fail_invariant("a waiting Job has no Pods", as_str(&pod["metadata"]["name"]));
        }
        if get_annotation(job, "inputs").is_null() {
            return Ok(());
        }
        let position = completion_index(pod).unwrap_or(0) as usize;
        let indexes = parse_indexes(get_annotation(job, "indexes"));
        let index = indexes.into_iter().nth(position).map_or(position, |index| index as usize);
        let actual = ["index", "input"].map(|name| as_str(get_annotation(pod, name)));
        if actual != [index.to_string(), format!("line {index}")] {
            return fail_invariant("a Pod gets its own item", pod["metadata"].to_string());
        }
        Ok(())
    }

    /// Returns every Job that ever had the name.
    fn find_records(&self, name: &str) -> impl Iterator<Item = &JobRecord> {
        self.jobs.values().filter(move |job| job.name == name)
    }
}

/// Returns the name of each dependency and whether it must succeed, or `None` for either outcome.
fn list_dependencies(job: &Value) -> impl Iterator<Item = (&str, Option<bool>)> {
    [("after-success", Some(true)), ("after-failure", Some(false)), ("after-any", None)]
        .into_iter()
        .flat_map(move |(annotation, expected)| {
            let names = as_str(get_annotation(job, annotation)).split_terminator(',');
            names.map(move |name| (name, expected))
        })
}

fn get_annotation<'a>(object: &'a Value, name: &str) -> &'a Value {
    &object["metadata"]["annotations"][format!("piecework.dev/{name}")]
}

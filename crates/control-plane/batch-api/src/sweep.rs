//! A Job and its reruns as one piece of work, which its newest Job describes (ADR 0066).

use k8s_openapi::api::batch::v1::Job;
use piecework_api::InvalidValue;
use serde::{Deserialize, Serialize};

use super::{
    history::{JobOutcome, JobRecord},
    items::{ItemIndexes, RERUN_OF_ANNOTATION},
};

/// On a rerun: its [`Continuation`] as JSON.
pub const SWEEP_ANNOTATION: &str = "piecework.dev/sweep";
/// On a command: the directory in which its sweep was started.
pub const DIRECTORY_ANNOTATION: &str = "piecework.dev/directory";
/// On a Job whose local run has other objects, which the history does not keep: the paths from
/// which a rerun reads them again, as a JSON array. It is empty if no files reproduce them.
pub const MANIFESTS_ANNOTATION: &str = "piecework.dev/manifests";
/// On a command: its words as they were typed, for display. A long one is cut.
pub const COMMAND_LINE_ANNOTATION: &str = "piecework.dev/command-line";
/// On a command: the options from which it was built, as JSON.
pub const OPTIONS_ANNOTATION: &str = "piecework.dev/options";
/// On a command that has a name, and on some manifests: digests of what the results depend on, as
/// JSON (ADR 0073).
pub const DEPENDS_ON_ANNOTATION: &str = "piecework.dev/depends-on";
/// Repeats [`RERUN_OF_ANNOTATION`], by which Jobs cannot be selected.
pub const RERUN_OF_LABEL: &str = RERUN_OF_ANNOTATION;
/// Separates the sweep's name from the number in the name of a rerun.
pub const NAME_INFIX: &str = "-rerun-";

/// Returns the paths in the [`MANIFESTS_ANNOTATION`], or `None` if the Job does not have it.
pub fn find_manifests(job: &Job) -> Option<Vec<String>> {
    serde_json::from_str(find_annotation(job, MANIFESTS_ANNOTATION)?).ok()
}

/// Returns whether a command was started with `--resume`.
pub fn uses_resume(job: &Job) -> bool {
    let text = find_annotation(job, DEPENDS_ON_ANNOTATION).unwrap_or_default();
    serde_json::from_str::<serde_json::Value>(text).is_ok_and(|found| found["resume"] == true)
}

/// How a Job continues its sweep: its number, and the items that it leaves to earlier Jobs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Continuation {
    /// The name of the original Job.
    pub name: String,
    /// 0 for the original Job.
    pub number: u32,
    /// The number of the newest earlier Job whose results count. `None` for a full rerun.
    pub previous: Option<u32>,
    /// The number of the Job that introduced the list of items. Equal lists have equal indexes.
    pub list: u32,
    /// All items of the sweep, in the format of [`ItemIndexes`]. `None` means those of the Job.
    pub indexes: Option<String>,
    /// How many items outside this Job had succeeded when it was created.
    pub succeeded: u32,
    /// How many of them had failed.
    pub failed: u32,
    /// How many of them were stopped, had not started, or had no record.
    pub unfinished: u32,
}

impl Continuation {
    /// Parses the value of [`SWEEP_ANNOTATION`].
    ///
    /// # Errors
    ///
    /// Fails if it is malformed, or if `previous` is not an earlier Job.
    pub fn parse(text: &str) -> Result<Self, InvalidValue> {
        let is_valid = |parsed: &Self| {
            parsed.previous < Some(parsed.number)
                && piecework_api::names::validate_dns_subdomain(&parsed.name).is_empty()
                && parsed.indexes.as_deref().is_none_or(|text| ItemIndexes::parse(text).is_ok())
        };
        let parsed = serde_json::from_str(text).ok().filter(is_valid);
        parsed.ok_or_else(|| InvalidValue::new("is set by `piecework rerun`: remove it"))
    }

    /// Returns the continuation of any Job. One without reruns is a sweep of its own.
    pub fn from_job(job: &Job) -> Self {
        let name = job.metadata.name.as_deref().unwrap_or_default();
        let is_rerun = find_annotation(job, RERUN_OF_ANNOTATION).is_some();
        find_annotation(job, SWEEP_ANNOTATION)
            .and_then(|text| Self::parse(text).ok())
            .unwrap_or_else(|| Self::from_name(name, is_rerun))
    }

    /// Like [`Self::from_job`]. The record need not have its manifest.
    pub fn from_record(record: &JobRecord) -> Self {
        let from_name = || Self::from_name(&record.metadata.name, record.rerun_of.is_some());
        record.sweep.clone().unwrap_or_else(from_name)
    }

    /// The reruns that history formats 1 and 2 may hold have only their names.
    fn from_name(name: &str, is_rerun: bool) -> Self {
        let parts = name.rsplit_once(NAME_INFIX).filter(|_| is_rerun);
        let parts = parts.and_then(|(base, number)| Some((base, number.parse::<u32>().ok()?)));
        let (name, number) = parts.unwrap_or((name, 0));
        Self { name: name.into(), number, previous: number.checked_sub(1), ..Self::default() }
    }

    /// Returns the outcome of the sweep, given that of this Job.
    pub fn combine_outcome(&self, own: JobOutcome) -> JobOutcome {
        match own {
            JobOutcome::Complete if self.failed > 0 => JobOutcome::Failed,
            JobOutcome::Complete if self.unfinished > 0 => JobOutcome::Interrupted,
            outcome => outcome,
        }
    }

    /// Returns whether there are items outside this Job, and all of them have succeeded.
    pub fn has_only_successes(&self) -> bool {
        self.succeeded > 0 && self.failed == 0 && self.unfinished == 0
    }

    /// Returns the number of items outside this Job.
    pub fn count_other_items(&self) -> u64 {
        [self.succeeded, self.failed, self.unfinished].into_iter().map(u64::from).sum()
    }
}

/// The name, total and outcome that every command shows for a sweep.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SweepStatus {
    pub name: String,
    pub outcome: JobOutcome,
    /// `None` for a work queue.
    pub items: Option<u64>,
    pub succeeded: u64,
    /// Items that will not be retried. Only a Job with `backoffLimitPerIndex` has any.
    pub failed: u64,
}

impl SweepStatus {
    /// Reads the newest Job of a sweep, whose own outcome is `outcome`.
    pub fn from_job(job: &Job, outcome: JobOutcome) -> Self {
        let to_count = |count: i32| u64::try_from(count).unwrap_or(0);
        let status = job.status.as_ref();
        let failed = status.and_then(|status| status.failed_indexes.as_deref());
        let own = Self {
            name: String::new(),
            outcome,
            items: job.spec.as_ref().and_then(|spec| spec.completions).map(to_count),
            succeeded: status.and_then(|status| status.succeeded).map_or(0, to_count),
            failed: ItemIndexes::parse(failed.unwrap_or_default()).unwrap_or_default().len().into(),
        };
        own.add(Continuation::from_job(job))
    }

    /// Reads the record of the newest Job of a sweep.
    pub fn from_record(record: &JobRecord) -> Self {
        let own = Self {
            name: String::new(),
            outcome: record.outcome,
            items: record.totals.items,
            succeeded: record.totals.succeeded_items,
            failed: record.failed_items.unwrap_or(0).into(),
        };
        own.add(Continuation::from_record(record))
    }

    fn add(self, others: Continuation) -> Self {
        Self {
            outcome: others.combine_outcome(self.outcome),
            items: self.items.map(|items| items + others.count_other_items()),
            succeeded: self.succeeded + u64::from(others.succeeded),
            failed: self.failed + u64::from(others.failed),
            name: others.name,
        }
    }
}

/// Returns the UID that identifies the sweep of `job`: that of its original.
pub fn find_original_uid(job: &Job) -> &str {
    find_annotation(job, RERUN_OF_ANNOTATION).or(job.metadata.uid.as_deref()).unwrap_or_default()
}

fn find_annotation<'a>(job: &'a Job, key: &str) -> Option<&'a str> {
    job.metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::json;

    use super::{JobOutcome::*, *};

    #[test]
    fn a_sweep_is_complete_only_if_the_items_outside_its_newest_job_are() {
        for (others, own, expected) in [
            ("succeeded", Complete, (Complete, 10, 0)),
            ("succeeded", Active, (Active, 10, 0)),
            ("failed", Complete, (Failed, 2, 8)),
            ("failed", Active, (Active, 2, 8)),
            ("unfinished", Complete, (Interrupted, 2, 0)),
        ] {
            let sweep = json!({"name": "a", "number": 1, "previous": 0, others: 8}).to_string();
            let job = json!({
                "metadata": {"name": "a-rerun-1", "annotations": {SWEEP_ANNOTATION: sweep}},
                "spec": {"completions": 2, "template": {}},
                "status": {"succeeded": 2},
            });
            let status = SweepStatus::from_job(&serde_json::from_value(job).unwrap(), own);
            assert_eq!((&*status.name, status.items), ("a", Some(10)));
            assert_eq!((status.outcome, status.succeeded, status.failed), expected);
        }
    }

    #[test]
    fn links_lead_only_to_earlier_jobs() {
        assert!(Continuation::parse(r#"{"name": "a", "number": 2, "previous": 1}"#).is_ok());
        assert!(Continuation::parse(r#"{"name": "a", "number": 2, "previous": 2}"#).is_err());
    }
}

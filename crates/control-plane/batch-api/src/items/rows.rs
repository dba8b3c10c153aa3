//! One row for each item of a Job: its outcome and its attempts (ADR 0065).

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::batch::v1::Job;
use piecework_api::gang::disrupts_all;
use serde::{Deserialize, Serialize};

use super::{ItemIndexes, batch::BatchSize, steering};
use crate::{
    attempts::{is_bystander, is_command},
    history::{Attempt, AttemptEntry, ContainerRole},
};

/// What became of an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ItemOutcome {
    Succeeded,
    Failed,
    /// It is waiting or running.
    Pending,
    /// The Job ended while the item was running.
    Stopped,
    /// The Job ended before the item started.
    NotStarted,
    /// The item alone was cancelled.
    Cancelled,
}

/// One item of one Job. A Job that is not Indexed has only the item 0.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ItemRow {
    pub index: u32,
    pub outcome: ItemOutcome,
    /// The finished attempts of all containers, oldest first.
    pub attempts: Vec<AttemptEntry>,
    /// The position of the attempt that stands for the item: the successful one if the item has
    /// succeeded, and otherwise the last. `None` if that attempt is not known.
    pub chosen: Option<usize>,
    /// The number of successes that the Job's status counts, but for which no attempt is known.
    pub unrecorded: u32,
}

impl ItemRow {
    /// Returns a row that reports one new attempt of a Job that [counts Pods](ItemRules::counts_pods).
    /// The whole row would repeat all earlier attempts with each new one.
    pub fn from_new_attempt(entry: AttemptEntry) -> Self {
        let outcome = ItemOutcome::Pending;
        Self { index: 0, outcome, attempts: vec![entry], chosen: None, unrecorded: 0 }
    }

    /// Returns the attempt that [`Self::chosen`] refers to.
    pub fn find_chosen(&self) -> Option<&AttemptEntry> {
        self.attempts.get(self.chosen?)
    }
}

/// A response of the watch of a Job's items.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ItemChanges {
    /// The items that have new attempts. After a change of server, rows can be repeated.
    pub items: Vec<ItemRow>,
    /// The `after` parameter of the next request.
    pub cursor: String,
    /// Whether further changes are waiting.
    pub has_more: bool,
    /// The items whose outcomes the Job's status gives, in the format of [`ItemIndexes`]: failures
    /// and, once the Job has ended, successes. These rows can change without a new attempt.
    pub decided: String,
    /// Whether the Job had ended before the rows were read.
    pub has_ended: bool,
    /// Attempts that are running. A client adds these from the Job's Pods.
    #[serde(skip)]
    pub running: Vec<Attempt>,
}

/// What the records of a command say about all its items, in the format of [`ItemIndexes`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ItemSummary {
    /// The items that have a recorded success.
    pub succeeded: String,
    /// Those of them whose output is stored.
    pub whole: String,
    /// Those whose output is stored outside the database. Only `files=true` gives this and the rest.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub large: String,
    /// Each distinct line of [`Attempt::named_files`] with the successful items that have it, in
    /// the order in which the last of those has ended.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub named_files: Vec<(String, String)>,
    /// Each successful item that has collected files, with their snapshot.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub collected: Vec<(u32, String)>,
}

impl ItemSummary {
    /// Parses [`Self::succeeded`].
    pub fn list_succeeded(&self) -> ItemIndexes {
        ItemIndexes::parse(&self.succeeded).unwrap_or_default()
    }

    /// Parses [`Self::whole`].
    pub fn list_whole(&self) -> ItemIndexes {
        ItemIndexes::parse(&self.whole).unwrap_or_default()
    }
}

/// Returns whether the items of `job` are done only once the history has them, as those of commands
/// and batches are (ADR 0065). Other Jobs continue while the history fails.
pub fn waits_for_records(job: &Job) -> bool {
    is_command(&job.metadata) || BatchSize::from_job(job).is_some()
}

/// Decides the outcomes of a Job's items, and chooses the attempt that stands for each.
///
/// A command's item has succeeded as soon as an attempt has. For a manifest, and for a gang that
/// restarts as a whole, only the status can tell. It also tells when no retry is left.
pub struct ItemRules {
    /// All items of the Job.
    pub indexes: ItemIndexes,
    /// Whether further items can finish.
    pub is_active: bool,
    /// Whether the Job is a manifest without indexes, whose completions are interchangeable. All
    /// its Pods are then in the row of item 0, which is pending until the Job ends.
    pub counts_pods: bool,
    job: Job,
    completed: ItemIndexes,
    failed: ItemIndexes,
    cancelled: ItemIndexes,
}

impl ItemRules {
    /// `job` must have been read before the attempts. A deleted Job is not active.
    pub fn new(job: Job, is_active: bool) -> Self {
        let indexes = ItemIndexes::from_job(&job);
        let counts_pods = indexes.is_none() && !Self::succeeds_once(&job);
        let has_succeeded = count_successes(&job) > 0 && !(counts_pods && is_active);
        Self {
            completed: match indexes {
                Some(_) => ItemIndexes::completed(&job),
                None => ItemIndexes::from_count(has_succeeded.into()),
            },
            indexes: indexes.unwrap_or_else(|| ItemIndexes::from_count(1)),
            failed: ItemIndexes::failed(&job),
            cancelled: steering::list_cancelled(&job.metadata),
            job,
            is_active,
            counts_pods,
        }
    }

    /// Returns whether the first recorded success of each item of `job` is final. That may not hold
    /// for the manifest of a command after it has been edited.
    pub fn succeeds_once(job: &Job) -> bool {
        let Some(spec) = &job.spec else { return false };
        let Some(pod) = &spec.template.spec else { return false };
        waits_for_records(job)
            && (spec.completion_mode.as_deref() == Some("Indexed")
                || matches!(spec.completions, Some(0 | 1)))
            && pod.restart_policy.as_deref() == Some("Never")
            && pod.containers.len() == 1
            && !disrupts_all(spec)
    }

    /// Returns the items of [`ItemChanges::decided`].
    pub fn list_decided(&self) -> ItemIndexes {
        if self.is_active {
            return self.failed.clone();
        }
        self.failed.iter().chain(self.completed.iter()).collect()
    }

    /// Builds the row of an item from the attempts of all its containers, in any order.
    pub fn build_row(&self, index: u32, mut attempts: Vec<AttemptEntry>) -> ItemRow {
        attempts.retain(|entry| !is_bystander(&self.job, &entry.attempt));
        attempts.sort_by_key(|AttemptEntry { attempt, .. }| {
            (attempt.created_at, attempt.started_at.unwrap_or(attempt.finished_at))
        });
        let is_final = Self::succeeds_once(&self.job);
        let success = self.find_success(&attempts, is_final);
        let is_counted = self.completed.contains(index);
        let (outcome, chosen) = if is_counted || (is_final && success.is_some()) {
            (ItemOutcome::Succeeded, success)
        } else {
            let last = find_last(&attempts);
            let outcome = match self.failed.contains(index) {
                true if self.cancelled.contains(index) => ItemOutcome::Cancelled,
                true => ItemOutcome::Failed,
                false if self.is_active => ItemOutcome::Pending,
                false => classify_unsuccessful(last.map(|last| &attempts[last].attempt)),
            };
            (outcome, last)
        };
        let counted = if self.counts_pods { count_successes(&self.job) } else { is_counted.into() };
        let unrecorded = counted.saturating_sub(self.count_possible_successes(&attempts));
        ItemRow { index, outcome, attempts, chosen, unrecorded }
    }

    /// Divides the attempts of a Job that [counts Pods](Self::counts_pods) into a row for each Pod,
    /// oldest first.
    pub fn split_by_pod(&self, attempts: Vec<AttemptEntry>) -> Vec<ItemRow> {
        let mut pods = BTreeMap::<_, Vec<_>>::new();
        for entry in attempts {
            let key = (entry.attempt.created_at, entry.attempt.pod_uid.clone());
            pods.entry(key).or_default().push(entry);
        }
        let build = |attempts: Vec<AttemptEntry>| {
            let (outcome, chosen) = match self.find_success(&attempts, false) {
                Some(success) => (ItemOutcome::Succeeded, success),
                None => {
                    let last = find_last(&attempts)?;
                    (classify_unsuccessful(Some(&attempts[last].attempt)), last)
                }
            };
            Some(ItemRow { index: 0, outcome, attempts, chosen: Some(chosen), unrecorded: 0 })
        };
        let mut rows = Vec::from_iter(pods.into_values().filter_map(build));
        rows.sort_by_key(|row| {
            row.find_chosen().map(|entry| (entry.attempt.created_at, entry.attempt.finished_at))
        });
        rows
    }

    /// Returns the position of the first or else the last attempt of the first container in whose
    /// Pod all main containers have succeeded.
    fn find_success(&self, attempts: &[AttemptEntry], prefers_first: bool) -> Option<usize> {
        let pod = self.job.spec.as_ref()?.template.spec.as_ref()?;
        let (first, others) = pod.containers.split_first()?;
        let is_success_of = |attempt: &Attempt, container: &str| {
            attempt.container == container
                && attempt.container_role == ContainerRole::Main
                && attempt.has_succeeded()
        };
        let is_result = |AttemptEntry { attempt, .. }: &AttemptEntry| {
            let siblings = || {
                let all = attempts.iter().map(|entry| &entry.attempt);
                all.filter(|sibling| sibling.pod_uid == attempt.pod_uid)
            };
            is_success_of(attempt, &first.name)
                && others.iter().all(|other| siblings().any(|one| is_success_of(one, &other.name)))
        };
        match prefers_first {
            true => attempts.iter().position(is_result),
            false => attempts.iter().rposition(is_result),
        }
    }

    /// Counts the Pods for which the status can have counted a success. As in Kubernetes, a
    /// manifest's Pod can succeed while it is being stopped.
    fn count_possible_successes(&self, attempts: &[AttemptEntry]) -> u32 {
        let is_manifest = !is_command(&self.job.metadata);
        let successes = attempts.iter().map(|entry| &entry.attempt).filter(|attempt| {
            attempt.container_role == ContainerRole::Main
                && (attempt.has_succeeded() || (is_manifest && attempt.exit_code == Some(0)))
        });
        BTreeSet::from_iter(successes.map(|attempt| &attempt.pod_uid)).len() as u32
    }
}

fn count_successes(job: &Job) -> u32 {
    job.status.as_ref().and_then(|status| status.succeeded).unwrap_or(0).unsigned_abs()
}

/// Returns the position of the attempt that tells how the newest Pod ended: the latest of a main
/// container, preferably a failed one, or else that of a failed init container.
fn find_last(attempts: &[AttemptEntry]) -> Option<usize> {
    let is_main = |attempt: &Attempt| attempt.container_role == ContainerRole::Main;
    let candidates = attempts.iter().map(|entry| &entry.attempt).enumerate().filter(|(_, one)| {
        is_main(one) || (one.container_role == ContainerRole::Init && one.failed)
    });
    let (_, newest) = candidates.clone().next_back()?;
    let own = candidates.filter(|(_, attempt)| attempt.pod_uid == newest.pod_uid);
    let last = own.max_by_key(|(_, attempt)| (is_main(attempt), attempt.restart, attempt.failed));
    last.map(|(position, _)| position)
}

/// Returns the outcome of an item that will not run again, given its last attempt.
fn classify_unsuccessful(last: Option<&Attempt>) -> ItemOutcome {
    match last {
        Some(attempt) if attempt.failed => ItemOutcome::Failed,
        Some(attempt) if attempt.started_at.is_some() => ItemOutcome::Stopped,
        _ => ItemOutcome::NotStarted,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use jiff::Timestamp;
    use serde_json::json;

    use super::{ItemOutcome::*, *};

    /// `s` succeeded, `f` failed and `i` was interrupted.
    fn build_attempts(letters: &str) -> Vec<AttemptEntry> {
        let build = |(letter, second): (char, i64)| Attempt {
            pod_uid: second.to_string(),
            container: "main".into(),
            created_at: Timestamp::from_second(second).unwrap(),
            started_at: Some(Timestamp::UNIX_EPOCH),
            exit_code: Some((letter == 'f').into()),
            failed: letter == 'f',
            interrupted: letter == 'i',
            ..Attempt::default()
        };
        let attempts = letters.chars().zip(0..).map(build);
        attempts.map(|attempt| AttemptEntry { attempt, inline_output: None }).collect()
    }

    #[test]
    fn records_decide_commands_and_the_status_decides_the_rest() {
        for (kind, listed_in, is_active, attempts, expected) in [
            ("command", "", true, "fsi", (Succeeded, Some(1))),
            ("command", "", false, "ss", (Succeeded, Some(0))),
            ("command", "completedIndexes", false, "i", (Succeeded, None)),
            ("command", "", true, "f", (Pending, Some(0))),
            ("command", "failedIndexes", true, "ff", (Failed, Some(1))),
            ("command", "", false, "fi", (Stopped, Some(1))),
            ("command", "", false, "", (NotStarted, None)),
            ("gang", "", true, "s", (Pending, Some(0))),
            ("gang", "completedIndexes", false, "ss", (Succeeded, Some(1))),
            ("manifest", "", true, "s", (Pending, Some(0))),
        ] {
            let mode = if kind == "gang" { json!({"all": {}}) } else { json!(null) };
            let is_command = (kind != "manifest").to_string();
            let pod = json!({"restartPolicy": "Never", "containers": [{"name": "main"}]});
            let job = json!({
                "metadata": {"annotations": {"piecework.dev/command": is_command}},
                "spec": {
                    "completionMode": "Indexed",
                    "completions": 1,
                    "scheduling": {"schedulingPolicy": {"gang": {}}, "disruptionMode": mode},
                    "template": {"spec": pod},
                },
                "status": {listed_in: "0"},
            });
            let rules = ItemRules::new(serde_json::from_value(job).unwrap(), is_active);
            let row = rules.build_row(0, build_attempts(attempts).into_iter().rev().collect());
            assert_eq!((row.outcome, row.chosen), expected, "{kind} {listed_in} {attempts}");
        }
    }

    fn build_manifest(containers: &[&str], succeeded: u32, is_active: bool) -> ItemRules {
        let containers = Vec::from_iter(containers.iter().map(|name| json!({"name": name})));
        let job = json!({
            "spec": {"completions": 3, "template": {"spec": {"containers": containers}}},
            "status": {"succeeded": succeeded},
        });
        ItemRules::new(serde_json::from_value(job).unwrap(), is_active)
    }

    #[test]
    fn a_manifest_without_indexes_has_one_row_that_can_be_split_by_pod() {
        let row = build_manifest(&["main"], 3, true).build_row(0, build_attempts("sfs"));
        assert_eq!((row.outcome, row.unrecorded), (Pending, 1));

        let rules = build_manifest(&["main"], 3, false);
        let row = rules.build_row(0, build_attempts("sfsi"));
        // The stopped Pod exited with 0, which Kubernetes can count as a success.
        assert_eq!((row.outcome, row.unrecorded), (Succeeded, 0));
        let pods = rules.split_by_pod(row.attempts);
        let outcomes = Vec::from_iter(pods.iter().map(|pod| pod.outcome));
        assert_eq!(outcomes, [Succeeded, Failed, Succeeded, Stopped]);
    }

    #[test]
    fn an_injected_container_does_not_stand_for_its_pod() {
        let mut attempts = build_attempts("if");
        attempts.iter_mut().for_each(|entry| entry.attempt.pod_uid = "pod".into());
        attempts[1].attempt.container = "proxy".into();
        let row = build_manifest(&["main"], 0, false).build_row(0, attempts);
        assert_eq!((row.outcome, row.attempts.len()), (Stopped, 1));
    }

    #[test]
    fn the_container_that_failed_stands_for_its_pod() {
        for (role, containers) in
            [(ContainerRole::Init, &["main"][..]), (ContainerRole::Main, &["main", "other"])]
        {
            let mut attempts = build_attempts(if containers.len() == 1 { "f" } else { "fs" });
            attempts.iter_mut().for_each(|entry| entry.attempt.pod_uid = "pod".into());
            attempts[0].attempt.container = "other".into();
            attempts[0].attempt.container_role = role;
            let row = build_manifest(containers, 0, false).build_row(0, attempts);
            assert_eq!((row.outcome, row.chosen), (Failed, Some(0)), "{role:?}");
        }
    }
}

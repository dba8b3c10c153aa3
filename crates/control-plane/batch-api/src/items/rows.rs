//! One row for each item of a Job: its outcome and its attempts (ADR 0065).

use std::collections::BTreeSet;

use k8s_openapi::api::batch::v1::Job;
use piecework_api::gang::disrupts_all;
use serde::{Deserialize, Serialize};

use super::{ItemIndexes, steering};
use crate::{
    attempts::is_command,
    history::{Attempt, AttemptEntry, ContainerRole},
    transfer::find_bucket,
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
    /// The finished attempts of the Job's first container, oldest first.
    pub attempts: Vec<AttemptEntry>,
    /// The position of the successful attempt if the item has succeeded, and otherwise of the last.
    /// `None` if that attempt is not known.
    pub chosen: Option<usize>,
}

impl ItemRow {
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
    pub settled: String,
    /// Whether the Job had ended before the rows were read.
    pub has_ended: bool,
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

/// Returns whether a piecework server or a bucket has a record of every finished item of the Job,
/// so that readers need no Pods. The manifest of a command may have been edited.
pub fn has_item_records(job: &Job) -> bool {
    let Some(spec) = &job.spec else { return false };
    let Some(pod) = &spec.template.spec else { return false };
    is_command(&job.metadata)
        && (spec.completion_mode.as_deref() == Some("Indexed")
            || matches!(spec.completions, Some(0 | 1)))
        && pod.restart_policy.as_deref() == Some("Never")
        && pod.containers.len() == 1
        && (pod.init_containers.as_ref().is_none_or(Vec::is_empty) || find_bucket(job).is_some())
}

/// Returns whether `attempt` can be the one for which `job` counts a success. As in Kubernetes, a
/// manifest's Pod can succeed while it is being stopped.
pub fn explains_success(job: &Job, attempt: &Attempt) -> bool {
    let has_no_fault = attempt.exit_code == Some(0) && !attempt.failed && !attempt.interrupted;
    attempt.container_role == ContainerRole::Main
        && (attempt.has_succeeded() || (has_no_fault && !is_command(&job.metadata)))
}

/// Decides the outcomes of a Job's items.
///
/// A command's item has succeeded as soon as an attempt has. For a manifest, and for a gang that
/// restarts as a whole, only the status can tell. It also tells when no retry is left.
pub struct ItemRules {
    /// All items of the Job.
    pub indexes: ItemIndexes,
    /// Whether further items can finish.
    pub is_active: bool,
    job: Job,
    completed: ItemIndexes,
    failed: ItemIndexes,
    cancelled: ItemIndexes,
}

impl ItemRules {
    /// `job` must have been read before the attempts. A deleted Job is not active.
    pub fn new(job: Job, is_active: bool) -> Self {
        let indexes = ItemIndexes::from_job(&job);
        let succeeded = job.status.as_ref().and_then(|status| status.succeeded);
        let completed = match indexes {
            Some(_) => ItemIndexes::completed(&job),
            None => ItemIndexes::from_count((succeeded > Some(0)).into()),
        };
        let indexes = indexes.unwrap_or_else(|| ItemIndexes::from_count(1));
        let cancelled = steering::list_cancelled(&job.metadata);
        Self { indexes, completed, failed: ItemIndexes::failed(&job), cancelled, job, is_active }
    }

    /// Returns whether the first recorded success of each item of `job` is final.
    pub fn succeeds_once(job: &Job) -> bool {
        has_item_records(job) && !job.spec.as_ref().is_some_and(disrupts_all)
    }

    /// Returns the items of [`ItemChanges::settled`].
    pub fn list_settled(&self) -> ItemIndexes {
        if self.is_active {
            return self.failed.clone();
        }
        self.failed.iter().chain(self.completed.iter()).collect()
    }

    /// Builds the row of an item from the attempts of all its containers, in any order.
    pub fn build_row(&self, index: u32, entries: Vec<AttemptEntry>) -> ItemRow {
        let (attempts, successes): (Vec<_>, Vec<_>) = self.select(entries).into_iter().unzip();
        let is_final = Self::succeeds_once(&self.job);
        let success = match is_final {
            true => successes.iter().position(|is_success| *is_success),
            false => successes.iter().rposition(|is_success| *is_success),
        };
        if self.completed.contains(index) || (is_final && success.is_some()) {
            return ItemRow { index, outcome: ItemOutcome::Succeeded, attempts, chosen: success };
        }
        let outcome = match self.failed.contains(index) {
            true if self.cancelled.contains(index) => ItemOutcome::Cancelled,
            true => ItemOutcome::Failed,
            false => self.classify_unfinished(attempts.last().map(|entry| &entry.attempt)),
        };
        ItemRow { index, outcome, chosen: attempts.len().checked_sub(1), attempts }
    }

    /// Returns the attempts of the first container, oldest first, each with whether all main
    /// containers of its Pod have succeeded.
    pub fn select(&self, mut entries: Vec<AttemptEntry>) -> Vec<(AttemptEntry, bool)> {
        let pod = self.job.spec.as_ref().and_then(|spec| spec.template.spec.as_ref());
        let Some([first, others @ ..]) = pod.map(|pod| &pod.containers[..]) else {
            return Vec::new();
        };
        entries.retain(|entry| entry.attempt.container_role == ContainerRole::Main);
        let other_successes: BTreeSet<(String, String)> = entries
            .extract_if(.., |entry| entry.attempt.container != first.name)
            .filter(|entry| explains_success(&self.job, &entry.attempt))
            .map(|entry| (entry.attempt.pod_uid, entry.attempt.container))
            .collect();
        entries.sort_by_key(|AttemptEntry { attempt, .. }| {
            (attempt.created_at, attempt.finished_at, attempt.restart)
        });
        let classify = |entry: AttemptEntry| {
            let mut keys =
                others.iter().map(|other| (entry.attempt.pod_uid.clone(), other.name.clone()));
            let is_success = explains_success(&self.job, &entry.attempt)
                && keys.all(|key| other_successes.contains(&key));
            (entry, is_success)
        };
        entries.into_iter().map(classify).collect()
    }

    /// Returns the outcome of an item that the status does not list, given its last attempt.
    pub fn classify_unfinished(&self, last: Option<&Attempt>) -> ItemOutcome {
        match last {
            _ if self.is_active => ItemOutcome::Pending,
            Some(attempt) if attempt.failed => ItemOutcome::Failed,
            Some(attempt) if attempt.started_at.is_some() => ItemOutcome::Stopped,
            _ => ItemOutcome::NotStarted,
        }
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
        let build = |(letter, second)| Attempt {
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
}

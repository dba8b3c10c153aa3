//! Rewrites a Job's status to count items, as that of a piecework server does. Kubernetes counts
//! batches, and does not know the records.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::{
    api::{
        batch::v1::{Job, JobCondition},
        core::v1::Pod,
    },
    apimachinery::pkg::apis::meta::v1::Time,
};
use kube::ResourceExt;
use piecework_api::index_set::CompletionIndexes;
use piecework_batch_api::{
    attempts::{derive_attempts, is_bystander},
    history::{Attempt, ContainerRole, JobOutcome, OutputState},
    items::ItemIndexes,
    transfer::{find_batch_size, select_batch},
};

use super::{
    REFUSED_EXIT_CODE,
    records::{Tallies, mark_lost},
};
use crate::object::{
    access::{job_spec, job_status, main_container},
    fields::count_retries,
    status::determine_outcome,
};

/// Makes each item a completion with the outcome of its batch. Repeating this changes nothing.
pub fn expand_batches(job: &mut Job) {
    let Some(items) = ItemIndexes::from_job(job) else { return };
    let count = Some(items.len().cast_signed());
    if job_spec(job).completions == count {
        return;
    }
    let expand = |batches: &Option<String>| -> ItemIndexes {
        let batches =
            ItemIndexes::parse(batches.as_deref().unwrap_or_default()).unwrap_or_default();
        batches.iter().flat_map(|n| select_batch(&items, find_batch_size(job), n)).collect()
    };
    let succeeded = expand(&job_status(job).completed_indexes);
    let failed = expand(&job_status(job).failed_indexes);
    job.spec.get_or_insert_default().completions = count;
    write_outcomes(job, &succeeded, &failed);
}

/// Returns the items that the status counts as succeeded, and as failed.
fn read_outcomes(job: &Job) -> [ItemIndexes; 2] {
    if ItemIndexes::from_job(job).is_some() {
        return [ItemIndexes::completed(job), ItemIndexes::failed(job)];
    }
    let status = job_status(job);
    let has_succeeded = status.succeeded > Some(0);
    let has_failed = !has_succeeded && status.failed > Some(0) && determine_outcome(job).is_some();
    [has_succeeded, has_failed].map(|is_counted| ItemIndexes::from_count(is_counted.into()))
}

fn write_outcomes(job: &mut Job, succeeded: &ItemIndexes, failed: &ItemIndexes) {
    let items = ItemIndexes::from_job(job);
    let status = job.status.get_or_insert_default();
    status.succeeded = Some(succeeded.len().cast_signed()).filter(|count| *count > 0);
    let Some(items) = items else { return };
    let format = |indexes: &ItemIndexes| {
        let positions = indexes.iter().filter_map(|index| Some(items.position(index)?.0));
        Some(CompletionIndexes::default().union(positions).to_string())
    };
    status.completed_indexes = format(succeeded);
    status.failed_indexes = format(failed);
}

fn list_items(job: &Job) -> ItemIndexes {
    let is_empty = job_spec(job).completions == Some(0);
    ItemIndexes::from_job(job).unwrap_or_else(|| ItemIndexes::from_count((!is_empty).into()))
}

/// Returns the completion indexes that can have got records while a running Job went from the status
/// `before` to `now`: those that have finished since, and those whose Pods run several items.
pub fn list_changed_batches(before: &Job, now: &Job) -> BTreeSet<u32> {
    let items = list_items(now);
    let size = find_batch_size(now);
    let list_finished = |job: &Job| {
        let [succeeded, failed] = read_outcomes(job);
        ItemIndexes::from_iter(succeeded.iter().chain(failed.iter()))
    };
    let find_batch = |index| Some(items.position(index)?.0.unsigned_abs() / size);
    let finished = list_finished(now);
    let new = finished.difference(&list_finished(before));
    let mut batches = BTreeSet::from_iter(new.iter().filter_map(find_batch));
    if size > 1 {
        // Kubernetes starts the lowest unfinished indexes first.
        let active = job_status(now).active.unwrap_or(0).unsigned_abs();
        let unfinished = items.difference(&finished);
        batches.extend(unfinished.iter().take((active * size) as usize).filter_map(find_batch));
    }
    batches
}

fn is_undecided(tallies: &Tallies, index: u32) -> bool {
    !tallies.get(index).has_succeeded && tallies.get(index).failures == 0
}

/// Returns whether the status counts a failure that only a Pod can explain.
pub fn lacks_failures(job: &Job, tallies: &Tallies) -> bool {
    let [_, failed] = read_outcomes(job);
    failed.iter().any(|index| is_undecided(tallies, index))
}

/// Returns an attempt for each outcome in the status that no record explains. The death of one of
/// the `failed_pods` stands for all undecided items of its batch, because nothing tells them apart.
pub fn explain_missing_records(job: &Job, tallies: &Tallies, failed_pods: &[Pod]) -> Vec<Attempt> {
    let items = list_items(job);
    let is_indexed = ItemIndexes::from_job(job).is_some();
    let describe = |index: u32, attempt: Attempt| Attempt {
        index: is_indexed.then_some(index),
        container: main_container(job).name.clone(),
        container_role: ContainerRole::Main,
        failed: true,
        interrupted: false,
        ..attempt
    };
    let time = job.creation_timestamp().map(|time| time.0).unwrap_or_default();
    let unknown = Attempt { created_at: time, finished_at: time, ..Attempt::default() };
    let [succeeded, failed] = read_outcomes(job);
    let lost = succeeded.iter().filter(|index| is_undecided(tallies, *index));
    let mut attempts =
        Vec::from_iter(lost.map(|index| describe(index, mark_lost(unknown.clone()))));

    let find_batch = |index| {
        items.position(index).map(|position| position.0.unsigned_abs() / find_batch_size(job))
    };
    let mut deaths = Vec::from_iter(failed_pods.iter().filter_map(|pod| describe_death(job, pod)));
    deaths.sort_by_key(|death| death.created_at);
    let deaths = BTreeMap::from_iter(deaths.iter().map(|death| (death.index.unwrap_or(0), death)));
    let gone = Attempt {
        reason: "PodFailed".into(),
        message: "its Pod has failed and is gone, and the bucket has no record".into(),
        ..unknown
    };
    for index in failed.iter().filter(|index| is_undecided(tallies, *index)) {
        let recorded = &tallies.get(index).pods;
        let mut attempt = match find_batch(index).and_then(|batch| deaths.get(&batch)) {
            Some(&death) if !recorded.contains(&death.pod_uid) => death.clone(),
            None if recorded.is_empty() => gone.clone(),
            // It was interrupted.
            _ => continue,
        };
        if find_batch_size(job) > 1 && attempt.message.is_empty() {
            attempt.message = "its Pod ended during this or another item of its batch".into();
        }
        attempts.push(describe(index, Attempt { output: OutputState::Unreported, ..attempt }));
    }
    attempts
}

/// Returns the attempt of the first container that has not succeeded, with the completion index.
fn describe_death(job: &Job, pod: &Pod) -> Option<Attempt> {
    let mut own = derive_attempts(pod).into_iter().filter(|one| !is_bystander(job, &one.attempt));
    Some(own.find(|found| !found.attempt.has_succeeded())?.resolve_reason(pod))
}

/// Replaces Kubernetes' account of a Pod that has stopped the Job, which has only an exit code.
pub fn explain_refusal(job: &mut Job) {
    let text = format!("exit code {REFUSED_EXIT_CODE} matching FailJob");
    for condition in job.status.iter_mut().flat_map(|status| &mut status.conditions).flatten() {
        if condition.message.as_ref().is_some_and(|message| message.contains(&text)) {
            condition.reason = Some("BucketRefused".into());
            condition.message = Some(
                "the Pods' AWS keys have expired or lack a permission; rerun it with new ones"
                    .into(),
            );
        }
    }
}

/// Lets the records decide the items. If the Job is gone, they also decide whether it has finished,
/// which `now` is then the time of.
pub fn apply_records(job: &mut Job, tallies: &Tallies, exists: bool, now: Time) {
    explain_refusal(job);
    let items = list_items(job);
    let [counted_successes, counted_failures] = read_outcomes(job);
    let succeeded: ItemIndexes =
        items.iter().filter(|index| tallies.get(*index).has_succeeded).collect();
    let is_failed = |index: &u32| match tallies.get(*index).failures {
        0 => false,
        _ if counted_successes.contains(*index) || counted_failures.contains(*index) => true,
        failures => !exists && failures > count_retries(job),
    };
    let failed: ItemIndexes = items.difference(&succeeded).iter().filter(is_failed).collect();
    write_outcomes(job, &succeeded, &failed);
    let count = &mut job.status.get_or_insert_default().failed;
    *count = (*count).max(Some(failed.len().cast_signed())).filter(|count| *count > 0);
    let (type_, reason, message) = match determine_outcome(job).map(|(outcome, _)| outcome) {
        Some(JobOutcome::Complete) if succeeded != items => {
            ("Failed", "ResultLost", "results in the bucket have expired or are damaged")
        }
        // Kubernetes also fails a Pod for a container that the cluster has added.
        Some(JobOutcome::Failed) if succeeded == items => ("Complete", "CompletionsReached", ""),
        None if !exists && succeeded == items => ("Complete", "CompletionsReached", ""),
        None if !exists && succeeded.len() + failed.len() == items.len() => {
            ("Failed", "FailedIndexes", "Job has failed indexes")
        }
        _ => return,
    };
    job.status.get_or_insert_default().conditions = Some(vec![JobCondition {
        type_: type_.into(),
        status: "True".into(),
        reason: Some(reason.into()),
        message: Some(message.into()),
        last_transition_time: Some(now),
        last_probe_time: None,
    }]);
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::object::requests::decode;

    /// Returns a Job with the items 11 to 15 in batches of two, and one retry.
    fn build_job(status: &Value) -> Job {
        let annotations = json!({"piecework.dev/indexes": "11-15", "piecework.dev/batch": "2"});
        let spec = json!({
            "completionMode": "Indexed",
            "completions": 3,
            "backoffLimitPerIndex": 1,
            "template": {"spec": {"containers": [{"name": "main"}]}},
        });
        let job = json!({"metadata": {"annotations": annotations}, "spec": spec, "status": status});
        let mut job = decode(&job).unwrap();
        expand_batches(&mut job);
        expand_batches(&mut job);
        job
    }

    /// Each word has the attempts of an item: `s` succeeded, `f` failed and `i` was interrupted.
    fn build_tallies(words: &str) -> Tallies {
        let mut tallies = Tallies::default();
        for (index, word) in (11..).zip(words.split(' ')) {
            for letter in word.chars().filter(|letter| *letter != '-') {
                tallies.add(&Attempt {
                    index: Some(index),
                    pod_uid: "recorded".into(),
                    exit_code: Some(0),
                    failed: letter == 'f',
                    interrupted: letter == 'i',
                    ..Attempt::default()
                });
            }
        }
        tallies
    }

    fn finish(type_: &str, completed: &str, failed: &str) -> Value {
        let conditions = json!([{"type": type_, "status": "True"}]);
        json!({"conditions": conditions, "completedIndexes": completed, "failedIndexes": failed})
    }

    #[test]
    fn records_decide_the_items_and_the_outcome_of_a_job_that_is_gone() {
        use JobOutcome::{Complete, Failed};
        for (status, exists, records, expected) in [
            (finish("Complete", "0-2", ""), true, "s fs s is s", (Some(Complete), "11-15", "")),
            (finish("Complete", "0-2", ""), true, "s s - s s", (Some(Failed), "11,12,14,15", "13")),
            (finish("Failed", "0,2", "1"), true, "s s ff s s", (Some(Failed), "11,12,14,15", "13")),
            (finish("Failed", "0,2", "1"), true, "s s - - s", (Some(Failed), "11,12,15", "13,14")),
            (finish("Failed", "0,2", "1"), true, "s s s i s", (Some(Failed), "11-13,15", "")),
            (finish("Failed", "0,2", "1"), true, "s s s s s", (Some(Complete), "11-15", "")),
            (json!({}), true, "s s ff s s", (None, "11,12,14,15", "")),
            (json!({}), false, "s s s s s", (Some(Complete), "11-15", "")),
            (json!({}), false, "s s ff s s", (Some(Failed), "11,12,14,15", "13")),
            (json!({}), false, "s s f s s", (None, "11,12,14,15", "")),
        ] {
            let mut job = build_job(&status);
            let mut tallies = build_tallies(records);
            for attempt in explain_missing_records(&job, &tallies, &[]) {
                tallies.add(&attempt);
            }
            assert_eq!(explain_missing_records(&job, &tallies, &[]), [], "{records}");
            apply_records(&mut job, &tallies, exists, Time(jiff::Timestamp::UNIX_EPOCH));
            let (outcome, succeeded, failed) = expected;
            assert_eq!(determine_outcome(&job).map(|(found, _)| found), outcome, "{records}");
            let expected =
                [succeeded, failed].map(|text| ItemIndexes::parse(text).unwrap_or_default());
            assert_eq!(read_outcomes(&job), expected, "{records}");
            assert_eq!(job_spec(&job).completions, Some(5));
        }
    }

    #[test]
    fn only_running_and_newly_finished_batches_can_have_new_records() {
        let before = build_job(&json!({"completedIndexes": "0", "active": 1}));
        let now = build_job(&json!({"completedIndexes": "0", "failedIndexes": "1"}));
        assert_eq!(list_changed_batches(&before, &before), BTreeSet::from([1]));
        assert_eq!(list_changed_batches(&before, &now), BTreeSet::from([1]));
        assert_eq!(list_changed_batches(&now, &now), BTreeSet::new());
    }

    #[test]
    fn a_killed_pod_explains_the_items_without_a_record() {
        let job = build_job(&finish("Failed", "0,2", "1"));
        let state = json!({"terminated": {"exitCode": 137, "reason": "OOMKilled"}});
        let annotations = json!({"batch.kubernetes.io/job-completion-index": "1"});
        let pod = json!({
            "metadata": {"uid": "killed", "annotations": annotations},
            "spec": {"containers": [{"name": "injected"}, {"name": "main"}]},
            "status": {"containerStatuses": [{"name": "main", "state": state}]},
        });
        let pods = [decode(&pod).unwrap()];
        let attempts = explain_missing_records(&job, &build_tallies("s s s - s"), &pods);
        let found = Vec::from_iter(attempts.iter().map(|one| (one.index, one.reason.as_str())));
        assert_eq!(found, [(Some(14), "OOMKilled")]);
    }
}

//! Tracks and assigns the completion indexes of Indexed Jobs (spec/jobs.md 4.9.1).

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::api::{
    batch::v1::{Job, JobSpec, JobStatus},
    core::v1::{Container, EnvVar, EnvVarSource, ObjectFieldSelector, Pod},
};
use piecework_api::index_set::CompletionIndexes;
use piecework_batch_api::{
    attempts::{is_command, is_interrupted},
    items::{COMPLETION_INDEX_ANNOTATION, COMPLETION_INDEX_VARIABLE},
};

use super::{
    per_index::{self, IndexFailures},
    pod_summary::{PodState, PodSummary},
    pods, template,
};

/// The completed and failed indexes of an Indexed Job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexProgress {
    /// The exclusive upper bound for indexes, from `spec.completions`.
    pub limit: i32,
    pub completed: CompletionIndexes,
    /// Permanently failed indexes. Empty without `backoffLimitPerIndex`.
    pub failed: CompletionIndexes,
    /// Indexes that get no further Pod. They fail once they have none, unless they have completed.
    pub cancelled: CompletionIndexes,
    per_index: bool,
}

impl IndexProgress {
    /// Reads the status, truncated to the current `completions`. Returns `None` if the Job is not
    /// Indexed.
    pub fn from_status(spec: &JobSpec, status: &JobStatus) -> Option<Self> {
        let limit = pods::index_limit(spec)?;
        let read = |text: &Option<String>| {
            CompletionIndexes::parse(text.as_deref().unwrap_or_default(), limit)
        };
        let completed = read(&status.completed_indexes);
        Some(IndexProgress {
            limit,
            completed,
            failed: read(&status.failed_indexes),
            cancelled: CompletionIndexes::default(),
            per_index: spec.backoff_limit_per_index.is_some(),
        })
    }

    /// Returns the progress including the uncounted Pods.
    ///
    /// A failed index stays failed even if a Pod succeeds later. An index that succeeds and fails
    /// in the same sync is completed. `ending` means that the Job's outcome was already decided, so
    /// Pods being deleted do not fail their indexes.
    pub fn with_pods(
        &self,
        spec: &JobSpec,
        uncounted: &[PodSummary<'_>],
        uncounted_failed: &[String],
        ending: bool,
    ) -> Self {
        let recorded_failed: BTreeSet<&str> = uncounted_failed.iter().map(String::as_str).collect();
        let succeeded = uncounted.iter().filter(|summary| {
            summary.state == PodState::Succeeded && !recorded_failed.contains(summary.uid)
        });
        let completed = self.completed.union(
            succeeded
                .filter_map(|summary| summary.index)
                .filter(|index| !self.failed.contains(*index)),
        );
        // The node tells whether a command failed by itself.
        let is_stopped = |pod: &Pod| ending && pods::is_deleting(pod) && !is_command(&pod.metadata);
        let failures =
            uncounted.iter().filter(|summary| summary.failed && !is_stopped(summary.pod));
        let exhausted = failures.filter(|summary| per_index::fails_index(spec, summary.pod));
        let failed = self.failed.union(
            exhausted
                .filter_map(|summary| summary.index)
                .filter(|index| !completed.contains(*index)),
        );
        IndexProgress { completed, failed, ..self.clone() }
    }

    /// Fails the cancelled indexes, apart from the `busy` ones, whose Pods can still succeed.
    pub fn fail_cancelled(&mut self, busy: impl IntoIterator<Item = i32>) {
        if !self.per_index || self.count_unfinished(&self.cancelled) == 0 {
            return;
        }
        let kept = self.completed.union(busy);
        let idle = self.cancelled.iter().filter(|index| !kept.contains(*index));
        self.failed = self.failed.union(idle.take_while(|index| *index < self.limit));
    }

    /// Counts the failed indexes that were not cancelled.
    pub fn count_own_failures(&self) -> i64 {
        self.failed.len() - self.failed.intersection(&self.cancelled).len()
    }

    /// Returns whether the Job would exceed `maxFailedIndexes` if `more` indexes failed.
    pub fn exceeds_failure_limit(&self, spec: &JobSpec, more: usize) -> bool {
        let failures = self.count_own_failures() + more as i64;
        spec.max_failed_indexes.is_some_and(|limit| failures > i64::from(limit))
    }

    /// Returns whether the index is neither completed nor failed.
    pub fn is_unfinished(&self, index: i32) -> bool {
        !self.completed.contains(index) && !self.failed.contains(index)
    }

    /// Counts the unfinished indexes in `indexes`.
    pub fn count_unfinished(&self, indexes: &CompletionIndexes) -> i64 {
        indexes.len()
            - indexes.intersection(&self.completed).len()
            - indexes.intersection(&self.failed).len()
    }

    /// Returns up to `count` of the lowest unfinished indexes that are not in `busy`.
    pub fn find_pending(&self, busy: &CompletionIndexes, count: usize) -> Vec<i32> {
        let mut pending = Vec::new();
        let mut index = 0;
        while index < self.limit && pending.len() < count {
            // Skip whole ranges, so the cost depends on the number of ranges rather than indexes.
            match [&self.completed, &self.failed, &self.cancelled, busy]
                .into_iter()
                .find_map(|taken| taken.find_range_end(index))
            {
                Some(end) => index = end,
                None => pending.push(index),
            }
            index = index.saturating_add(1);
        }
        pending
    }

    /// Writes `completedIndexes` and `failedIndexes`.
    pub fn write(&self, status: &mut JobStatus) {
        status.completed_indexes = (!self.completed.is_empty()).then(|| self.completed.to_string());
        self.write_failed(status);
    }

    /// Writes only `failedIndexes`.
    pub fn write_failed(&self, status: &mut JobStatus) {
        status.failed_indexes = self.per_index.then(|| self.failed.to_string());
    }
}

/// Collects the indexes of these Pods.
pub fn collect_indexes<'a>(
    summaries: impl IntoIterator<Item = &'a PodSummary<'a>>,
) -> CompletionIndexes {
    CompletionIndexes::default().union(summaries.into_iter().filter_map(|summary| summary.index))
}

/// Splits active Pods, given in deletion order, into `(surplus, kept)`.
///
/// A Pod is surplus if its index is missing, invalid or finished, or if a later Pod has the same
/// index.
pub fn partition_surplus<'a>(
    order: Vec<PodSummary<'a>>,
    progress: &IndexProgress,
) -> (Vec<PodSummary<'a>>, Vec<PodSummary<'a>>) {
    let unfinished_index =
        |summary: &PodSummary<'a>| summary.index.filter(|index| progress.is_unfinished(*index));
    let kept_by_index: BTreeMap<i32, &str> = order
        .iter()
        .filter_map(|summary| Some((unfinished_index(summary)?, summary.uid)))
        .collect();
    order.into_iter().partition(|summary| {
        unfinished_index(summary)
            .is_none_or(|index| kept_by_index.get(&index) != Some(&summary.uid))
    })
}

/// Builds the Pod for one index.
pub fn build_pod(job: &Job, index: i32) -> Option<Pod> {
    let mut pod = template::build_pod(job)?;
    let name = job.metadata.name.as_deref().unwrap_or_default();
    let text = index.to_string();
    pod.metadata.generate_name = Some(template::format_name_prefix(name, &format!("-{index}-")));
    pod.metadata
        .annotations
        .get_or_insert_default()
        .insert(COMPLETION_INDEX_ANNOTATION.into(), text.clone());
    pod.metadata.labels.get_or_insert_default().insert(COMPLETION_INDEX_ANNOTATION.into(), text);
    let spec = pod.spec.as_mut()?;
    spec.hostname = Some(format!("{name}-{index}"));
    spec.containers
        .iter_mut()
        .chain(spec.init_containers.iter_mut().flatten())
        .for_each(add_index_env_var);
    Some(pod)
}

fn add_index_env_var(container: &mut Container) {
    let variables = container.env.get_or_insert_default();
    if variables.iter().any(|variable| variable.name == COMPLETION_INDEX_VARIABLE) {
        return;
    }
    let label = ObjectFieldSelector {
        field_path: format!("metadata.labels['{COMPLETION_INDEX_ANNOTATION}']"),
        ..ObjectFieldSelector::default()
    };
    let source = EnvVarSource { field_ref: Some(label), ..EnvVarSource::default() };
    variables.push(EnvVar {
        name: COMPLETION_INDEX_VARIABLE.into(),
        value_from: Some(source),
        ..EnvVar::default()
    });
}

/// Returns, by index, the failed Pods that keep their finalizer until a replacement inherits their
/// counts.
pub fn find_pods_awaiting_replacement<'a>(
    progress: &IndexProgress,
    uncounted: &[PodSummary<'a>],
    active: &CompletionIndexes,
) -> BTreeMap<i32, &'a Pod> {
    let needs_pod = |index: &i32| progress.is_unfinished(*index) && !active.contains(*index);
    // A Pod without a count to pass on need not outlast a suspension.
    let has_count = |pod: &Pod| !is_interrupted(pod) || IndexFailures::from_pod(pod).counted > 0;
    let failed = uncounted.iter().filter(|summary| summary.failed && has_count(summary.pod));
    let mut ranked: Vec<(i32, u32, Timestamp, &'a str, &'a Pod)> = failed
        .filter_map(|summary| {
            let index = summary.index.filter(needs_pod)?;
            Some((
                index,
                IndexFailures::from_pod(summary.pod).total(),
                pods::estimate_finish_time(summary.pod),
                summary.uid,
                summary.pod,
            ))
        })
        .collect();
    ranked.sort_unstable_by_key(|(index, failures, end, uid, _)| (*index, *failures, *end, *uid));
    // The highest-ranked Pod of each index wins.
    ranked.into_iter().map(|(index, .., pod)| (index, pod)).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::job::{state::TrackedState, test_cluster::TestCluster};

    fn progress(limit: i32, completed: &str, failed: &str) -> IndexProgress {
        IndexProgress {
            limit,
            cancelled: CompletionIndexes::default(),
            completed: CompletionIndexes::parse(completed, limit),
            failed: CompletionIndexes::parse(failed, limit),
            per_index: true,
        }
    }

    fn with_index(uid: usize, text: &str) -> Pod {
        let mut pod = Pod::default();
        pod.metadata.uid = Some(uid.to_string());
        pod.metadata.annotations =
            Some([(COMPLETION_INDEX_ANNOTATION.to_owned(), text.to_owned())].into());
        pod
    }

    #[test]
    fn lowest_pending_first() {
        // (completions, completed, failed, busy, count, pending)
        type Row = (i32, &'static str, &'static str, &'static [i32], usize, &'static [i32]);
        let rows: [Row; 7] = [
            (5, "", "", &[], 3, &[0, 1, 2]),
            (5, "0-2", "", &[3], 3, &[4]),
            (6, "1", "0,2", &[4], 9, &[3, 5]),
            (5, "0-4", "", &[], 3, &[]),
            (0, "", "", &[], 3, &[]),
            (100_000, "0-99997", "99998", &[], 3, &[99_999]),
            (5, "", "", &[], 0, &[]),
        ];
        for (limit, completed, failed, busy, count, expected) in rows {
            let actual = progress(limit, completed, failed)
                .find_pending(&CompletionIndexes::default().union(busy.iter().copied()), count);
            assert_eq!(actual, expected, "{limit} {completed} {failed}");
        }
    }

    #[test]
    fn invalid_duplicate_and_finished_indexes_are_surplus() {
        let pods: Vec<Pod> = ["0", "1", "0", "x", "7", "-1", "", "2"]
            .iter()
            .enumerate()
            .map(|(uid, text)| with_index(uid, text))
            .collect();
        let spec = JobSpec {
            completion_mode: Some("Indexed".into()),
            completions: Some(3),
            ..JobSpec::default()
        };
        let state = TrackedState::default();
        let annotations = |summaries: Vec<PodSummary<'_>>| -> Vec<String> {
            summaries
                .iter()
                .map(|summary| {
                    summary.pod.metadata.annotations.as_ref().unwrap()[COMPLETION_INDEX_ANNOTATION]
                        .clone()
                })
                .collect()
        };
        // (completed, failed, surplus, kept)
        let rows = [
            ("", "", "0 x 7 -1 ", "1 0 2"),
            ("0", "", "0 0 x 7 -1 ", "1 2"),
            ("0", "2", "0 0 x 7 -1  2", "1"),
        ];
        for (completed, failed, expected_surplus, expected_kept) in rows {
            let summaries =
                pods.iter().map(|pod| PodSummary::new(pod, false, &spec, &state)).collect();
            let (surplus, kept) = partition_surplus(summaries, &progress(3, completed, failed));
            assert_eq!(
                (annotations(surplus).join(" ").as_str(), annotations(kept).join(" ").as_str()),
                (expected_surplus, expected_kept),
                "{completed} {failed}"
            );
        }
    }

    #[test]
    fn pod_exposes_its_index() {
        let user_variable = EnvVar {
            name: COMPLETION_INDEX_VARIABLE.into(),
            value: Some("mine".into()),
            ..EnvVar::default()
        };
        let cluster = TestCluster::with_job(|spec| {
            let container =
                |name: &str, env| Container { name: name.into(), env, ..Container::default() };
            let pod = spec.template.spec.as_mut().unwrap();
            pod.containers =
                vec![container("a", None), container("b", Some(vec![user_variable.clone()]))];
            pod.init_containers = Some(vec![container("c", None)]);
            pod.hostname = Some("other".into());
        });
        let pod = build_pod(&cluster.job, 7).unwrap();
        assert_eq!(pod.metadata.generate_name.as_deref(), Some("pi-7-"));
        assert_eq!(pod.metadata.annotations.as_ref().unwrap()[COMPLETION_INDEX_ANNOTATION], "7");
        assert_eq!(pod.metadata.labels.as_ref().unwrap()[COMPLETION_INDEX_ANNOTATION], "7");
        let spec = pod.spec.unwrap();
        assert_eq!(spec.hostname.as_deref(), Some("pi-7"));
        assert_eq!(spec.containers[1].env.as_deref(), Some([user_variable].as_slice()));
        for container in [&spec.containers[0], &spec.init_containers.unwrap()[0]] {
            let variable = &container.env.as_ref().unwrap()[0];
            assert_eq!(variable.name, "JOB_COMPLETION_INDEX");
            let path =
                &variable.value_from.as_ref().unwrap().field_ref.as_ref().unwrap().field_path;
            assert_eq!(path, "metadata.labels['batch.kubernetes.io/job-completion-index']");
        }
    }
}

//! Indexed Jobs: the index of a Pod, which indexes are done, which are next, which Pods are surplus (spec/jobs.md 4.9.1).
//!
//! In: the Job, its status, its Pods. Out: sets of indexes, Pods dressed with an index. Never: counts UIDs (that is `count`), reads a
//! clock.

use super::{
    index_set::IndexSet,
    per_index,
    pod_summary::{Member, State},
    pods, template,
};
use k8s_openapi::api::{
    batch::v1::{Job, JobSpec, JobStatus},
    core::v1::{Container, EnvVar, EnvVarSource, ObjectFieldSelector, Pod},
};
use std::collections::{BTreeMap, BTreeSet};

/// Annotation and label that carry a Pod's index.
pub const COMPLETION_INDEX: &str = "batch.kubernetes.io/job-completion-index";
/// The variable every container of an Indexed Job finds its index in.
pub const INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";

pub fn indexed(spec: &JobSpec) -> bool {
    spec.completion_mode.as_deref() == Some("Indexed")
}

/// `spec.completions` of an Indexed Job: every index is below.
pub fn limit(spec: &JobSpec) -> Option<i32> {
    spec.completions.filter(|_| indexed(spec)).map(|completions| completions.max(0))
}

/// The index of a Pod, if it has a good one.
pub fn index_of(pod: &Pod, limit: i32) -> Option<i32> {
    let text = pod.metadata.annotations.as_ref()?.get(COMPLETION_INDEX)?;
    let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    digits.then(|| text.parse().ok())?.filter(|index| *index < limit)
}

/// How far an Indexed Job has come.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Progress {
    pub limit: i32,
    pub completed: IndexSet,
    /// Given up for good; stays empty without `backoffLimitPerIndex`.
    pub failed: IndexSet,
    per_index: bool,
}

impl Progress {
    /// What the status says, cut at the present number of completions; None for other Jobs.
    pub fn stored(spec: &JobSpec, status: &JobStatus) -> Option<Self> {
        let limit = limit(spec)?;
        let read = |text: &Option<String>| IndexSet::parse(text.as_deref().unwrap_or_default(), limit);
        let completed = read(&status.completed_indexes);
        Some(Progress { limit, completed, failed: read(&status.failed_indexes), per_index: spec.backoff_limit_per_index.is_some() })
    }

    /// With what the uncounted Pods add. An index that was given up stays so, even if a late Pod of it succeeds; one that succeeds and
    /// fails in the same sync is completed. `ending`: the Job's end was decided before; the Pods that it stops are no failures of their
    /// indexes.
    pub fn with_pods(&self, spec: &JobSpec, uncounted: &[Member<'_>], uncounted_failed: &[String], ending: bool) -> Self {
        let noted_failed: BTreeSet<&str> = uncounted_failed.iter().map(String::as_str).collect();
        let succeeded = uncounted.iter().filter(|member| member.state == State::Succeeded && !noted_failed.contains(member.uid));
        let completed = self.completed.with(succeeded.filter_map(|member| member.index).filter(|index| !self.failed.contains(*index)));
        let own = uncounted.iter().filter(|member| member.failed && !(ending && pods::deleting(member.pod)));
        let given_up = own.filter(|member| per_index::gives_up(spec, member.pod));
        let failed = self.failed.with(given_up.filter_map(|member| member.index).filter(|index| !completed.contains(*index)));
        Progress { completed, failed, ..self.clone() }
    }

    /// Neither completed nor given up.
    pub fn open(&self, index: i32) -> bool {
        !self.completed.contains(index) && !self.failed.contains(index)
    }

    /// How many of these indexes are open.
    pub fn open_among(&self, indexes: &IndexSet) -> i64 {
        indexes.len() - indexes.common(&self.completed) - indexes.common(&self.failed)
    }

    /// The lowest open indexes that nobody works on, at most `count`.
    pub fn pending(&self, busy: &IndexSet, count: usize) -> Vec<i32> {
        let mut found = Vec::new();
        let mut index = 0;
        while index < self.limit && found.len() < count {
            // Whole ranges are stepped over, so a Job of many indexes costs as much as its lists have ranges.
            match [&self.completed, &self.failed, busy].into_iter().find_map(|taken| taken.run_end(index)) {
                Some(end) => index = end,
                None => found.push(index),
            }
            index = index.saturating_add(1);
        }
        found
    }

    pub fn write(&self, status: &mut JobStatus) {
        status.completed_indexes = (!self.completed.is_empty()).then(|| self.completed.text());
        self.write_failed(status);
    }

    pub fn write_failed(&self, status: &mut JobStatus) {
        status.failed_indexes = self.per_index.then(|| self.failed.text());
    }
}

/// The indexes that these Pods have.
pub fn indexes<'a>(members: impl IntoIterator<Item = &'a Member<'a>>) -> IndexSet {
    IndexSet::default().with(members.into_iter().filter_map(|member| member.index))
}

/// Splits active Pods, given in removal order, into those that must go (no or bad index, one that is not open any more, all but the last of
/// an index) and the others.
pub fn surplus<'a>(order: Vec<Member<'a>>, progress: &Progress) -> (Vec<Member<'a>>, Vec<Member<'a>>) {
    let open = |member: &Member<'a>| member.index.filter(|index| progress.open(*index));
    let keeper: BTreeMap<i32, &str> = order.iter().filter_map(|member| Some((open(member)?, member.uid))).collect();
    order.into_iter().partition(|member| open(member).is_none_or(|index| keeper.get(&index) != Some(&member.uid)))
}

/// The Pod for one index.
pub fn pod(job: &Job, index: i32) -> Option<Pod> {
    let mut pod = template::pod(job)?;
    let name = job.metadata.name.as_deref().unwrap_or_default();
    let text = index.to_string();
    pod.metadata.generate_name = Some(template::prefix(name, &format!("-{index}-")));
    pod.metadata.annotations.get_or_insert_default().insert(COMPLETION_INDEX.into(), text.clone());
    pod.metadata.labels.get_or_insert_default().insert(COMPLETION_INDEX.into(), text);
    let spec = pod.spec.as_mut()?;
    spec.hostname = Some(format!("{name}-{index}"));
    spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten()).for_each(give_variable);
    Some(pod)
}

fn give_variable(container: &mut Container) {
    let variables = container.env.get_or_insert_default();
    if variables.iter().any(|variable| variable.name == INDEX_VARIABLE) {
        return;
    }
    let label = ObjectFieldSelector { field_path: format!("metadata.labels['{COMPLETION_INDEX}']"), ..ObjectFieldSelector::default() };
    let source = EnvVarSource { field_ref: Some(label), ..EnvVarSource::default() };
    variables.push(EnvVar { name: INDEX_VARIABLE.into(), value_from: Some(source), ..EnvVar::default() });
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::job::{memory::Known, test_cluster::World};

    fn progress(limit: i32, completed: &str, failed: &str) -> Progress {
        Progress { limit, completed: IndexSet::parse(completed, limit), failed: IndexSet::parse(failed, limit), per_index: true }
    }

    fn with_index(uid: usize, text: &str) -> Pod {
        let mut pod = Pod::default();
        pod.metadata.uid = Some(uid.to_string());
        pod.metadata.annotations = Some([(COMPLETION_INDEX.to_owned(), text.to_owned())].into());
        pod
    }

    #[test]
    fn lowest_pending_first() {
        // (completions, completed, failed, busy, wanted, pending)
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
        for (limit, completed, failed, busy, wanted, expected) in rows {
            let found = progress(limit, completed, failed).pending(&IndexSet::default().with(busy.iter().copied()), wanted);
            assert_eq!(found, expected, "{limit} {completed} {failed}");
        }
    }

    #[test]
    fn bad_doubled_and_closed_indexes_are_surplus() {
        let pods: Vec<Pod> = ["0", "1", "0", "x", "7", "-1", "", "2"].iter().enumerate().map(|(uid, text)| with_index(uid, text)).collect();
        let spec = JobSpec { completion_mode: Some("Indexed".into()), completions: Some(3), ..JobSpec::default() };
        let known = Known::default();
        let texts = |members: Vec<Member<'_>>| -> Vec<String> {
            members.iter().map(|member| member.pod.metadata.annotations.as_ref().unwrap()[COMPLETION_INDEX].clone()).collect()
        };
        // (completed, given up, those that must go, the others)
        let rows = [("", "", "0 x 7 -1 ", "1 0 2"), ("0", "", "0 0 x 7 -1 ", "1 2"), ("0", "2", "0 0 x 7 -1  2", "1")];
        for (completed, failed, leaving, staying) in rows {
            let members = pods.iter().map(|pod| Member::of(pod, false, &spec, &known)).collect();
            let (go, stay) = surplus(members, &progress(3, completed, failed));
            assert_eq!((texts(go).join(" ").as_str(), texts(stay).join(" ").as_str()), (leaving, staying), "{completed} {failed}");
        }
    }

    #[test]
    fn a_pod_knows_its_index() {
        let own = EnvVar { name: INDEX_VARIABLE.into(), value: Some("mine".into()), ..EnvVar::default() };
        let world = World::job(|spec| {
            let container = |name: &str, env| Container { name: name.into(), env, ..Container::default() };
            let pod = spec.template.spec.as_mut().unwrap();
            pod.containers = vec![container("a", None), container("b", Some(vec![own.clone()]))];
            pod.init_containers = Some(vec![container("c", None)]);
            pod.hostname = Some("other".into());
        });
        let pod = pod(&world.job, 7).unwrap();
        assert_eq!(pod.metadata.generate_name.as_deref(), Some("pi-7-"));
        assert_eq!(pod.metadata.annotations.as_ref().unwrap()[COMPLETION_INDEX], "7");
        assert_eq!(pod.metadata.labels.as_ref().unwrap()[COMPLETION_INDEX], "7");
        let spec = pod.spec.unwrap();
        assert_eq!(spec.hostname.as_deref(), Some("pi-7"));
        assert_eq!(spec.containers[1].env.as_deref(), Some([own].as_slice()));
        for container in [&spec.containers[0], &spec.init_containers.unwrap()[0]] {
            let variable = &container.env.as_ref().unwrap()[0];
            assert_eq!(variable.name, "JOB_COMPLETION_INDEX");
            let path = &variable.value_from.as_ref().unwrap().field_ref.as_ref().unwrap().field_path;
            assert_eq!(path, "metadata.labels['batch.kubernetes.io/job-completion-index']");
        }
    }
}

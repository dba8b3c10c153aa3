//! Explains a Job by containers that have no result of their own: its init containers, those that
//! keep its Pods open, and those of the service Pods beside it.

use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{ContainerState, Pod},
};
use piecework_api::pod::{container_statuses, is_ready, phase};
use piecework_batch_api::{
    attempts::{AttemptPhase, PodAttempt, derive_attempts, find_unfinished_init, is_injected},
    history::Attempt,
    sweep::find_manifests,
};

use crate::{
    Explanation, JobSnapshot, JobState, StateReason, failures::clean_log_line,
    startup::describe_unpassed_probe, text::format_interval,
};

/// Why a container is of interest. The most important reason comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ContainerConcern {
    Initializing,
    ServiceCrashed,
    ServiceNotReady,
    /// The service shows no problem, but its log may still say why it refused a request.
    ServiceRan,
}

/// A container whose log may explain a Job.
#[derive(Debug, Clone)]
pub struct ContainerExcerpt {
    pub concern: ContainerConcern,
    pub attempt: Attempt,
    pub last_lines: Vec<String>,
}

impl ContainerExcerpt {
    /// Creates an excerpt whose lines have yet to be read.
    pub fn new(concern: ContainerConcern, attempt: Attempt) -> Self {
        Self { concern, attempt, last_lines: Vec::new() }
    }

    /// Returns the init container that one of the Job's Pods is running.
    pub fn from_job_pod(pod: &Pod) -> Option<Self> {
        let init = find_unfinished_init(pod).filter(|init| init.phase == AttemptPhase::Running)?;
        Some(Self::new(ContainerConcern::Initializing, init.attempt))
    }

    /// Returns the container that says most about the state of a service Pod.
    pub fn from_service_pod(pod: &Pod) -> Option<Self> {
        let attempts = derive_attempts(pod);
        let is_unready = |found: &&PodAttempt| {
            container_statuses(pod).all(|one| one.name != found.attempt.container || !one.ready)
        };
        let (concern, found) = match attempts.iter().rfind(|found| found.attempt.failed) {
            Some(crash) => (ContainerConcern::ServiceCrashed, crash),
            None if is_ready(pod) || phase(pod) == "Succeeded" => {
                (ContainerConcern::ServiceRan, attempts.last()?)
            }
            None => (
                ContainerConcern::ServiceNotReady,
                attempts.iter().find(is_unready).or(attempts.last())?,
            ),
        };
        let mut attempt = found.attempt.clone();
        if concern == ContainerConcern::ServiceNotReady
            && let Some(probe) = describe_unpassed_probe(pod, &attempt.container)
        {
            attempt.reason = probe.into();
        }
        Some(Self::new(concern, attempt))
    }

    /// Returns whether the container has a log.
    pub fn has_log(&self) -> bool {
        self.attempt.started_at.is_some()
    }

    /// Returns the reason and the message, unless nothing is wrong.
    fn describe(&self, snapshot: &JobSnapshot) -> Option<(&'static str, String)> {
        let Attempt { pod, container, reason, started_at, exit_code, .. } = &self.attempt;
        let subject = format!("container {container} of pod/{pod}");
        Some(match self.concern {
            ContainerConcern::Initializing => {
                let duration = format_interval((*started_at)?, snapshot.now);
                ("Initializing", format!("init {subject} is still running after {duration}"))
            }
            ContainerConcern::ServiceCrashed => {
                let code = (*exit_code)?;
                ("ServiceCrashed", format!("{subject} exited with code {code} ({reason})"))
            }
            ContainerConcern::ServiceNotReady if reason.is_empty() => {
                ("ServiceNotReady", format!("{subject} is not ready"))
            }
            ContainerConcern::ServiceNotReady => {
                ("ServiceNotReady", format!("{subject} is not ready ({reason})"))
            }
            ContainerConcern::ServiceRan => return None,
        })
    }
}

/// Names the containers that still run in a Pod of `job` in which one of its own has exited for good.
pub fn describe_open_pod(job: &Job, pod: &Pod) -> Option<String> {
    let restarts_failures = pod.spec.as_ref()?.restart_policy.as_deref() != Some("Never");
    let statuses = pod.status.as_ref()?.container_statuses.as_ref()?;
    let list = |are_injected: bool, is_wanted: &dyn Fn(&ContainerState) -> bool| {
        let wanted = statuses.iter().filter(|one| one.state.as_ref().is_some_and(is_wanted));
        let names = wanted.map(|one| one.name.as_str());
        Vec::from_iter(names.filter(|name| is_injected(job, name) == are_injected)).join(", ")
    };
    let exited = list(false, &|state| {
        state.terminated.as_ref().is_some_and(|exit| exit.exit_code == 0 || !restarts_failures)
    });
    let [own, injected] = [false, true].map(|kind| list(kind, &|state| state.running.is_some()));
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    if exited.is_empty() || pod.metadata.deletion_timestamp.is_some() {
        None
    } else if !own.is_empty() {
        Some(format!(
            "container {own} keeps pod/{name} open after {exited} has exited; if it never exits by \
             itself, make it a sidecar: move it to initContainers, with restartPolicy: Always"
        ))
    } else {
        (!injected.is_empty()).then(|| {
            format!(
                "container {injected}, which the cluster has added, keeps pod/{name} open after \
                 its work has ended, so the Job cannot finish; have the cluster add it as a native \
                 sidecar, or opt out with --set job:spec.template.metadata.labels[KEY]=VALUE"
            )
        })
    }
}

pub fn explain(snapshot: &JobSnapshot, explanation: &mut Explanation) {
    if explanation.state == JobState::Complete {
        return;
    }
    // Only a local run keeps the logs of its services.
    let keeps_logs = find_manifests(&snapshot.job).is_some();
    for excerpt in &snapshot.containers {
        let pod = format!("pod/{}", excerpt.attempt.pod);
        let mut arguments = vec!["logs", &pod];
        if let Some((reason, message)) = excerpt.describe(snapshot) {
            let last_lines = excerpt.last_lines.iter().map(|line| clean_log_line(line)).collect();
            explanation
                .causes
                .push(StateReason { last_lines, ..StateReason::new(reason, message) });
            arguments.extend(["-c", &excerpt.attempt.container]);
        }
        if excerpt.has_log() && (keeps_logs || excerpt.concern == ContainerConcern::Initializing) {
            explanation.suggest(snapshot.format_command(&arguments));
        }
    }
}

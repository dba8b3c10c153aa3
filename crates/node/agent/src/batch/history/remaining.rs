//! Reports the remaining attempts of a temporary agent that has stopped for good.

use std::{
    fs,
    path::{Path, PathBuf},
};

use futures::{StreamExt, stream};
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use piecework_batch_api::{
    attempts::derive_attempts,
    history::{Attempt, ContainerRole, SERVICE_LABEL, STOPPED_REASON},
};
use piecework_client::Api;
use piecework_runner::{exit::ExitCause, handover};
use piecework_runtime::{ContainerState, ContainerStatus, Exit, Runtime, SandboxStatus};
use tokio::time::timeout;

use super::{attempt, job_pod::JobPod, reporter::Reporter};
use crate::{
    host::paths::{Paths, build_log_path, parse_log_directory_uid},
    images::stop_signal::SIGKILL,
    limits::{CONCURRENT_HISTORY_REPORTS, REMOVED_POD_EXIT_TIMEOUT},
    pod::{container_status::describe_exit, spec},
};

const STOPPED_MESSAGE: &str = "The container was stopped because its run ended";

/// Kills the containers of Job Pods, and reports their attempts and the spool in `data_dir` to the
/// history. Call it before [`drain`](crate::drain), while no agent runs. Failed reports are logged.
pub async fn report_remaining(
    runtime: &dyn Runtime,
    client: kube::Client,
    data_dir: &Path,
) -> Result<(), piecework_runtime::Error> {
    let paths = Paths::new(data_dir.to_owned());
    let reporter = Reporter::open(client.clone(), &paths);
    // Spooled reports come first, because they know why a container was stopped.
    reporter.flush().await;
    let sandboxes = runtime.list().await?;
    let node = StoppedNode { runtime, client, paths, reporter };
    let mut reports = Vec::new();
    for entry in fs::read_dir(node.paths.logs()).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let uid = name.to_str().and_then(parse_log_directory_uid);
        if let Some(sandbox) = sandboxes.iter().find(|sandbox| Some(&*sandbox.id) == uid) {
            reports.push(node.report_pod(sandbox, entry.path()));
        }
    }
    stream::iter(reports).buffer_unordered(CONCURRENT_HISTORY_REPORTS).count().await;
    node.report_finished_services().await;
    node.reporter.flush().await;
    Ok(())
}

struct StoppedNode<'a> {
    runtime: &'a dyn Runtime,
    client: kube::Client,
    paths: Paths,
    reporter: Reporter,
}

impl StoppedNode<'_> {
    async fn report_pod(&self, sandbox: &SandboxStatus, log_directory: PathBuf) {
        let pod = self.find_pod(&log_directory).await;
        let job_pod = pod.as_ref().and_then(|pod| JobPod::from_pod(pod, &self.paths));
        let Some(job_pod) = job_pod.or_else(|| JobPod::load(&log_directory)) else { return };
        let reported = pod.as_ref().map(attempt::count_published).unwrap_or_default();
        for status in sandbox.containers.values() {
            let name = &status.name;
            let restart = status.attempt;
            let Some(container) = job_pod.containers.get(name) else { continue };
            if reported.get(name).is_some_and(|count| restart < *count) {
                continue;
            }
            let Some(exit) = self.stop_container(status).await else {
                tracing::warn!(pod = job_pod.name, "failed to stop and archive container {name}");
                continue;
            };
            // A shim kills its container when the run dies.
            let was_stopped = pod.as_ref().is_none_or(spec::is_deleted)
                || matches!(status.state, ContainerState::Running { .. })
                || ExitCause::decode(&exit.termination_message).0 == ExitCause::Stopped
                || (exit.signal == Some(SIGKILL) && !exit.oom_killed);
            let identity = attempt::build_identity(&job_pod, name, container, restart);
            let mut report = job_pod.build_report(add_exit(identity, &exit, was_stopped));
            let log = build_log_path(&log_directory, name, restart);
            if job_pod.is_runner(&report.attempt) {
                let mut tracker = job_pod.track(&self.paths);
                if !matches!(tracker.finish(&self.reporter, &report, None, &log).await, Ok(true)) {
                    tracker.abandon(&self.reporter, report).await;
                }
            } else {
                if pod.as_ref().is_none_or(|pod| spec::collects_files(pod, name)) {
                    report.attempt.files =
                        handover::find_stored(&self.paths.batch(&job_pod.uid), restart);
                }
                self.reporter.report(report, log).await;
            }
        }
    }

    /// Reports the service Pods that had already ended when they were linked to a Job, and so had
    /// no worker any more. A repeated report changes nothing.
    async fn report_finished_services(&self) {
        let selector = ListParams::default().labels(SERVICE_LABEL);
        let Ok(pods) = Api::<Pod>::all(self.client.clone()).list(&selector).await else { return };
        for pod in pods.items.iter().filter(|pod| spec::has_terminated(pod)) {
            let Some(job_pod) = JobPod::from_pod(pod, &self.paths) else { continue };
            for found in derive_attempts(pod).into_iter().filter(|found| found.has_started()) {
                let attempt = Attempt { container_role: ContainerRole::Service, ..found.attempt };
                let log =
                    build_log_path(&job_pod.log_directory, &attempt.container, attempt.restart);
                self.reporter.report(job_pod.build_report(attempt), log).await;
            }
        }
    }

    /// Reads the Pod of a log directory, whose name is `NAMESPACE_NAME_UID`.
    async fn find_pod(&self, log_directory: &Path) -> Option<Pod> {
        let mut parts = log_directory.file_name()?.to_str()?.split('_');
        let namespace = parts.next()?;
        let name = parts.next()?;
        let uid = parts.next()?;
        let pod = Api::<Pod>::namespaced(self.client.clone(), namespace).get(name).await.ok()?;
        (pod.metadata.uid.as_deref() == Some(uid)).then_some(pod)
    }

    async fn stop_container(&self, status: &ContainerStatus) -> Option<Exit> {
        if let ContainerState::Exited(exit) = &status.state {
            return Some(exit.clone());
        }
        self.runtime.signal_container(&status.id, SIGKILL).await.ok()?;
        timeout(REMOVED_POD_EXIT_TIMEOUT, self.runtime.wait_container(&status.id)).await.ok()?.ok()
    }
}

fn add_exit(identity: Attempt, exit: &Exit, was_stopped: bool) -> Attempt {
    let (reason, message) = if was_stopped {
        (STOPPED_REASON, Some(STOPPED_MESSAGE.into()))
    } else {
        describe_exit(exit)
    };
    Attempt {
        started_at: exit.started_at,
        finished_at: exit.finished_at,
        exit_code: Some(exit.exit_code),
        reason: reason.to_owned(),
        message: message.unwrap_or_default(),
        failed: exit.exit_code != 0 && !was_stopped,
        cpu_microseconds: exit.usage.cpu_microseconds,
        peak_memory_bytes: exit.usage.peak_memory_bytes,
        ..identity
    }
}

//! Waits for, monitors and removes the services of a run: its workloads that never finish.
//!
//! A service may need a Job in order to start, so no wait for readiness is unbounded.

pub(crate) mod hosts;
mod remove;
mod state;

use std::time::Duration;

use hosts::is_any_host_used;
use k8s_openapi::api::core::v1::Pod;
use piecework_client::{
    clock::Clock,
    untyped::{ApiClient, Failure, Reporter, format_warning, object::SelectedObject},
};
use piecework_jobs::submit::created::CreatedJob;
use serde_json::Value;
use state::{Crash, ServiceState, read_selector};
use tokio::time::{Instant, sleep};

use crate::{
    check::providers::can_provide,
    fields::list_containers,
    limits::{
        MAX_SERVICE_RESTARTS, SERVICE_MONITOR_INTERVAL, SERVICE_POLL_INTERVAL,
        SERVICE_READY_TIMEOUT, SERVICE_SETTLE_DELAY, SERVICE_START_TIMEOUT,
    },
};

/// Returns whether `object` keeps Pods running until it is deleted.
pub fn is_service(object: &Value) -> bool {
    matches!(
        object["kind"].as_str().zip(object["apiVersion"].as_str()),
        Some(
            ("Deployment" | "StatefulSet" | "ReplicaSet", "apps/v1")
                | ("ReplicationController", "v1")
        )
    )
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Readiness {
    Unknown,
    Ready,
    /// Jobs were started without it.
    NotReady,
}

struct ServiceWorkload {
    object: SelectedObject,
    /// As the server returned it when it was applied.
    applied: Value,
    /// `false` if it existed before the run.
    is_created: bool,
    readiness: Readiness,
    /// Restarts before the current stage, whose cause an earlier Job may have removed.
    earlier_restarts: Option<u64>,
    is_crash_reported: bool,
    is_crash_loop_reported: bool,
}

/// The services that a run has applied so far.
#[derive(Default)]
pub struct Services {
    workloads: Vec<ServiceWorkload>,
    /// Those that the run has created, with their UIDs.
    webhook_configurations: Vec<(SelectedObject, Value)>,
    /// The names of the definitions that outlive the run.
    definitions: Vec<String>,
}

impl Services {
    /// Adds an applied service. Only one that `is_created` is removed later.
    pub fn add(&mut self, object: SelectedObject, applied: Value, is_created: bool) {
        self.workloads.push(ServiceWorkload {
            object,
            applied,
            is_created,
            readiness: Readiness::Unknown,
            earlier_restarts: None,
            is_crash_reported: false,
            is_crash_loop_reported: false,
        });
    }

    /// Adds a created webhook configuration, which must not outlive the service that answers it.
    pub fn add_webhook_configuration(&mut self, object: SelectedObject, stored: &Value) {
        self.webhook_configurations.push((object, stored["metadata"]["uid"].clone()));
    }

    /// Adds the name of a definition that stays on the server, and may depend on a service.
    pub fn add_definition(&mut self, name: String) {
        self.definitions.push(name);
    }

    /// Returns names such as `deployment.apps/redis`.
    pub fn list_names(&self) -> impl Iterator<Item = String> {
        self.workloads.iter().map(|workload| workload.object.qualified_name())
    }

    /// Returns the label selectors of their Pods.
    pub fn list_selectors(&self) -> Vec<String> {
        self.workloads.iter().filter_map(|workload| read_selector(&workload.applied)).collect()
    }

    /// Waits until each service is ready and routable, or explains why the run goes on without it.
    /// It does not wait for an object that a pre-install hook or one of `job_pods` may create.
    pub async fn wait_until_ready(
        &mut self,
        client: &ApiClient,
        is_pre_install: bool,
        job_pods: &[Pod],
        reporter: &dyn Reporter,
    ) -> Result<(), Failure> {
        let waits = self.workloads.iter_mut().filter_map(|workload| {
            workload.earlier_restarts = None;
            let is_due = match workload.readiness {
                Readiness::Unknown => true,
                Readiness::Ready => false,
                Readiness::NotReady => !is_pre_install,
            };
            is_due.then(|| workload.wait_until_ready(client, is_pre_install, job_pods, reporter))
        });
        futures::future::try_join_all(waits).await.map(drop)
    }

    /// Reports crashes while `jobs` run, and returns an error if a service they use keeps crashing.
    pub async fn monitor(
        &mut self,
        client: &ApiClient,
        clock: &dyn Clock,
        jobs: &[CreatedJob],
    ) -> Failure {
        while !self.workloads.is_empty() {
            sleep(SERVICE_MONITOR_INTERVAL).await;
            for workload in &mut self.workloads {
                if let Some(failure) = workload.check_crashes(client, clock, jobs).await {
                    return failure;
                }
            }
        }
        std::future::pending().await
    }
}

impl ServiceWorkload {
    async fn wait_until_ready(
        &mut self,
        client: &ApiClient,
        is_pre_install: bool,
        job_pods: &[Pod],
        reporter: &dyn Reporter,
    ) -> Result<(), Failure> {
        let name = self.object.qualified_name();
        reporter.inform(&format!("waiting for {name} to be ready"));
        let timeout = SERVICE_READY_TIMEOUT + sum_probe_delays(&self.applied);
        let started = Instant::now();
        let mut advanced = started;
        let mut most_steps = 0;
        let mut was_ready = false;
        let reason = loop {
            let state = ServiceState::read(client, &self.object).await?;
            let restarts = self.count_new_restarts(&state);
            let is_ready = state.is_ready() && state.is_routable(client).await;
            if is_ready && was_ready {
                reporter.inform(&format!("{name} is ready"));
                self.readiness = Readiness::Ready;
                return Ok(());
            }
            was_ready = is_ready;
            if let Some(crash) = state.find_crash() {
                if let Some(report) = self.describe_first_crash(client, &crash).await {
                    reporter.report(&report);
                }
                // It may only have started before another service, so allow for restarts.
                if is_pre_install || restarts + 1 >= MAX_SERVICE_RESTARTS {
                    break format!("container {} crashed", crash.container);
                }
            }
            if state.count_startup_steps() > most_steps {
                advanced = Instant::now();
                most_steps = state.count_startup_steps();
            }
            if advanced.elapsed() >= timeout && state.is_pulling(client).await {
                advanced = Instant::now();
            }
            let is_late =
                advanced.elapsed() >= timeout || started.elapsed() >= SERVICE_START_TIMEOUT;
            // After a Job, the status may be older than the configuration that the Job has made.
            let is_first = self.readiness == Readiness::Unknown;
            if let Some(blocker) = state.find_missing_object(client, is_first).await {
                let mut needs_job = is_pre_install || state.lacks_configuration();
                for pod in job_pods {
                    let target = (&*self.object.namespace, &*self.object.name);
                    // On a shared server, the user may not be allowed to ask.
                    needs_job = needs_job
                        || can_provide(client, pod, &blocker, target).await.unwrap_or(false);
                }
                if needs_job {
                    break blocker.message;
                }
            }
            if !is_ready && (is_late || (is_first && state.lacks_configuration())) {
                break state.describe();
            }
            sleep(if is_ready { SERVICE_SETTLE_DELAY } else { SERVICE_POLL_INTERVAL }).await;
        };
        self.readiness = Readiness::NotReady;
        reporter.report(&format!(
            "{name} is not ready after {}s ({reason}); continuing, in case it needs a Job to run \
             first",
            started.elapsed().as_secs()
        ));
        Ok(())
    }

    async fn check_crashes(
        &mut self,
        client: &ApiClient,
        clock: &dyn Clock,
        jobs: &[CreatedJob],
    ) -> Option<Failure> {
        // A Job may delete a service, and the Jobs' watches report a lost connection.
        let state = ServiceState::read(client, &self.object).await.ok()?;
        let restarts = self.count_new_restarts(&state);
        if state.is_ready() && state.has_run_steadily(clock.now()) {
            self.earlier_restarts = None;
        }
        let crash = state.find_crash()?;
        if let Some(report) = self.describe_first_crash(client, &crash).await {
            client.report(&report);
        }
        if restarts < MAX_SERVICE_RESTARTS || state.count_ready_pods() > 0 {
            return None;
        }
        let hosts = state.list_service_names(client).await;
        if !is_any_host_used(client, jobs, &hosts).await {
            if !std::mem::replace(&mut self.is_crash_loop_reported, true) {
                client.warn(&format!(
                    "{} keeps crashing; continuing, in case it needs a Job to finish \
                     first; press Ctrl-C if a Job is waiting for it",
                    self.object.qualified_name()
                ));
            }
            return None;
        }
        Some(Failure::usage(format!(
            "{} keeps crashing: {}\nfix it, or if it needs a Job to finish first, annotate it with \
             argocd.argoproj.io/sync-wave: \"1\"",
            self.object.qualified_name(),
            crash.describe(client).await
        )))
    }

    fn count_new_restarts(&mut self, state: &ServiceState) -> u64 {
        let restarts = state.count_restarts();
        restarts.saturating_sub(*self.earlier_restarts.get_or_insert(restarts))
    }

    async fn describe_first_crash(
        &mut self,
        client: &ApiClient,
        crash: &Crash<'_>,
    ) -> Option<String> {
        if std::mem::replace(&mut self.is_crash_reported, true) {
            return None;
        }
        let name = self.object.qualified_name();
        Some(format_warning(format!("{name}: {}", crash.describe(client).await)))
    }
}

/// Returns the time that the probes of a stored workload allow for its start.
fn sum_probe_delays(workload: &Value) -> Duration {
    let seconds = list_containers(workload).map(|container| {
        let get = |probe: &str, field: &str| container[probe][field].as_u64().unwrap_or(0);
        let sum = |probe: &str, threshold: &str| {
            get(probe, "initialDelaySeconds") + get(probe, "periodSeconds") * get(probe, threshold)
        };
        sum("startupProbe", "failureThreshold") + sum("readinessProbe", "successThreshold")
    });
    Duration::from_secs(seconds.fold(0, u64::saturating_add)).min(SERVICE_START_TIMEOUT)
}

//! Waits for, monitors and removes the services of a run: its workloads that never finish.
//!
//! A service may need a Job in order to start, so no wait for readiness is unbounded, and only the
//! wait after the last Job fails a run.

pub(crate) mod hosts;
mod remove;
mod state;

use std::{cell::Cell, time::Duration};

use futures::future::try_join_all;
use hosts::is_any_host_used;
use k8s_openapi::api::core::v1::Pod;
use piecework_client::{
    clock::Clock,
    untyped::{ApiClient, Failure, Reporter, format_warning, object::SelectedObject},
};
use piecework_jobs::submit::created::CreatedJob;
use serde_json::Value;
use state::{Crash, Restarts, ServiceState, read_selector};
use tokio::time::{Instant, sleep};

use crate::{
    check::providers::can_provide,
    limits::{
        AWAITED_SERVICE_RESTARTS, SERVICE_CRASH_TIME, SERVICE_FINAL_DELAY, SERVICE_FINAL_TIMEOUT,
        SERVICE_INIT_TIMEOUT, SERVICE_MONITOR_INTERVAL, SERVICE_POLL_INTERVAL,
        SERVICE_READY_TIMEOUT, SERVICE_SETTLE_DELAY, SERVICE_START_TIMEOUT,
        TEMPORARY_SERVICE_DELAY,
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

#[derive(PartialEq, Eq)]
enum Readiness {
    Unknown,
    /// With the restarts that it took to become ready.
    Ready(Restarts),
    /// Jobs were started without it.
    NotReady,
}

/// What follows a wait for services.
#[derive(Clone, Copy)]
enum Next<'a> {
    /// Jobs with these Pods. The cell says when a service was last seen starting, which the init
    /// container of another may be waiting for.
    Jobs(&'a [Pod], &'a Cell<Instant>),
    /// The end of the run, after at most this time.
    End(Duration),
}

struct ServiceWorkload {
    object: SelectedObject,
    /// As the server returned it when it was applied.
    applied: Value,
    /// `false` if it existed before the run.
    is_created: bool,
    readiness: Readiness,
    /// Restarts before the current stage, whose cause an earlier Job may have removed.
    earlier_restarts: Option<Restarts>,
    /// When it first crashed, unless it has recovered since.
    first_crash: Option<Instant>,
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
    /// Replaces the default limit of the wait after the last Job.
    pub(crate) timeout: Option<Duration>,
    /// Whether the server ends with the run.
    pub(crate) is_temporary: bool,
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
            first_crash: None,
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
    /// It does not wait for an object that one of `job_pods` may create.
    pub async fn wait_until_ready(
        &mut self,
        client: &ApiClient,
        job_pods: &[Pod],
        reporter: &dyn Reporter,
    ) -> Result<(), Failure> {
        let next = Next::Jobs(job_pods, &Cell::new(Instant::now()));
        let delay = if self.is_temporary { TEMPORARY_SERVICE_DELAY } else { SERVICE_SETTLE_DELAY };
        let waits = self.workloads.iter_mut().map(async |workload| {
            workload.earlier_restarts = None;
            let started = Instant::now();
            if !matches!(workload.readiness, Readiness::Ready(_))
                && let Some(reason) =
                    workload.wait_until_ready(client, next, delay, reporter).await?
            {
                workload.readiness = Readiness::NotReady;
                reporter.report(&format!(
                    "{} is not ready after {}s ({reason}); continuing, in case it needs a Job to \
                     run first",
                    workload.object.qualified_name(),
                    started.elapsed().as_secs()
                ));
            }
            Ok(())
        });
        try_join_all(waits).await.map(drop)
    }

    /// Waits for the services after the last Job.
    ///
    /// # Errors
    ///
    /// Explains each that does not become ready, or has crashed since it first was.
    pub async fn verify(
        &mut self,
        client: &ApiClient,
        reporter: &dyn Reporter,
    ) -> Result<(), Failure> {
        let next = Next::End(self.timeout.unwrap_or(SERVICE_FINAL_TIMEOUT));
        let is_isolated = self.is_temporary && !self.may_depend_on_jobs(client).await;
        let delay = if is_isolated { TEMPORARY_SERVICE_DELAY } else { SERVICE_FINAL_DELAY };
        let waits = self.workloads.iter_mut().map(async |workload| {
            workload.earlier_restarts = None;
            let problem = workload.wait_until_ready(client, next, delay, reporter).await?;
            let name = workload.object.qualified_name();
            Ok::<_, Failure>(problem.map(|problem| Failure::usage(format!("{name} {problem}"))))
        });
        Failure::combine(try_join_all(waits).await?.into_iter().flatten().collect())
    }

    /// Returns whether a Job can have reached a service, which may pass that on to the others.
    async fn may_depend_on_jobs(&self, client: &ApiClient) -> bool {
        for workload in &self.workloads {
            let Ok(state) = ServiceState::read(client, &workload.object).await else { return true };
            if state.is_exposed(client).await {
                return true;
            }
        }
        false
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
    /// Returns why it has stopped waiting, unless the service is gone or has been ready for `delay`.
    async fn wait_until_ready(
        &mut self,
        client: &ApiClient,
        next: Next<'_>,
        delay: Duration,
        reporter: &dyn Reporter,
    ) -> Result<Option<String>, Failure> {
        let name = self.object.qualified_name();
        let started = Instant::now();
        let mut advanced = started;
        let mut most_steps = 0;
        let mut ready_restarts = None;
        let mut is_announced = false;
        loop {
            let state = match ServiceState::read(client, &self.object).await {
                // A Job or a hook's policy may have deleted it.
                Err(failure) if failure.is_not_found() => return Ok(None),
                state => state?,
            };
            if let Readiness::Ready(restarts) = &self.readiness
                && let Some(crash) = state
                    .find_crash(None)
                    .filter(|_| !state.is_ready())
                    .or_else(|| state.find_earlier_crash(restarts))
            {
                let crash = crash.describe(client).await;
                return Ok(Some(format!("crashed after it was ready: {crash}")));
            }
            let is_ready = state.is_ready() && state.is_routable(client).await;
            if is_ready && ready_restarts == Some(state.count_restarts()) {
                if is_announced {
                    reporter.inform(&format!("{name} is ready"));
                }
                self.readiness = Readiness::Ready(state.count_restarts());
                self.first_crash = None;
                return Ok(None);
            }
            ready_restarts = is_ready.then(|| state.count_restarts());
            let is_news = !is_ready || !matches!(self.readiness, Readiness::Ready(_));
            if is_news && !std::mem::replace(&mut is_announced, true) {
                let limit = match next {
                    Next::Jobs(..) => String::new(),
                    Next::End(limit) => format!(" up to {}s (--timeout)", limit.as_secs()),
                };
                reporter.inform(&format!("waiting{limit} for {name} to be ready"));
            }
            let crash = self.find_new_crash(&state);
            if let Some(crash) = state.find_crash(None)
                && let Some(report) = self.describe_first_crash(client, &crash).await
            {
                reporter.report(&report);
            }
            let has_advanced = state.count_startup_steps() > most_steps;
            most_steps = most_steps.max(state.count_startup_steps());
            let timeout = SERVICE_READY_TIMEOUT + state.sum_probe_delays();
            if has_advanced || (advanced.elapsed() >= timeout && state.is_pulling(client).await) {
                advanced = Instant::now();
            }
            match next {
                Next::End(limit) => {
                    if let Some(crash) = crash.filter(|_| self.has_crashed_for_long()) {
                        return Ok(Some(format!("is not ready: {}", crash.describe(client).await)));
                    } else if state.has_failed() || (!is_ready && started.elapsed() >= limit) {
                        return Ok(Some(format!("is not ready: {}", state.explain(client).await)));
                    }
                }
                Next::Jobs(job_pods, last_start) => {
                    let init = state.find_unfinished_init_container();
                    if has_advanced || init.is_none() {
                        last_start.set(Instant::now());
                    }
                    let is_late = state.has_failed()
                        || started.elapsed() >= SERVICE_START_TIMEOUT
                        || (!is_ready && advanced.elapsed() >= timeout);
                    // It may only have started before another service, so allow for restarts.
                    let has_retried = state.count_restarts().into_values().max()
                        >= Some(AWAITED_SERVICE_RESTARTS);
                    let reason = match (init, crash) {
                        (_, Some(crash)) if has_retried => {
                            Some(format!("container {} crashed", crash.container))
                        }
                        (Some(init), _) if last_start.get().elapsed() >= SERVICE_INIT_TIMEOUT => {
                            Some(format!("init container {init} has not finished"))
                        }
                        _ if is_late => Some(state.describe()),
                        _ => self.find_need(client, &state, job_pods).await,
                    };
                    if reason.is_some() {
                        return Ok(reason);
                    }
                }
            }
            sleep(if is_ready { delay } else { SERVICE_POLL_INTERVAL }).await;
        }
    }

    /// Describes what the service lacks, if a Job may have to create it.
    async fn find_need(
        &self,
        client: &ApiClient,
        state: &ServiceState,
        job_pods: &[Pod],
    ) -> Option<String> {
        // After a Job, the status may be older than the configuration that the Job has made.
        let is_first = self.readiness == Readiness::Unknown;
        if let Some(blocker) = state.find_missing_object(client, is_first).await {
            let mut needs_job = state.lacks_configuration();
            for pod in job_pods {
                let target = (&*self.object.namespace, &*self.object.name);
                // On a shared server, the user may not be allowed to ask.
                needs_job =
                    needs_job || can_provide(client, pod, &blocker, target).await.unwrap_or(false);
            }
            if needs_job {
                return Some(blocker.message);
            }
        }
        (is_first && !state.is_ready() && state.lacks_configuration()).then(|| state.describe())
    }

    async fn check_crashes(
        &mut self,
        client: &ApiClient,
        clock: &dyn Clock,
        jobs: &[CreatedJob],
    ) -> Option<Failure> {
        // A Job may delete a service, and the Jobs' watches report a lost connection.
        let state = ServiceState::read(client, &self.object).await.ok()?;
        let new_crash = self.find_new_crash(&state);
        if state.is_ready() && state.has_run_steadily(clock.now()) {
            self.earlier_restarts = None;
            self.first_crash = None;
        }
        if let Some(report) = self.describe_first_crash(client, &state.find_crash(None)?).await {
            client.report(&report);
        }
        let crash =
            new_crash.filter(|_| self.has_crashed_for_long() && state.count_ready_pods() == 0)?;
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

    /// Time decides, because `--job-backoff-cap` changes how soon restarts follow each other.
    fn has_crashed_for_long(&self) -> bool {
        self.first_crash.is_some_and(|since| since.elapsed() >= SERVICE_CRASH_TIME)
    }

    /// Notes any crash, but returns one only if its container has restarted in this stage. A Job
    /// may have removed the cause of an older one.
    fn find_new_crash<'a>(&mut self, state: &'a ServiceState) -> Option<Crash<'a>> {
        self.first_crash = self.first_crash.or(state.find_crash(None).map(|_| Instant::now()));
        state.find_crash(Some(self.earlier_restarts.get_or_insert_with(|| state.count_restarts())))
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

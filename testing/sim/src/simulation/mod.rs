//! Drives one simulation: runs the workload under faults, heals the cluster, then waits for
//! quiescence and checks the final state.

mod commands;
#[cfg(test)]
mod custom_resource_tests;
mod device_checks;
#[cfg(test)]
mod sharing_tests;

use std::{sync::Arc, time::Duration};

use piecework_scripted_runtime::ScriptedRuntime;
use piecework_store::{Store, Watch};
use serde_json::json;
use tokio::{
    sync::mpsc::UnboundedReceiver,
    time::{Instant, sleep_until},
};

use crate::{
    audit::{Audit, Violation, fail_invariant},
    clock::SimulatedClock,
    cluster::{Component, SimulatedCluster},
    faults::{FaultKind, Faults},
    fixture::Fixture,
    journal::Journal,
    network::Network,
    users::Users,
    workload::{PodChange, ServiceAction, TimelineAction, Workload},
};

/// The simulated time after the last fault within which the cluster must be quiescent.
pub const SETTLE_TIMEOUT: Duration = Duration::from_secs(3600);
/// The simulated time for which a quiescent cluster must not write any Job or Pod.
pub const QUIET_PERIOD: Duration = Duration::from_secs(20);
/// Slightly more than the longest retry delay of any component
/// (`piecework_client::informer::RECONNECT_BACKOFF`).
const MAX_BACKOFF: Duration = Duration::from_secs(31);
/// The interval between quiescence checks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before a user retries a create.
const CREATE_RETRY_MILLISECONDS: u64 = 2000;
/// The `activeDeadlineSeconds` given, after healing, to Jobs that could otherwise run forever.
const FALLBACK_DEADLINE_SECONDS: u64 = 300;
/// How many create responses a server crash may lose.
const CREATIONS_IN_FLIGHT: i64 = 8;

/// The state of one simulation run.
pub struct Simulation {
    cluster: SimulatedCluster,
    workload: Workload,
    users: Users,
    commands: Vec<commands::FollowedCommand>,
    /// See [`crate::SimulationReport::verified_results`].
    pub verified_results: usize,
    pub audit: Audit,
    journal: Journal,
    clock: SimulatedClock,
    started_at: Instant,
    changes: Option<Watch>,
    faults_seen: usize,
    cluster_fault_count: u64,
    /// Crashes triggered in the middle of a request.
    crash_requests: UnboundedReceiver<(Component, u64)>,
    restarts: Vec<(Instant, Component)>,
}

/// The next event that the simulation must handle.
enum Wakeup {
    Batch(Option<piecework_store::WatchBatch>),
    Crash(Component, u64),
    Timer,
}

fn harness_error(error: impl ToString) -> Violation {
    Violation { invariant: "the cluster stays operational", details: error.to_string() }
}

impl Simulation {
    /// Generates the cluster and workload of `seed` without starting them.
    pub fn new(
        seed: u64,
        fixture: Arc<Fixture>,
        faults: Faults,
        journal: Journal,
    ) -> Result<Self, Violation> {
        let clock = SimulatedClock::start();
        let (network, crash_requests) = Network::new(faults, clock.clone(), journal.clone());
        let cluster = SimulatedCluster::new(seed, fixture, Arc::clone(&network), clock.clone())
            .map_err(harness_error)?;
        let (client, _) = network.client("users", false);
        let (nodes, controllers) = cluster.size();
        let audit = Audit::new(cluster.ledger.clone());
        Ok(Simulation {
            cluster,
            workload: Workload::new(seed, nodes, controllers)
                .with_policies(seed)
                .with_services(seed)
                .with_sharing(seed)
                .with_commands(seed),
            users: Users::new(client),
            commands: Vec::new(),
            verified_results: 0,
            audit,
            journal,
            clock,
            started_at: Instant::now(),
            changes: None,
            faults_seen: 0,
            cluster_fault_count: 0,
            crash_requests,
            restarts: Vec::new(),
        })
    }

    /// Removes and returns the faults injected so far.
    pub fn take_faults(&self) -> Vec<crate::faults::InjectedFault> {
        std::mem::take(&mut self.cluster.network.faults().injected)
    }

    /// Returns the number of requests sent by controllers and agents.
    pub fn request_count(&self) -> u64 {
        self.cluster.network.faults().request_count()
    }

    /// Runs the simulation to the end.
    ///
    /// # Errors
    ///
    /// Returns the first violated invariant.
    pub async fn run(&mut self) -> Result<(), Violation> {
        self.start_all().await?;
        for (name, weight) in &self.workload.namespaces {
            self.users.create_namespace(name, *weight).await.map_err(harness_error)?;
        }
        for host in self.cluster.hosts() {
            self.workload
                .jobs
                .iter()
                .for_each(|job| host.set_script(&job.container, job.script.clone()));
            self.workload
                .cron_jobs
                .iter()
                .for_each(|cron_job| host.set_script(&cron_job.container, cron_job.script.clone()));
        }
        let mut timeline = std::mem::take(&mut self.workload.timeline);
        timeline.reverse();
        while let Some((time, action)) = timeline.pop() {
            self.audit_until(self.started_at + Duration::from_millis(time)).await?;
            if let Some(retry) = self.perform(action).await? {
                let time = time + CREATE_RETRY_MILLISECONDS;
                if time > self.workload.chaos_ms {
                    continue;
                }
                let position = timeline.partition_point(|(other, _)| *other > time);
                timeline.insert(position, (time, retry));
            }
        }
        self.audit_until(self.started_at + Duration::from_millis(self.workload.chaos_ms)).await?;
        self.heal().await?;
        self.wait_for_quiescence().await?;
        self.check_commands().await?;
        if self.cluster.has_devices() {
            self.check_devices_released().await?;
        }
        Ok(())
    }

    /// Returns the client for the namespace of the Job with this index.
    fn users_of(&self, job: usize) -> Users {
        self.users.in_namespace(self.workload.jobs[job].namespace())
    }

    async fn start_all(&mut self) -> Result<(), Violation> {
        for component in self.cluster.components() {
            self.restart(component).await?;
        }
        Ok(())
    }

    async fn start_server(&mut self) -> Result<(), Violation> {
        let Some(store) = self.cluster.open_store().map_err(harness_error)? else { return Ok(()) };
        let page = store.list("", None, 0, None).await.map_err(harness_error)?;
        if self.audit.revision > 0 {
            self.audit.check_recovery(&page.entries, page.revision)?;
        }
        self.changes = Some(store.watch("", page.revision).await.map_err(harness_error)?);
        self.cluster.start_api().await.map_err(harness_error)
    }

    /// Audits changes and handles crashes and restarts until `deadline`.
    async fn audit_until(&mut self, deadline: Instant) -> Result<(), Violation> {
        loop {
            let restart =
                self.restarts.iter().map(|(time, _)| *time).min().filter(|time| *time < deadline);
            let next = {
                let changes = &mut self.changes;
                let batch = async {
                    match changes {
                        Some(changes) => changes.recv().await,
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    biased;
                    batch = batch => Wakeup::Batch(batch),
                    Some(
                        (component, downtime)
                    ) = self.crash_requests.recv() => Wakeup::Crash(component, downtime),
                    () = sleep_until(restart.unwrap_or(deadline)) => Wakeup::Timer,
                }
            };
            match (next, restart) {
                (Wakeup::Batch(batch), _) => self.audit_batch(batch)?,
                (Wakeup::Crash(component, downtime), _) => {
                    self.crash(component).await?;
                    self.restarts
                        .push((Instant::now() + Duration::from_millis(downtime), component));
                }
                (Wakeup::Timer, Some(now)) => {
                    let due: Vec<Component> = self
                        .restarts
                        .extract_if(.., |(time, _)| *time <= now)
                        .map(|(_, component)| component)
                        .collect();
                    for component in due {
                        self.restart(component).await?;
                    }
                }
                (Wakeup::Timer, None) => break,
            }
        }
        self.check_device_conflicts()?;
        self.cluster.check_alive().await.map_err(harness_error)
    }

    async fn crash(&mut self, component: Component) -> Result<(), Violation> {
        self.journal.record(&self.clock, || format!("crash of {component:?}"));
        match component {
            Component::Server => self.crash_server(),
            _ => self.cluster.crash(component).await.map_err(harness_error),
        }
    }

    async fn restart(&mut self, component: Component) -> Result<(), Violation> {
        self.journal.record(&self.clock, || format!("start of {component:?}"));
        match component {
            Component::Server => self.start_server().await?,
            _ => self.cluster.start(component),
        }
        Ok(())
    }

    fn audit_batch(&mut self, batch: Option<piecework_store::WatchBatch>) -> Result<(), Violation> {
        self.update_allowed_extra_pods();
        match batch {
            Some(Ok(changes)) => {
                self.audit.observe(&changes, &mut |line| self.journal.record(&self.clock, || line))
            }
            Some(Err(error)) => {
                fail_invariant("every change reaches the auditors", error.to_string())
            }
            None => fail_invariant("every change reaches the auditors", "the watch ended"),
        }
    }

    /// Allows extra Pods for each new fault that may have hidden a creation from the controller.
    fn update_allowed_extra_pods(&mut self) {
        let faults = self.cluster.network.faults();
        for fault in &faults.injected[self.faults_seen..] {
            let creation =
                fault.description.starts_with("POST") && fault.description.ends_with("/pods");
            self.audit.allowed_extra_pods += match fault.kind {
                FaultKind::LoseResponse | FaultKind::Duplicate if creation => 1,
                FaultKind::CrashServer => CREATIONS_IN_FLIGHT,
                _ => 0,
            };
        }
        self.faults_seen = faults.injected.len();
    }

    /// Performs an action, and returns it if it must be retried.
    async fn perform(
        &mut self,
        action: TimelineAction,
    ) -> Result<Option<TimelineAction>, Violation> {
        let fault = match action {
            TimelineAction::Crash(Component::Controllers(_)) => Some(FaultKind::CrashControllers),
            TimelineAction::Crash(Component::Agent(_)) => Some(FaultKind::CrashAgent),
            TimelineAction::Crash(Component::Server) => Some(FaultKind::CrashServer),
            TimelineAction::Partition(_) => Some(FaultKind::Partition),
            TimelineAction::ResetHost(_) => Some(FaultKind::ResetHost),
            TimelineAction::ClockJump(_) => Some(FaultKind::ClockJump),
            _ => None,
        };
        if let Some(kind) = fault {
            self.cluster_fault_count += 1;
            if !self.cluster.network.faults().inject(
                format!("cluster#{}", self.cluster_fault_count),
                kind,
                &format!("{action:?}"),
            ) {
                return Ok(None);
            }
        }
        self.journal.record(&self.clock, || format!("action {action:?}"));
        match &action {
            TimelineAction::CreateJob(_)
            | TimelineAction::CreateCronJob(_)
            | TimelineAction::Service(ServiceAction::Create { .. })
            | TimelineAction::CreateConfigMap(_) => {
                return self.create(action).await;
            }
            TimelineAction::Crash(component) => self.crash(*component).await?,
            TimelineAction::Restart(component) => self.restart(*component).await?,
            TimelineAction::Partition(component) => {
                if let Some(client) = component.client_name() {
                    self.cluster.network.partition(client);
                }
            }
            TimelineAction::Reconnect(component) => {
                if let Some(client) = component.client_name() {
                    self.cluster.network.reconnect(client);
                }
            }
            TimelineAction::ResetHost(number) => self.cluster.reset_host(*number),
            TimelineAction::ClockJump(seconds) => self.clock.jump(*seconds),
            TimelineAction::DeleteJob(..)
            | TimelineAction::CancelJob(_)
            | TimelineAction::PatchJob(..)
            | TimelineAction::Service(_)
            | TimelineAction::Pod { .. } => self.modify(&action).await,
        }
        Ok(None)
    }

    async fn create(
        &mut self,
        action: TimelineAction,
    ) -> Result<Option<TimelineAction>, Violation> {
        let outcome = match &action {
            TimelineAction::CreateCronJob(index) => {
                self.users.create_cron_job(&self.workload.cron_jobs[*index].manifest).await
            }
            TimelineAction::CreateJob(index) => {
                let created =
                    self.users_of(*index).create_job(&self.workload.jobs[*index].manifest).await;
                if let Ok(job) = &created {
                    self.follow_command(job.clone()).await?;
                }
                created.map(drop)
            }
            TimelineAction::CreateConfigMap(manifest) => {
                self.users.create_config_map(manifest).await
            }
            TimelineAction::Service(action) => self.users.change_service(action).await,
            _ => return Ok(None),
        };
        match outcome {
            Ok(()) => Ok(None),
            Err(kube::Error::Api(status)) if status.code == 409 => Ok(Some(action)),
            Err(kube::Error::Api(status)) => {
                fail_invariant("the API accepts the workload", status.message.clone())
            }
            Err(_) => Ok(Some(action)),
        }
    }

    /// Modifies or deletes an object. Rejections are expected: the object may be gone or the field
    /// immutable.
    async fn modify(&mut self, action: &TimelineAction) {
        let outcome = match action {
            TimelineAction::DeleteJob(index, policy) => {
                let name = &self.workload.jobs[*index].name;
                self.audit.expect_deletion(name);
                self.users_of(*index).delete_job(name, policy).await
            }
            TimelineAction::CancelJob(index) => {
                self.users_of(*index).cancel_job(&self.workload.jobs[*index].name).await
            }
            TimelineAction::PatchJob(index, spec) => {
                self.users_of(*index).patch_job(&self.workload.jobs[*index].name, spec).await
            }
            TimelineAction::Pod { job, choice, change } => {
                if *change == PodChange::RemoveOwner {
                    // A replacement may run until the Pod is adopted again.
                    self.audit.allowed_extra_pods += 1;
                }
                self.users_of(*job)
                    .change_pod(&self.workload.jobs[*job].name, *choice, *change)
                    .await
            }
            TimelineAction::Service(action) => self.users.change_service(action).await,
            _ => Ok(()),
        };
        if let Err(error) = outcome {
            self.journal.record(&self.clock, || format!("rejected: {error}"));
        }
    }

    fn crash_server(&mut self) -> Result<(), Violation> {
        while let Some(Ok(batch)) = self.changes.as_mut().map(Watch::try_recv) {
            self.audit_batch(Some(batch))?;
        }
        self.changes = None;
        self.cluster.crash_server().map_err(harness_error)
    }

    /// Stops all faults, starts every component and lets every Job run to completion.
    async fn heal(&mut self) -> Result<(), Violation> {
        self.journal.record(&self.clock, || "healed".into());
        self.cluster.network.faults().heal();
        for client in self.cluster.components().into_iter().filter_map(Component::client_name) {
            self.cluster.network.reconnect(client);
        }
        self.start_all().await?;
        for job in &self.workload.jobs {
            // The patch is harmless if the Job is gone or has finished.
            let mut spec = json!({"parallelism": 2, "suspend": false});
            if job.may_retry_forever() {
                spec["activeDeadlineSeconds"] = json!(FALLBACK_DEADLINE_SECONDS);
            }
            let _ = self.users.in_namespace(job.namespace()).patch_job(&job.name, &spec).await;
        }
        for cron_job in &self.workload.cron_jobs {
            let _ = self.users.suspend_cron_job(&cron_job.name).await;
        }
        Ok(())
    }

    async fn wait_for_pending_work(&mut self) -> Result<(), Violation> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        loop {
            self.audit_until(Instant::now() + POLL_INTERVAL).await?;
            match self.audit.describe_pending_work() {
                None => return Ok(()),
                Some(reason) if Instant::now() >= deadline => {
                    return fail_invariant("the cluster becomes quiescent", reason);
                }
                Some(_) => {}
            }
        }
    }

    async fn wait_for_quiescence(&mut self) -> Result<(), Violation> {
        // Components in backoff only appear idle, so wait until they have retried.
        self.audit_until(Instant::now() + MAX_BACKOFF).await?;
        self.wait_for_pending_work().await?;
        self.audit.write_count = 0;
        self.audit_until(Instant::now() + QUIET_PERIOD).await?;
        if self.audit.write_count > 0 {
            return fail_invariant(
                "no writes during quiescence",
                format!("{} writes of workloads and Pods", self.audit.write_count),
            );
        }
        let collect_from_hosts = |accessor: fn(&ScriptedRuntime) -> Vec<String>| -> Vec<String> {
            self.cluster.hosts().flat_map(|host| accessor(&host.scripted)).collect()
        };
        self.audit.check_item_exits()?;
        self.audit.check_webhooks(&self.cluster.webhooks.requests())?;
        self.audit.check_missing_notices()?;
        self.audit.check_final_state(
            &collect_from_hosts(ScriptedRuntime::starts),
            &collect_from_hosts(ScriptedRuntime::running),
        )
    }
}

//! One simulation: users and faults act, then everything heals, and all must come to rest with the right numbers.
//!
//! In: the house, the workload. Out: the first broken law. Never: real time.

use std::{sync::Arc, time::Duration};

use piecework_scripted_runtime::ScriptedRuntime;
use piecework_store::{Store, Watch};
use serde_json::json;
use tokio::{
    sync::mpsc::UnboundedReceiver,
    time::{Instant, sleep_until},
};

use crate::{
    audit::{Audit, Violation, broken},
    clock::SimulatedClock,
    cluster::{Component, House},
    faults::{Faults, Kind},
    fixture::Fixture,
    journal::Journal,
    network::Wire,
    users::Users,
    workload::{Action, PodChange, Workload},
};

/// Simulated time after the last fault within which everything must be at rest.
pub const SETTLING: Duration = Duration::from_secs(3600);
/// Simulated time at rest in which no Job and no Pod is written.
pub const CALM: Duration = Duration::from_secs(20);
/// The longest that any part waits before it asks again (`piecework_client::informer::RECONNECT`), and a little.
const LONGEST_BACKOFF: Duration = Duration::from_secs(31);
/// How often the auditors look whether everything is at rest.
const LOOK: Duration = Duration::from_secs(1);
/// Users try again to create a Job after this long.
const CREATE_RETRY_MILLISECONDS: u64 = 2000;
/// Deadline, from its start on, of a Job that could go on for ever after all faults have ended.
const LAST_DEADLINE_SECONDS: u64 = 300;
/// Creations whose answers a crash of the server may swallow.
const CREATIONS_IN_FLIGHT: i64 = 8;

pub struct Simulation {
    house: House,
    workload: Workload,
    users: Users,
    pub audit: Audit,
    journal: Journal,
    clock: SimulatedClock,
    begun: Instant,
    changes: Option<Watch>,
    faults_seen: usize,
    crashes: u64,
    /// Crashes in the middle of a request.
    wanted: UnboundedReceiver<(Component, u64)>,
    restarts: Vec<(Instant, Component)>,
}

/// What the simulation has to do next.
enum Next {
    Batch(Option<piecework_store::Batch>),
    Crash(Component, u64),
    Time,
}

fn harness(error: impl ToString) -> Violation {
    Violation { law: "the house stands", details: error.to_string() }
}

impl Simulation {
    pub fn new(seed: u64, fixture: Arc<Fixture>, faults: Faults, journal: Journal) -> Result<Self, Violation> {
        let clock = SimulatedClock::start();
        let (wire, wanted) = Wire::new(faults, clock.clone(), journal.clone());
        let house = House::new(seed, fixture, Arc::clone(&wire), clock.clone()).map_err(harness)?;
        let (client, _) = wire.client("users", false);
        let (nodes, controllers) = house.size();
        Ok(Simulation {
            house,
            workload: Workload::new(seed, nodes, controllers),
            users: Users::new(client),
            audit: Audit::default(),
            journal,
            clock,
            begun: Instant::now(),
            changes: None,
            faults_seen: 0,
            crashes: 0,
            wanted,
            restarts: Vec::new(),
        })
    }

    pub fn take_faults(&self) -> Vec<crate::faults::Injected> {
        std::mem::take(&mut self.house.wire.faults().injected)
    }

    /// Requests of controllers and agents so far.
    pub fn requests(&self) -> u64 {
        self.house.wire.faults().requests()
    }

    pub async fn run(&mut self) -> Result<(), Violation> {
        self.start_all().await?;
        for machine in self.house.machines() {
            self.workload.jobs.iter().for_each(|job| machine.script(&job.container, job.script.clone()));
            self.workload.cron_jobs.iter().for_each(|cron_job| machine.script(&cron_job.container, cron_job.script.clone()));
        }
        let mut timeline = std::mem::take(&mut self.workload.timeline);
        timeline.reverse();
        while let Some((at, action)) = timeline.pop() {
            self.follow_until(self.begun + Duration::from_millis(at)).await?;
            if let Some(again) = self.act(action).await? {
                let at = at + CREATE_RETRY_MILLISECONDS;
                if at > self.workload.chaos {
                    continue;
                }
                let place = timeline.partition_point(|(other, _)| *other > at);
                timeline.insert(place, (at, again));
            }
        }
        self.follow_until(self.begun + Duration::from_millis(self.workload.chaos)).await?;
        self.heal().await?;
        self.come_to_rest().await
    }

    async fn start_all(&mut self) -> Result<(), Violation> {
        for component in self.house.components() {
            self.restart(component).await?;
        }
        Ok(())
    }

    async fn start_server(&mut self) -> Result<(), Violation> {
        let Some(store) = self.house.open_store().map_err(harness)? else { return Ok(()) };
        let page = store.list("", None, 0, None).await.map_err(harness)?;
        if self.audit.revision > 0 {
            self.audit.compare(&page.entries, page.revision)?;
        }
        self.changes = Some(store.watch("", page.revision).await.map_err(harness)?);
        self.house.start_api().await.map_err(harness)
    }

    /// Audits everything that happens until then.
    async fn follow_until(&mut self, until: Instant) -> Result<(), Violation> {
        loop {
            let restart = self.restarts.iter().map(|(at, _)| *at).min().filter(|at| *at < until);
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
                    batch = batch => Next::Batch(batch),
                    Some((component, downtime)) = self.wanted.recv() => Next::Crash(component, downtime),
                    () = sleep_until(restart.unwrap_or(until)) => Next::Time,
                }
            };
            match (next, restart) {
                (Next::Batch(batch), _) => self.take(batch)?,
                (Next::Crash(component, downtime), _) => {
                    self.crash(component).await?;
                    self.restarts.push((Instant::now() + Duration::from_millis(downtime), component));
                }
                (Next::Time, Some(now)) => {
                    let due: Vec<Component> = self.restarts.extract_if(.., |(at, _)| *at <= now).map(|(_, component)| component).collect();
                    for component in due {
                        self.restart(component).await?;
                    }
                }
                (Next::Time, None) => break,
            }
        }
        self.house.check_alive().await.map_err(harness)
    }

    async fn crash(&mut self, component: Component) -> Result<(), Violation> {
        self.journal.note(&self.clock, || format!("crash of {component:?}"));
        match component {
            Component::Server => self.crash_server(),
            _ => self.house.crash(component).await.map_err(harness),
        }
    }

    async fn restart(&mut self, component: Component) -> Result<(), Violation> {
        self.journal.note(&self.clock, || format!("start of {component:?}"));
        match component {
            Component::Server => self.start_server().await?,
            _ => self.house.start(component),
        }
        Ok(())
    }

    fn take(&mut self, batch: Option<piecework_store::Batch>) -> Result<(), Violation> {
        self.surplus();
        match batch {
            Some(Ok(changes)) => self.audit.take(&changes, &mut |line| self.journal.note(&self.clock, || line)),
            Some(Err(error)) => broken("every change reaches the auditors", error.to_string()),
            None => broken("every change reaches the auditors", "the watch ended"),
        }
    }

    /// Pods that may exist beyond parallelism because somebody was not told of their creation.
    fn surplus(&mut self) {
        let faults = self.house.wire.faults();
        for fault in &faults.injected[self.faults_seen..] {
            let creation = fault.what.starts_with("POST") && fault.what.ends_with("/pods");
            self.audit.surplus += match fault.kind {
                Kind::LoseAnswer | Kind::Duplicate if creation => 1,
                Kind::CrashServer => CREATIONS_IN_FLIGHT,
                _ => 0,
            };
        }
        self.faults_seen = faults.injected.len();
    }

    /// Does it; answers with what has to be tried again.
    async fn act(&mut self, action: Action) -> Result<Option<Action>, Violation> {
        let fault = match action {
            Action::Crash(Component::Controllers(_)) => Some(Kind::CrashControllers),
            Action::Crash(Component::Agent(_)) => Some(Kind::CrashAgent),
            Action::Crash(Component::Server) => Some(Kind::CrashServer),
            Action::CutOff(_) => Some(Kind::CutOff),
            Action::ResetMachine(_) => Some(Kind::ResetMachine),
            Action::Leap(_) => Some(Kind::ClockJump),
            _ => None,
        };
        if let Some(kind) = fault {
            self.crashes += 1;
            if !self.house.wire.faults().inject(format!("house#{}", self.crashes), kind, &format!("{action:?}")) {
                return Ok(None);
            }
        }
        self.journal.note(&self.clock, || format!("action {action:?}"));
        match &action {
            Action::CreateJob(_) | Action::CreateCronJob(_) => return self.create(action).await,
            Action::Crash(component) => self.crash(*component).await?,
            Action::Restart(component) => self.restart(*component).await?,
            Action::CutOff(component) => {
                if let Some(client) = component.client() {
                    self.house.wire.cut_off(client);
                }
            }
            Action::Reconnect(component) => {
                if let Some(client) = component.client() {
                    self.house.wire.reconnect(client);
                }
            }
            Action::ResetMachine(number) => self.house.reset_machine(*number),
            Action::Leap(seconds) => self.clock.leap(*seconds),
            Action::DeleteJob(..) | Action::ChangeJob(..) | Action::Pod { .. } => self.meddle(&action).await,
        }
        Ok(None)
    }

    async fn create(&mut self, action: Action) -> Result<Option<Action>, Violation> {
        let outcome = match &action {
            Action::CreateCronJob(index) => self.users.create_cron_job(&self.workload.cron_jobs[*index].manifest).await,
            Action::CreateJob(index) => self.users.create_job(&self.workload.jobs[*index].manifest).await,
            _ => return Ok(None),
        };
        match outcome {
            Ok(()) => Ok(None),
            Err(kube::Error::Api(status)) if status.code == 409 => Ok(Some(action)),
            Err(kube::Error::Api(status)) => broken("the API accepts the workload", status.message.clone()),
            Err(_) => Ok(Some(action)),
        }
    }

    /// Changes of what exists. A refusal (it is gone, or may not be changed so) is no fault.
    async fn meddle(&mut self, action: &Action) {
        let outcome = match action {
            Action::DeleteJob(index, policy) => {
                let name = &self.workload.jobs[*index].name;
                self.audit.deletion_asked(name);
                self.users.delete_job(name, policy).await
            }
            Action::ChangeJob(index, spec) => self.users.change_job(&self.workload.jobs[*index].name, spec).await,
            Action::Pod { job, choice, change } => {
                if *change == PodChange::TakeOwner {
                    // Until it is adopted again, another one takes its place.
                    self.audit.surplus += 1;
                }
                self.users.change_pod(&self.workload.jobs[*job].name, *choice, *change).await
            }
            _ => Ok(()),
        };
        if let Err(error) = outcome {
            self.journal.note(&self.clock, || format!("refused: {error}"));
        }
    }

    fn crash_server(&mut self) -> Result<(), Violation> {
        while let Some(Ok(batch)) = self.changes.as_mut().map(Watch::try_recv) {
            self.take(Some(batch))?;
        }
        self.changes = None;
        self.house.crash_server().map_err(harness)
    }

    /// Everything runs, nothing is lost any more, and every Job may run.
    async fn heal(&mut self) -> Result<(), Violation> {
        self.journal.note(&self.clock, || "healed".into());
        self.house.wire.faults().heal();
        for client in self.house.components().into_iter().filter_map(Component::client) {
            self.house.wire.reconnect(client);
        }
        self.start_all().await?;
        for job in &self.workload.jobs {
            // A Job that is gone or has ended takes no harm.
            let mut spec = json!({"parallelism": 2, "suspend": false});
            if job.forgives_for_ever() {
                spec["activeDeadlineSeconds"] = json!(LAST_DEADLINE_SECONDS);
            }
            let _ = self.users.change_job(&job.name, &spec).await;
        }
        for cron_job in &self.workload.cron_jobs {
            let _ = self.users.suspend_cron_job(&cron_job.name).await;
        }
        Ok(())
    }

    async fn come_to_rest(&mut self) -> Result<(), Violation> {
        // Who was refused for long asks again only after a while; until then nothing is at rest, it only looks like it.
        self.follow_until(Instant::now() + LONGEST_BACKOFF).await?;
        let deadline = Instant::now() + SETTLING;
        loop {
            self.follow_until(Instant::now() + LOOK).await?;
            match self.audit.unsettled() {
                None => break,
                Some(why) if Instant::now() >= deadline => return broken("everything comes to rest", why),
                Some(_) => {}
            }
        }
        self.audit.busy = 0;
        self.follow_until(Instant::now() + CALM).await?;
        if self.audit.busy > 0 {
            return broken("at rest nothing is written", format!("{} writes of Jobs and Pods", self.audit.busy));
        }
        let all = |of: fn(&ScriptedRuntime) -> Vec<String>| -> Vec<String> {
            self.house.machines().flat_map(|machine| of(&machine.scripted)).collect()
        };
        self.audit.settle(&all(ScriptedRuntime::starts), &all(ScriptedRuntime::running))
    }
}

//! A fake [`Runtime`] for tests, simulation and benchmarks.
//!
//! Containers follow a [`Behaviour`] on tokio's pausable clock, or exit when the test calls
//! [`ScriptedRuntime::finish`]. No process or thread is started, and runs are deterministic.
//!
//! # Examples
//!
//! ```
//! use std::time::Duration;
//!
//! use piecework_scripted_runtime::{Behaviour, ScriptedExit, ScriptedRuntime};
//!
//! let runtime = ScriptedRuntime::new(jiff::Timestamp::UNIX_EPOCH);
//! // Containers of this image fail after 30 seconds.
//! runtime.script("failing", Behaviour::exit_after(Duration::from_secs(30), ScriptedExit::Code(1)));
//! assert!(runtime.running().is_empty());
//! ```

mod behaviour;
mod exec;

use std::{collections::BTreeMap, sync::Arc};

use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use piecework_runtime::{
    ContainerSpec, ContainerState, ContainerStatus, Duplex, Error, ExecSpec, Exit, Process,
    Runtime, SandboxSpec, SandboxStatus,
};
use tokio::{sync::watch, time::Instant};

pub use self::behaviour::{Behaviour, ScriptedExit};

/// The first two octets of Pod IPs. The last two are a sandbox counter.
const ADDRESS_PREFIX: &str = "10.254";

/// The only open port of a scripted sandbox. It echoes everything.
pub const ECHO_PORT: u16 = 7;

/// The fake runtime, which is also the test's control handle. Clones share state, so a clone can
/// model a restarted agent.
#[derive(Clone)]
pub struct ScriptedRuntime {
    host: Arc<Mutex<HostState>>,
    started: Instant,
    epoch: Timestamp,
}

#[derive(Default)]
struct HostState {
    behaviours: BTreeMap<String, Behaviour>,
    fallback: Behaviour,
    sandboxes: BTreeMap<String, Sandbox>,
    allocated_addresses: u32,
    /// Container IDs in start order.
    starts: Vec<String>,
    skip_start_history: bool,
    signals: Vec<(String, i32)>,
    pending_start_failures: BTreeMap<String, u32>,
}

struct Sandbox {
    spec: SandboxSpec,
    ip: Option<String>,
    created_at: Timestamp,
    containers: BTreeMap<String, Container>,
}

struct Container {
    spec: ContainerSpec,
    behaviour: Behaviour,
    state: watch::Sender<ContainerState>,
    /// Number of signals received.
    signals: watch::Sender<usize>,
}

impl ScriptedRuntime {
    /// Creates a runtime whose wall clock starts at `epoch`. By default every container exits
    /// immediately with code 0.
    pub fn new(epoch: Timestamp) -> Self {
        ScriptedRuntime { host: Arc::default(), started: Instant::now(), epoch }
    }

    /// Disables the [`Self::starts`] history, which grows with every container and would distort
    /// memory measurements.
    pub fn without_start_history(self) -> Self {
        self.host.lock().skip_start_history = true;
        self
    }

    fn now(&self) -> Timestamp {
        let elapsed =
            SignedDuration::try_from(self.started.elapsed()).unwrap_or(SignedDuration::ZERO);
        self.epoch.checked_add(elapsed).unwrap_or(Timestamp::MAX)
    }

    /// Sets the behaviour of future containers of `image`. A key of the form `name:NAME` matches
    /// the container name instead, and takes precedence.
    pub fn script(&self, image: &str, behaviour: Behaviour) {
        self.host.lock().behaviours.insert(image.to_owned(), behaviour);
    }

    /// Sets the behaviour of containers that match no script.
    pub fn script_default(&self, behaviour: Behaviour) {
        self.host.lock().fallback = behaviour;
    }

    /// Makes the next `times` starts of `image` fail with [`Error::Failed`] before any state is
    /// recorded.
    pub fn fail_next_starts(&self, image: &str, times: u32) {
        self.host.lock().pending_start_failures.insert(image.to_owned(), times);
    }

    /// Makes a container exit now. Returns `false` if it is not running.
    pub fn finish(&self, id: &str, outcome: ScriptedExit) -> bool {
        let now = self.now();
        let host = self.host.lock();
        host.container(id).is_some_and(|container| container.terminate(&outcome, now))
    }

    /// Marks every running container as lost, as after a host reset.
    pub fn lose_all(&self) {
        let now = self.now();
        let host = self.host.lock();
        for container in host.sandboxes.values().flat_map(|sandbox| sandbox.containers.values()) {
            container.terminate(&ScriptedExit::Lost, now);
        }
    }

    /// Returns the IDs of the running containers, ordered by sandbox and ID.
    pub fn running(&self) -> Vec<String> {
        let host = self.host.lock();
        let containers = host.sandboxes.values().flat_map(|sandbox| &sandbox.containers);
        containers
            .filter(|(_, container)| container.is_running())
            .map(|(id, _)| id.clone())
            .collect()
    }

    /// Returns the IDs of all containers ever started, in start order.
    pub fn starts(&self) -> Vec<String> {
        self.host.lock().starts.clone()
    }

    /// Returns all signals sent to running containers.
    pub fn signals(&self) -> Vec<(String, i32)> {
        self.host.lock().signals.clone()
    }

    /// Waits until the container has received a signal.
    pub async fn wait_for_signal(&self, id: &str) {
        let mut signals = match self.host.lock().container(id) {
            Some(container) => container.signals.subscribe(),
            None => return,
        };
        // An error means that the container is gone.
        let _ = signals.wait_for(|count| *count > 0).await;
    }

    /// Returns the spec that a container was started with.
    pub fn spec(&self, id: &str) -> Option<ContainerSpec> {
        self.host.lock().container(id).map(|container| container.spec.clone())
    }

    /// Makes a container exit after a delay.
    fn schedule_exit(&self, id: String, after: std::time::Duration, outcome: ScriptedExit) {
        let runtime = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(after).await;
            runtime.finish(&id, outcome);
        });
    }
}

impl HostState {
    fn container(&self, id: &str) -> Option<&Container> {
        self.sandboxes.values().find_map(|sandbox| sandbox.containers.get(id))
    }

    fn find_behaviour(&self, spec: &ContainerSpec) -> Behaviour {
        let by_name = self.behaviours.get(&format!("name:{}", spec.name));
        by_name.or_else(|| self.behaviours.get(&spec.image)).unwrap_or(&self.fallback).clone()
    }
}

impl Container {
    fn is_running(&self) -> bool {
        matches!(*self.state.borrow(), ContainerState::Running { .. })
    }

    /// Records the exit. Returns `false` if the container has already exited.
    fn terminate(&self, outcome: &ScriptedExit, now: Timestamp) -> bool {
        self.state.send_if_modified(|state| {
            let ContainerState::Running { started_at } = *state else { return false };
            *state = ContainerState::Exited(outcome.to_exit(Some(started_at), now));
            true
        })
    }

    fn status(&self) -> ContainerStatus {
        ContainerStatus {
            id: self.spec.id.clone(),
            name: self.spec.name.clone(),
            attempt: self.spec.attempt,
            image: self.spec.image.clone(),
            image_id: self.spec.image_id.clone(),
            state: self.state.borrow().clone(),
        }
    }
}

impl Sandbox {
    fn status(&self) -> SandboxStatus {
        SandboxStatus {
            id: self.spec.id.clone(),
            ip: self.ip.clone(),
            created_at: self.created_at,
            containers: self
                .containers
                .iter()
                .map(|(id, container)| (id.clone(), container.status()))
                .collect(),
        }
    }
}

#[async_trait::async_trait]
impl Runtime for ScriptedRuntime {
    fn version(&self) -> String {
        concat!("scripted://", env!("CARGO_PKG_VERSION")).to_owned()
    }

    async fn create_sandbox(&self, spec: &SandboxSpec) -> Result<SandboxStatus, Error> {
        let now = self.now();
        let mut host = self.host.lock();
        if let Some(sandbox) = host.sandboxes.get(&spec.id) {
            return Ok(sandbox.status());
        }
        host.allocated_addresses += u32::from(spec.own_network);
        let ip = spec.own_network.then(|| {
            format!(
                "{ADDRESS_PREFIX}.{}.{}",
                host.allocated_addresses >> 8 & 0xff,
                host.allocated_addresses & 0xff
            )
        });
        let sandbox =
            Sandbox { spec: spec.clone(), ip, created_at: now, containers: BTreeMap::new() };
        let status = sandbox.status();
        host.sandboxes.insert(spec.id.clone(), sandbox);
        Ok(status)
    }

    async fn remove_sandbox(&self, id: &str) -> Result<(), Error> {
        let now = self.now();
        let removed = self.host.lock().sandboxes.remove(id);
        for container in removed.iter().flat_map(|sandbox| sandbox.containers.values()) {
            container.terminate(&ScriptedExit::Signal(libc::SIGKILL), now);
        }
        Ok(())
    }

    async fn start_container(&self, spec: &ContainerSpec) -> Result<ContainerStatus, Error> {
        let now = self.now();
        let mut guard = self.host.lock();
        let host = &mut *guard;
        let behaviour = host.find_behaviour(spec);
        let sandbox = host
            .sandboxes
            .get_mut(&spec.sandbox)
            .ok_or_else(|| Error::NotFound(spec.sandbox.clone()))?;
        if let Some(container) = sandbox.containers.get(&spec.id) {
            return Ok(container.status());
        }
        if let Some(times) =
            host.pending_start_failures.get_mut(&spec.image).filter(|times| **times > 0)
        {
            *times -= 1;
            return Err(Error::Failed(format!("scripted start failure for image {}", spec.image)));
        }
        let state = match &behaviour.end {
            Some((after, ScriptedExit::StartError(text))) if after.is_zero() => {
                ContainerState::Exited(Exit::start_error(text.clone(), now))
            }
            Some((after, outcome)) if after.is_zero() => {
                ContainerState::Exited(outcome.to_exit(Some(now), now))
            }
            _ => ContainerState::Running { started_at: now },
        };
        let timer = behaviour.end.clone().filter(|(after, _)| !after.is_zero());
        let container = Container {
            spec: spec.clone(),
            behaviour,
            state: watch::Sender::new(state),
            signals: watch::Sender::new(0),
        };
        let status = container.status();
        sandbox.containers.insert(spec.id.clone(), container);
        if !host.skip_start_history {
            host.starts.push(spec.id.clone());
        }
        drop(guard);
        if let Some((after, outcome)) = timer {
            self.schedule_exit(spec.id.clone(), after, outcome);
        }
        Ok(status)
    }

    async fn wait_container(&self, id: &str) -> Result<Exit, Error> {
        let mut state = match self.host.lock().container(id) {
            Some(container) => container.state.subscribe(),
            None => return Err(Error::NotFound(id.to_owned())),
        };
        loop {
            if let ContainerState::Exited(exit) = &*state.borrow_and_update() {
                return Ok(exit.clone());
            }
            if state.changed().await.is_err() {
                // The container was removed; the channel still holds its exit.
                if let ContainerState::Exited(exit) = &*state.borrow() {
                    return Ok(exit.clone());
                }
                return Err(Error::NotFound(id.to_owned()));
            }
        }
    }

    async fn signal_container(&self, id: &str, signal: i32) -> Result<(), Error> {
        let (reaction, delay) = {
            let mut host = self.host.lock();
            let container = host.container(id).ok_or_else(|| Error::NotFound(id.to_owned()))?;
            if !container.is_running() {
                return Ok(());
            }
            let reaction = container.behaviour.react_to_signal(signal);
            container.signals.send_modify(|count| *count += 1);
            host.signals.push((id.to_owned(), signal));
            match reaction {
                Some((delay, outcome)) => (outcome, delay),
                None => return Ok(()),
            }
        };
        if delay.is_zero() {
            self.finish(id, reaction);
        } else {
            self.schedule_exit(id.to_owned(), delay, reaction);
        }
        Ok(())
    }

    async fn exec(&self, id: &str, spec: &ExecSpec) -> Result<Process, Error> {
        match self.host.lock().container(id) {
            Some(container) if container.is_running() => exec::run(spec),
            _ => Err(Error::NotFound(id.to_owned())),
        }
    }

    async fn dial(&self, sandbox: &str, port: u16) -> Result<Box<dyn Duplex>, Error> {
        match (self.host.lock().sandboxes.contains_key(sandbox), port) {
            (false, _) => Err(Error::NotFound(sandbox.to_owned())),
            (true, ECHO_PORT) => Ok(Box::new(exec::spawn_echo_peer())),
            (true, _) => {
                Err(Error::Failed(format!("connect to port {port} in the Pod: connection refused")))
            }
        }
    }

    async fn list(&self) -> Result<Vec<SandboxStatus>, Error> {
        Ok(self.host.lock().sandboxes.values().map(Sandbox::status).collect())
    }
}

#[cfg(test)]
mod tests;

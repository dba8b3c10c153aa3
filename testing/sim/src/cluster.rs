//! The simulated cluster: an API server, controllers and agents, each of which can crash and
//! restart.
//!
//! Components communicate over the fault-injecting network. No request of a crashed component
//! reaches the server.

use std::{fmt::Display, path::PathBuf, sync::Arc};

use piecework_agent::{DeviceConfig, Options as NodeOptions};
use piecework_apiserver::{ApiServer, HistoryMode, Options as ServerOptions};
use piecework_client::clock::Clock;
use piecework_controllers::{
    Options as ControllerOptions, SchedulingOrder, limits::RECENT_DECODED_OBJECTS,
};
use piecework_history::Archive;
use piecework_store::EmbeddedStore;
use tokio::{
    sync::watch,
    task::{JoinError, JoinHandle},
};

use crate::{
    clock::SimulatedClock,
    devices,
    disk::Disk,
    fixture::Fixture,
    host::SimulatedHost,
    ledger::Ledger,
    network::{Link, Network},
    random::Random,
    webhooks::WebhookReceiver,
    workload::{uses_commands, uses_extensions, uses_sharing},
};

/// Choices for a node's Pod capacity. The small ones leave Pods pending.
const MAX_PODS: [u32; 4] = [2, 4, 10, 110];
/// The Pod capacity of nodes with long-running Pods, which must leave room for the Jobs.
const SERVICE_MAX_PODS: u32 = 110;
/// Choices for how many cached objects stay decoded. No workload reaches the default.
const DECODED_OBJECTS: [usize; 4] = [0, 1, RECENT_DECODED_OBJECTS, RECENT_DECODED_OBJECTS];
/// Node names, which are also the agents' client names.
const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];
/// The controllers' client names. Multiple instances compete for a Lease.
const CONTROLLERS: [&str; 2] = ["controllers-1", "controllers-2"];

/// A component that can crash or be partitioned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Component {
    /// The controller instance with this index.
    Controllers(usize),
    /// The agent of the node with this index.
    Agent(usize),
    Server,
}

impl Component {
    /// Returns the component's client name, or `None` for the server.
    pub fn client_name(self) -> Option<&'static str> {
        match self {
            Component::Controllers(index) => CONTROLLERS.get(index).copied(),
            Component::Agent(index) => NODES.get(index).copied(),
            Component::Server => None,
        }
    }

    /// Returns the component that a client name belongs to.
    pub fn from_client(client: &str) -> Component {
        let position_in = |names: &[&str]| names.iter().position(|name| *name == client);
        position_in(&NODES)
            .map(Component::Agent)
            .unwrap_or(Component::Controllers(position_in(&CONTROLLERS).unwrap_or(0)))
    }
}

struct RunningComponent<T> {
    link: Arc<Link>,
    task: JoinHandle<T>,
    /// Dropping this would shut the agent down.
    _stop: Option<watch::Sender<bool>>,
}

impl<T> RunningComponent<T> {
    /// Aborts the component. Its in-flight requests get no response.
    async fn crash(self) -> Result<(), String> {
        self.link.cut();
        self.task.abort();
        match self.task.await {
            Err(error) if error.is_panic() => Err(describe_panic(error)),
            Err(_) => Ok(()),
            Ok(_) => Err("a component exited unexpectedly".into()),
        }
    }
}

/// A simulated node.
struct SimulatedNode {
    host: Arc<SimulatedHost>,
    agent: Option<RunningComponent<Result<(), piecework_agent::Error>>>,
    max_pods: u32,
}

/// The components of one simulation.
pub struct SimulatedCluster {
    seed: u64,
    fixture: Arc<Fixture>,
    pub network: Arc<Network>,
    pub clock: SimulatedClock,
    pub disk: Disk,
    pub ledger: Ledger,
    pub webhooks: Arc<WebhookReceiver>,
    store: Option<Arc<EmbeddedStore>>,
    /// The Job history, if the seed uses it. It survives server crashes.
    pub archive: Option<Arc<Archive>>,
    controllers: Vec<Option<RunningComponent<()>>>,
    nodes: Vec<SimulatedNode>,
    /// The CDI directories of every node. Empty if nodes have no devices.
    cdi_spec_dirs: Vec<PathBuf>,
    scheduling_order: SchedulingOrder,
    /// Applies to controllers that start later.
    pub retires_commands: bool,
    history_changes: usize,
    /// Number of controller starts, which gives each a unique leader election identity.
    controller_starts: u64,
}

fn error_message(error: impl Display) -> String {
    error.to_string()
}

fn describe_panic(error: JoinError) -> String {
    let payload = error.into_panic();
    let message = payload
        .downcast_ref::<String>()
        .cloned()
        .or_else(|| payload.downcast_ref::<&str>().map(|text| (*text).to_owned()));
    format!("a component panicked: {}", message.unwrap_or_default())
}

impl SimulatedCluster {
    /// Creates a cluster whose size and store history length are drawn from `seed`. No component is
    /// started.
    pub fn new(
        seed: u64,
        fixture: Arc<Fixture>,
        network: Arc<Network>,
        clock: SimulatedClock,
    ) -> Result<Self, String> {
        // The label is part of the seed: changing it would invalidate `seeds.txt`.
        let mut random = Random::new(seed, "house", 0);
        // A short history makes watches expire after a disconnection.
        let history_changes = random.pick(&[40, 400, 100_000]);
        let nodes = random.pick(&[1, 1, 2, 3]);
        let ledger = Ledger::default();
        let node = |index: usize, random: &mut Random| SimulatedNode {
            host: Arc::new(SimulatedHost::new(seed, NODES[index], &ledger)),
            agent: None,
            max_pods: random.pick(if crate::workload::uses_services(seed) {
                &[SERVICE_MAX_PODS][..]
            } else {
                &MAX_PODS
            }),
        };
        let nodes = (0..nodes).map(|index| node(index, &mut random)).collect();
        let controllers = (0..random.pick(&[1, 1, 2])).map(|_| None).collect();
        let has_history = uses_extensions(seed) || uses_commands(seed);
        let mut cluster = SimulatedCluster {
            seed,
            fixture,
            network,
            clock,
            disk: Disk::new().map_err(error_message)?,
            ledger,
            webhooks: Arc::default(),
            store: None,
            archive: has_history.then(|| Arc::new(Archive::in_memory())),
            controllers,
            nodes,
            cdi_spec_dirs: Vec::new(),
            scheduling_order: SchedulingOrder::default(),
            retires_commands: false,
            history_changes,
            controller_starts: 0,
        };
        if uses_sharing(seed) {
            cluster.add_devices()?;
        }
        Ok(cluster)
    }

    fn add_devices(&mut self) -> Result<(), String> {
        let directory = self.disk.path("cdi");
        devices::write_spec(&directory).map_err(error_message)?;
        self.cdi_spec_dirs = vec![directory];
        Ok(())
    }

    /// Returns whether the nodes have devices.
    pub fn has_devices(&self) -> bool {
        !self.cdi_spec_dirs.is_empty()
    }

    /// Replaces the components drawn from the seed with one controller instance and reliable nodes
    /// that have devices. Call this before starting any.
    #[cfg(test)]
    pub fn reconfigure(
        &mut self,
        nodes: usize,
        max_pods: u32,
        order: SchedulingOrder,
    ) -> Result<(), String> {
        let build_node = |name| SimulatedNode {
            host: Arc::new(
                SimulatedHost::new(self.seed, name, &self.ledger).without_start_faults(),
            ),
            agent: None,
            max_pods,
        };
        self.nodes = NODES.into_iter().take(nodes).map(build_node).collect();
        self.controllers = vec![None];
        self.scheduling_order = order;
        self.add_devices()
    }

    /// Returns the numbers of nodes and controller instances.
    pub fn size(&self) -> (usize, usize) {
        (self.nodes.len(), self.controllers.len())
    }

    /// Returns the host of each node.
    pub fn hosts(&self) -> impl Iterator<Item = &SimulatedHost> {
        self.nodes.iter().map(|node| node.host.as_ref())
    }

    /// Returns all components except the server.
    fn client_components(&self) -> Vec<Component> {
        let (nodes, controllers) = self.size();
        (0..controllers)
            .map(Component::Controllers)
            .chain((0..nodes).map(Component::Agent))
            .collect()
    }

    /// Returns all components in start order.
    pub fn components(&self) -> Vec<Component> {
        [Component::Server].into_iter().chain(self.client_components()).collect()
    }

    /// Opens the store, or returns `None` if it is already open.
    pub fn open_store(&mut self) -> Result<Option<Arc<EmbeddedStore>>, String> {
        if self.store.is_some() {
            return Ok(None);
        }
        let store = self.disk.open(self.history_changes)?;
        self.store = Some(Arc::clone(&store));
        Ok(Some(store))
    }

    /// Starts the API server on the open store.
    ///
    /// # Errors
    ///
    /// Fails if the store is not open or the server cannot be initialized.
    pub async fn start_api(&mut self) -> Result<(), String> {
        let Some(store) = self.store.clone() else { return Err("the store is not open".into()) };
        let options = ServerOptions {
            store,
            advertise: "127.0.0.1:6443".into(),
            kubelet_client: self.fixture.kubelet_client.clone(),
            token_key: self.fixture.token_key.clone(),
        };
        let clock = self.clock.clone();
        let identifiers =
            Random::new(self.seed, "identifiers", u64::from(self.disk.generation())).next();
        let server = ApiServer::with_seed(options, Arc::new(move || clock.now()), identifiers)
            .await
            .map_err(error_message)?;
        server.publish_root_ca(&self.fixture.ca_pem).await.map_err(error_message)?;
        if let Some(archive) = &self.archive {
            server.set_history(Arc::clone(archive), HistoryMode::Server).await;
        }
        self.network.serve(server);
        Ok(())
    }

    /// Simulates a power loss: connections break and unsynced writes are lost.
    pub fn crash_server(&mut self) -> Result<(), String> {
        if self.store.is_none() {
            return Ok(());
        }
        self.network.take_down();
        self.disk.crash().map_err(error_message)?;
        self.store = None;
        Ok(())
    }

    /// Starts a controller instance or an agent, unless it is already running.
    pub fn start(&mut self, component: Component) {
        match component {
            Component::Controllers(index) => self.start_controllers(index),
            Component::Agent(index) => self.start_agent(index),
            Component::Server => {}
        }
    }

    fn start_controllers(&mut self, index: usize) {
        let is_single_instance = self.controllers.len() == 1;
        let Some(slot) = self.controllers.get_mut(index).filter(|slot| slot.is_none()) else {
            return;
        };
        let (client, link) = self.network.client(CONTROLLERS[index], true);
        let clock: Arc<dyn Clock> = Arc::new(self.clock.clone());
        self.controller_starts += 1;
        let identity = format!("{}-{}", CONTROLLERS[index], self.controller_starts);
        let options = ControllerOptions {
            local_zone: || jiff::tz::TimeZone::UTC,
            webhooks: self.webhooks.to_options(),
            scheduling_order: self.scheduling_order,
            retirement_check: self
                .retires_commands
                .then_some(piecework_jobs::verdict::check_retirement),
            recent_decoded_objects: Random::new(self.seed, "packing", 0).pick(&DECODED_OBJECTS),
            ..ControllerOptions::default()
        };
        let task = tokio::spawn(async move {
            if is_single_instance {
                piecework_controllers::run(client, clock, options).await;
            } else {
                let elector = piecework_controllers::create_elector(
                    &client,
                    &piecework_controllers::Scope::Everything,
                    Arc::clone(&clock),
                    identity,
                );
                piecework_controllers::run_elected(&elector, client, clock, options).await;
            }
        });
        *slot = Some(RunningComponent { link, task, _stop: None });
    }

    fn start_agent(&mut self, index: usize) {
        let Some(node) = self.nodes.get_mut(index).filter(|node| node.agent.is_none()) else {
            return;
        };
        let name = NODES[index];
        let (client, link) = self.network.client(name, true);
        let options = NodeOptions {
            node_name: name.into(),
            data_dir: self.disk.path(name),
            runner_cache: None,
            cluster: None,
            tls: self.fixture.agent_tls.clone(),
            registration: Default::default(),
            registered: None,
            max_pods: node.max_pods,
            devices: DeviceConfig {
                spec_dirs: self.cdi_spec_dirs.clone(),
                ..DeviceConfig::default()
            },
            housekeeping: None,
            host_shutdown: Default::default(),
            holds: Default::default(),
            restart_delay_cap: None,
        };
        let (stop, stopped) = watch::channel(false);
        let runtime: Arc<SimulatedHost> = Arc::clone(&node.host);
        let run = piecework_agent::run(
            options,
            client,
            runtime,
            self.fixture.images.clone(),
            Arc::new(self.clock.clone()),
            stopped,
        );
        node.agent = Some(RunningComponent { link, task: tokio::spawn(run), _stop: Some(stop) });
    }

    /// Crashes a component if it is running.
    ///
    /// # Errors
    ///
    /// Fails if it had already exited or panicked, or on an I/O error.
    pub async fn crash(&mut self, component: Component) -> Result<(), String> {
        match component {
            Component::Controllers(index) => {
                match self.controllers.get_mut(index).and_then(Option::take) {
                    Some(running) => running.crash().await,
                    None => Ok(()),
                }
            }
            Component::Agent(index) => {
                match self.nodes.get_mut(index).and_then(|node| node.agent.take()) {
                    Some(running) => running.crash().await,
                    None => Ok(()),
                }
            }
            Component::Server => self.crash_server(),
        }
    }

    /// Loses all containers of a node.
    pub fn reset_host(&self, index: usize) {
        if let Some(node) = self.nodes.get(index) {
            node.host.scripted.lose_all();
        }
    }

    /// Checks that all started components are still running.
    ///
    /// # Errors
    ///
    /// Fails if one has exited or panicked.
    pub async fn check_alive(&mut self) -> Result<(), String> {
        for component in self.client_components() {
            let has_exited = match component {
                Component::Controllers(index) => self.controllers[index]
                    .as_ref()
                    .is_some_and(|running| running.task.is_finished()),
                Component::Agent(index) => self.nodes[index]
                    .agent
                    .as_ref()
                    .is_some_and(|running| running.task.is_finished()),
                Component::Server => false,
            };
            if has_exited {
                self.crash(component).await?;
            }
        }
        Ok(())
    }
}

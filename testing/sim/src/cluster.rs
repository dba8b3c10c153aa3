//! The house of one simulation: server, controllers and agents, each of which can crash and start again.
//!
//! In: orders to start, to crash, to cut a line. Out: running parts over faulty clients. Never: a part that outlives its crash and is still
//! heard.

use std::{fmt::Display, sync::Arc};

use piecework_apiserver::{ApiServer, Options as ServerOptions};
use piecework_client::clock::Clock;
use piecework_controllers::Options as ControllerOptions;
use piecework_node::Options as NodeOptions;
use piecework_store::EmbeddedStore;
use tokio::{
    sync::watch,
    task::{JoinError, JoinHandle},
};

use crate::{
    clock::SimulatedClock,
    disk::Disk,
    fixture::Fixture,
    host::Machine,
    network::{Link, Wire},
    random::Random,
};

/// Pods that a node takes at a time: few enough that some wait in some seeds.
const MAX_PODS: [u32; 4] = [2, 4, 10, 110];
/// Names of the nodes, which are those of their agents' clients.
const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];
/// Names of the controllers' clients. With more than one they contend for a Lease.
const CONTROLLERS: [&str; 2] = ["controllers-1", "controllers-2"];

/// What can crash, or be cut off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Component {
    Controllers(usize),
    Agent(usize),
    Server,
}

impl Component {
    /// The client of a component; the server has none.
    pub fn client(self) -> Option<&'static str> {
        match self {
            Component::Controllers(number) => CONTROLLERS.get(number).copied(),
            Component::Agent(number) => NODES.get(number).copied(),
            Component::Server => None,
        }
    }

    /// The component that a client belongs to.
    pub fn of_client(client: &str) -> Component {
        let place = |names: &[&str]| names.iter().position(|name| *name == client);
        place(&NODES).map(Component::Agent).unwrap_or(Component::Controllers(place(&CONTROLLERS).unwrap_or(0)))
    }
}

struct Part<T> {
    link: Arc<Link>,
    task: JoinHandle<T>,
    /// Kept so that the agent does not see its end.
    _stop: Option<watch::Sender<bool>>,
}

impl<T> Part<T> {
    /// Ends it wherever it is; what it has on its way stays unanswered.
    async fn crash(self) -> Result<(), String> {
        self.link.cut();
        self.task.abort();
        match self.task.await {
            Err(error) if error.is_panic() => Err(panicked(error)),
            Err(_) => Ok(()),
            Ok(_) => Err("a component had ended by itself".into()),
        }
    }
}

/// One machine of the fleet.
struct Node {
    machine: Arc<Machine>,
    agent: Option<Part<Result<(), piecework_node::Error>>>,
    max_pods: u32,
}

pub struct House {
    seed: u64,
    fixture: Arc<Fixture>,
    pub wire: Arc<Wire>,
    pub clock: SimulatedClock,
    pub disk: Disk,
    store: Option<Arc<EmbeddedStore>>,
    controllers: Vec<Option<Part<()>>>,
    nodes: Vec<Node>,
    history: usize,
    /// Starts of controllers so far: each is a candidate of its own.
    lives: u64,
}

fn text(error: impl Display) -> String {
    error.to_string()
}

fn panicked(error: JoinError) -> String {
    let payload = error.into_panic();
    let message = payload.downcast_ref::<String>().cloned().or_else(|| payload.downcast_ref::<&str>().map(|text| (*text).to_owned()));
    format!("a component panicked: {}", message.unwrap_or_default())
}

impl House {
    pub fn new(seed: u64, fixture: Arc<Fixture>, wire: Arc<Wire>, clock: SimulatedClock) -> Result<Self, String> {
        let mut random = Random::of(seed, "house", 0);
        // A short history makes watches expire that were away for a while.
        let history = random.pick(&[40, 400, 100_000]);
        let nodes = random.pick(&[1, 1, 2, 3]);
        let node = |number: usize, random: &mut Random| Node {
            machine: Arc::new(Machine::new(seed, NODES[number])),
            agent: None,
            max_pods: random.pick(&MAX_PODS),
        };
        let nodes = (0..nodes).map(|number| node(number, &mut random)).collect();
        let controllers = (0..random.pick(&[1, 1, 2])).map(|_| None).collect();
        Ok(House { seed, fixture, wire, clock, disk: Disk::new().map_err(text)?, store: None, controllers, nodes, history, lives: 0 })
    }

    /// How many nodes and how many controllers there are.
    pub fn size(&self) -> (usize, usize) {
        (self.nodes.len(), self.controllers.len())
    }

    pub fn machines(&self) -> impl Iterator<Item = &Machine> {
        self.nodes.iter().map(|node| node.machine.as_ref())
    }

    /// All components but the server.
    fn parts(&self) -> Vec<Component> {
        let (nodes, controllers) = self.size();
        (0..controllers).map(Component::Controllers).chain((0..nodes).map(Component::Agent)).collect()
    }

    /// All components, in the order in which they start.
    pub fn components(&self) -> Vec<Component> {
        [Component::Server].into_iter().chain(self.parts()).collect()
    }

    /// Opens what the disk has; None when the server is up already.
    pub fn open_store(&mut self) -> Result<Option<Arc<EmbeddedStore>>, String> {
        if self.store.is_some() {
            return Ok(None);
        }
        let store = self.disk.open(self.history)?;
        self.store = Some(Arc::clone(&store));
        Ok(Some(store))
    }

    /// Starts the API server on the open store.
    pub async fn start_api(&mut self) -> Result<(), String> {
        let Some(store) = self.store.clone() else { return Err("the store is not open".into()) };
        let options = ServerOptions {
            store,
            advertise: "127.0.0.1:6443".into(),
            kubelet_client: self.fixture.kubelet_client.clone(),
            token_key: self.fixture.token_key.clone(),
        };
        let clock = self.clock.clone();
        let identifiers = Random::of(self.seed, "identifiers", u64::from(self.disk.lives())).next();
        let server = ApiServer::replayable(options, Arc::new(move || clock.now()), identifiers).await.map_err(text)?;
        server.publish_root_ca(&self.fixture.ca_pem).await.map_err(text)?;
        self.wire.serve(server);
        Ok(())
    }

    /// The power goes: connections break, unsynced writes are lost.
    pub fn crash_server(&mut self) -> Result<(), String> {
        if self.store.is_none() {
            return Ok(());
        }
        self.wire.take_down();
        self.disk.crash().map_err(text)?;
        self.store = None;
        Ok(())
    }

    /// Starts controllers or an agent that is down.
    pub fn start(&mut self, component: Component) {
        match component {
            Component::Controllers(number) => self.start_controllers(number),
            Component::Agent(number) => self.start_agent(number),
            Component::Server => {}
        }
    }

    fn start_controllers(&mut self, number: usize) {
        let alone = self.controllers.len() == 1;
        let Some(place) = self.controllers.get_mut(number).filter(|place| place.is_none()) else { return };
        let (client, link) = self.wire.client(CONTROLLERS[number], true);
        let clock: Arc<dyn Clock> = Arc::new(self.clock.clone());
        self.lives += 1;
        let identity = format!("{}-{}", CONTROLLERS[number], self.lives);
        let options = ControllerOptions { local_zone: jiff::tz::TimeZone::UTC, ..ControllerOptions::default() };
        let task = tokio::spawn(async move {
            if alone {
                piecework_controllers::run(client, clock, options).await;
            } else {
                let elector =
                    piecework_controllers::candidate(&client, &piecework_controllers::Scope::Everything, Arc::clone(&clock), identity);
                piecework_controllers::run_elected(&elector, client, clock, options).await;
            }
        });
        *place = Some(Part { link, task, _stop: None });
    }

    fn start_agent(&mut self, number: usize) {
        let Some(node) = self.nodes.get_mut(number).filter(|node| node.agent.is_none()) else { return };
        let name = NODES[number];
        let (client, link) = self.wire.client(name, true);
        let options = NodeOptions {
            node_name: name.into(),
            data_dir: self.disk.path(name),
            cluster: None,
            tls: self.fixture.agent.clone(),
            registration: Default::default(),
            registered: None,
            max_pods: node.max_pods,
            housekeeping: None,
            host_shutdown: Default::default(),
        };
        let (stop, stopped) = watch::channel(false);
        let runtime: Arc<Machine> = Arc::clone(&node.machine);
        let run = piecework_node::run(options, client, runtime, self.fixture.images.clone(), Arc::new(self.clock.clone()), stopped);
        node.agent = Some(Part { link, task: tokio::spawn(run), _stop: Some(stop) });
    }

    /// Ends controllers or an agent where they are.
    pub async fn crash(&mut self, component: Component) -> Result<(), String> {
        match component {
            Component::Controllers(number) => match self.controllers.get_mut(number).and_then(Option::take) {
                Some(part) => part.crash().await,
                None => Ok(()),
            },
            Component::Agent(number) => match self.nodes.get_mut(number).and_then(|node| node.agent.take()) {
                Some(part) => part.crash().await,
                None => Ok(()),
            },
            Component::Server => self.crash_server(),
        }
    }

    /// All containers of that machine end.
    pub fn reset_machine(&self, number: usize) {
        if let Some(node) = self.nodes.get(number) {
            node.machine.scripted.lose_all();
        }
    }

    /// A part that ended by itself is a fault of its own.
    pub async fn check_alive(&mut self) -> Result<(), String> {
        for component in self.parts() {
            let ended = match component {
                Component::Controllers(number) => self.controllers[number].as_ref().is_some_and(|part| part.task.is_finished()),
                Component::Agent(number) => self.nodes[number].agent.as_ref().is_some_and(|part| part.task.is_finished()),
                Component::Server => false,
            };
            if ended {
                self.crash(component).await?;
            }
        }
        Ok(())
    }
}

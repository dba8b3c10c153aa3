//! The node agent: Pod workers, container status, server for logs and streams, Node object and lease.
//!
//! In: Pods bound to this node (watch). Out: container actions on `Runtime`, status patches, Events, the final DELETE of a terminated Pod.
//! Never: the store; a decision outside `pod`, `pressure` and `shell::admission`.

mod accept;
mod authorization;
mod cached_pods;
pub mod elapsed;
mod error;
pub mod host_shutdown;
pub mod limits;
pub mod logs;
pub mod machine;
pub mod network;
pub mod pod;
pub mod pressure;
pub mod registration;
pub mod resolve;
pub mod shell;
pub mod streams;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod};
use piecework_client::Api;
use kube::api::ListParams;
use piecework_client::clock::Clock;
use piecework_client::informer::Informer;
use piecework_runtime::Runtime;
use tokio::sync::{oneshot, watch};

pub use error::Error;
use logs::server;
use machine::facts::Facts;
use machine::heartbeat::Heartbeat;
use machine::node::Announcement;
use network::prerequisites::Prerequisites;
use network::ready::Network;
use registration::Registration;
use shell::context::Context;
pub use shell::images::Images;
use shell::memory::Memory;
use shell::paths::Paths;

/// What one agent needs to know.
pub struct Options {
    pub node_name: String,
    /// Pods' logs, volumes and the agent's own records live below it.
    pub data_dir: PathBuf,
    /// `None`: Pods are told nothing of the API server and of Services.
    pub cluster: Option<network::ClusterNetwork>,
    /// For the server of logs and streams; it serves only clients whose certificate this accepts.
    pub tls: rustls::ServerConfig,
    pub registration: Registration,
    /// Told when the Node says where this agent is: logs and streams work from then on.
    pub registered: Option<oneshot::Sender<()>>,
    /// How many Pods the node announces that it takes.
    pub max_pods: u32,
    /// `None`: the machine is not looked after, so Pods may fill its disks.
    pub housekeeping: Option<Housekeeping>,
    /// Makes the agent terminate its Pods before it stops.
    pub host_shutdown: host_shutdown::HostShutdown,
}

/// What an agent does for its machine beside running Pods.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Housekeeping {
    /// Percent of the image store's disk in use from which images that nobody uses are removed, until `image_low_percent`.
    pub image_high_percent: u64,
    pub image_low_percent: u64,
    /// Whether what Pods get from Secrets, ConfigMaps and as tokens is kept in memory; needs the right to mount.
    pub files_in_memory: bool,
    pub eviction: Eviction,
}

/// When Pods have to leave because the machine runs out of something.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Eviction {
    pub thresholds: pressure::threshold::Thresholds,
    /// How long a pressure is told after it was last seen.
    pub transition: Duration,
}

impl Default for Eviction {
    fn default() -> Self {
        Eviction { thresholds: pressure::threshold::Thresholds::default(), transition: limits::PRESSURE_TRANSITION }
    }
}

impl Default for Housekeeping {
    fn default() -> Self {
        let (image_high_percent, image_low_percent) = (limits::IMAGE_HIGH_PERCENT, limits::IMAGE_LOW_PERCENT);
        Housekeeping { image_high_percent, image_low_percent, files_in_memory: true, eviction: Eviction::default() }
    }
}

/// Runs until `shutdown` resolves. Then it leaves containers running and only stops following them,
/// unless `Options::host_shutdown` has begun.
pub async fn run(
    options: Options,
    client: kube::Client,
    runtime: Arc<dyn Runtime>,
    images: impl Into<Images>,
    clock: Arc<dyn Clock>,
    shutdown: watch::Receiver<bool>,
) -> Result<(), Error> {
    run_boxed(options, client, runtime, images.into(), clock, shutdown).await
}

/// Boxed so that the future is compiled in this crate instead of in each caller.
#[inline(never)]
fn run_boxed(
    options: Options,
    client: kube::Client,
    runtime: Arc<dyn Runtime>,
    images: Images,
    clock: Arc<dyn Clock>,
    shutdown: watch::Receiver<bool>,
) -> futures::future::BoxFuture<'static, Result<(), Error>> {
    Box::pin(run_agent(options, client, runtime, images, clock, shutdown))
}

async fn run_agent(
    options: Options,
    client: kube::Client,
    runtime: Arc<dyn Runtime>,
    images: Images,
    clock: Arc<dyn Clock>,
    mut shutdown: watch::Receiver<bool>,
) -> Result<(), Error> {
    let paths = Paths::new(options.data_dir.clone());
    for directory in [paths.logs(), paths.all_volumes(), paths.records()] {
        std::fs::create_dir_all(&directory).map_err(|source| Error::Directory { path: directory, source })?;
    }
    if let Err(error) = shell::disk::spread(&paths.logs()) {
        tracing::debug!(%error, "the directories of logs lie side by side");
    }
    let address = options.registration.address;
    let place = SocketAddr::new(address, options.registration.port);
    let (listener, bound) = server::bind(place).map_err(|source| Error::Listen { place, source })?;
    let facts = Facts::read(&options.data_dir);

    let of_this_node = ListParams::default().fields(&format!("spec.nodeName={}", options.node_name));
    let (mut informer, cache) = Informer::new(Api::<Pod>::all(client.clone()), of_this_node);
    informer.set_decoder(cached_pods::decode);
    informer.set_transform(cached_pods::reduce);
    let host_ports_changed = network::follow::watch_host_ports(&mut informer);
    let (changed, changes) = watch::channel(());
    informer.add_handler(move |_| changed.send_replace(()));
    let network = Network::new(Arc::clone(&runtime), options.node_name.clone(), options.cluster.clone(), cache.clone(), host_ports_changed);
    let context = Arc::new(Context::new(&options, &facts, client.clone(), runtime, images, clock, network));
    let prerequisites = Prerequisites::new(&options, client.clone());
    let kept_files = Arc::new(logs::Room::new(limits::LOG_FILES_KEPT));
    let router = server::router(server::Logs { context: Arc::clone(&context), pods: cache.clone(), changes, kept_files });

    let (keeps_house, keeping) = (options.housekeeping.is_some(), options.housekeeping.unwrap_or_default());
    let image_collector = shell::image_garbage::Collector::default();
    let mut keeper = shell::pressure::Keeper::new(Arc::clone(&context), cache.clone(), keeping.eviction.clone(), &image_collector);
    let obstacle = watch::Sender::new(None);
    let heartbeat = heartbeat(&context, facts, options.registration, bound.port(), obstacle.subscribe());
    let node = tokio::select! {
        biased;
        _ = shutdown.wait_for(|stop| *stop) => return Ok(()),
        node = async {
            machine::name::wait(&context.client, &heartbeat.announcement).await;
            if keeps_house {
                keeper.begin().await;
            }
            prerequisites.report(&obstacle).await;
            heartbeat.announce().await
        } => node,
    };
    if let Some(registered) = options.registered {
        // Whoever does not wait any more does not mind.
        let _ = registered.send(());
    }
    // Runs beside the heartbeat and the Pod workers: the prerequisites may take indefinitely.
    let networking = async {
        prerequisites.wait(&obstacle).await;
        let follow = async { network::follow::run(&context.network, client, join_networks(&context, &node, address).await).await };
        let check = || async { context.runtime.obstacle().await.or_else(|| context.network.check_synced()) };
        tokio::select! {
            biased;
            never = follow => never,
            never = machine::readiness::watch(check, obstacle), if keeps_house => never,
        }
    };

    let measured = shell::usage::watch(Arc::clone(&context), cache.clone());
    let collected = image_collector.watch(Arc::clone(&context), cache.clone(), keeping);
    let agent = shell::agent::run(Arc::clone(&context), informer, cache, shutdown);
    let result = tokio::select! {
        biased;
        result = agent => result,
        never = networking => match never {},
        never = measured, if keeps_house => match never {},
        never = collected, if keeps_house => match never {},
        never = keeper.watch(), if keeps_house => match never {},
        // Without a farewell: the Node is the other one's.
        superseded = heartbeat.run(&node) => {
            // So are its Pods: nobody would ever end what runs of them here.
            if let Err(error) = drain(&*context.runtime).await {
                tracing::warn!(%error, "containers of a node that is another agent's now are left");
            }
            return Err(superseded);
        }
        never = server::serve(listener, options.tls, router, &context) => match never {},
    };
    heartbeat.farewell(&node).await;
    result
}

/// What the node says of itself. `port`: where its server listens.
fn heartbeat(
    context: &Context,
    facts: Facts,
    registration: Registration,
    port: u16,
    obstacle: watch::Receiver<Option<String>>,
) -> Heartbeat {
    let identity = machine::name::identity(&registration.identity, &facts);
    Heartbeat {
        client: context.client.clone(),
        clock: Arc::clone(&context.clock),
        announcement: Announcement {
            name: context.facts.node_name.clone(),
            facts,
            max_pods: context.max_pods,
            port,
            runtime: context.runtime.version(),
            address: registration.address,
            labels: registration.labels,
            taints: registration.taints,
            identity,
        },
        lease_seconds: registration.lease_seconds,
        pressures: context.pressures.subscribe(),
        obstacle,
        images: context.images.clone(),
        host_shutdown: context.host_shutdown.clone(),
    }
}

/// Settles which addresses the Pods here have among those of other machines. Out: this machine, if there can be others.
async fn join_networks(context: &Context, node: &Node, address: IpAddr) -> Option<network::follow::Own> {
    // A node on loopback has no neighbours, so it needs no routes.
    let cluster = context.network.cluster.as_ref().filter(|_| !address.is_loopback())?;
    if let Err(why) = network::elsewhere::settle(&context.client, &*context.runtime, cluster, node).await {
        tracing::warn!("other machines do not reach the Pods here: {why}");
    }
    Some(network::follow::Own { name: context.facts.node_name.clone(), address })
}

/// Removes the volumes of all Pods below the agent's data directory, those in memory too. For a process that leaves nothing behind; call it
/// after `drain`.
pub fn remove_volumes(data_dir: &std::path::Path) -> std::io::Result<()> {
    let paths = Paths::new(data_dir.to_owned());
    for entry in std::fs::read_dir(paths.all_volumes()).into_iter().flatten() {
        shell::volume::remove_all(&entry?.path())?;
    }
    let memory = Memory::new(paths.memory(), true);
    for entry in std::fs::read_dir(paths.memory()).into_iter().flatten() {
        memory.remove(&entry?.path())?;
    }
    memory.close_empty()
}

/// Removes every sandbox with all that runs in it, for a process that leaves nothing behind (`piecework run`). Call it after `run` has
/// returned. The first error is reported after all others were tried.
pub async fn drain(runtime: &dyn Runtime) -> Result<(), piecework_runtime::Error> {
    let mut first_error = None;
    for sandbox in runtime.list().await? {
        if let Err(error) = runtime.remove_sandbox(&sandbox.id).await {
            first_error.get_or_insert(error);
        }
    }
    first_error.map_or(Ok(()), Err)
}

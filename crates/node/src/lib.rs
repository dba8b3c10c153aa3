//! The node agent, piecework's counterpart of the kubelet.
//!
//! [`run`] registers a Node, runs the Pods bound to it on a [`Runtime`], and reports their status
//! through the Kubernetes API.
//!
//! # Modules
//!
//! Each row builds on the rows below it.
//!
//! | Modules | Role |
//! |---|---|
//! | `agent`, `server` | Pod admission and dispatch; HTTPS server for logs and streams |
//! | `worker` | One task per Pod, which executes the actions of the state machine |
//! | `probes`, `eviction`, `node_status` | Probes and hooks; reclaiming resources; heartbeats |
//! | `context`, [`host_shutdown`] | State shared by all workers; graceful node shutdown |
//! | `volumes`, `images`, `logs`, `records` | Pod data on disk |
//! | `resolve` | Translation of Pod specs into runtime specs |
//! | `host`, [`network`] | Host statistics and paths; Services, DNS and routes |
//! | `pod`, [`pressure`] | Pure logic: the Pod state machine and the eviction policy |
//!
//! # Examples
//!
//! Run an agent with a custom eviction threshold:
//!
//! ```no_run
//! # use std::sync::Arc;
//! use piecework_client::clock::SystemClock;
//! use piecework_node::{Housekeeping, Options};
//!
//! # async fn example(
//! #     mut options: Options,
//! #     client: kube::Client,
//! #     runtime: Arc<dyn piecework_runtime::Runtime>,
//! #     images: piecework_images::ImageStore,
//! # ) -> Result<(), Box<dyn std::error::Error>> {
//! let mut housekeeping = Housekeeping::default();
//! housekeeping.eviction.thresholds = "memory.available<500Mi".parse()?;
//! options.housekeeping = Some(housekeeping);
//!
//! let (_stop, shutdown) = tokio::sync::watch::channel(false);
//! piecework_node::run(options, client, runtime, images, Arc::new(SystemClock), shutdown).await?;
//! # Ok(())
//! # }
//! ```

mod accept;
mod agent;
mod context;
mod error;
mod eviction;
mod go_duration;
mod host;
pub mod host_shutdown;
mod images;
pub mod limits;
mod logs;
pub mod network;
mod node_status;
mod options;
mod pod;
pub mod pressure;
mod probes;
mod records;
pub mod registration;
mod resolve;
mod server;
#[cfg(test)]
mod tests;
mod volumes;
mod worker;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::ListParams;
use piecework_client::Api;
use piecework_client::clock::Clock;
use piecework_client::informer::Informer;
use piecework_runtime::Runtime;
use tokio::sync::watch;

pub use error::Error;
pub use options::{Eviction, Housekeeping, Options};

use context::Context;
use host::info::Facts;
use host::paths::Paths;
pub use images::Images;
use network::prerequisites::Prerequisites;
use network::state::Network;
use node_status::heartbeat::Heartbeat;
use node_status::node::Announcement;
use registration::Registration;
use volumes::tmpfs::Memory;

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
    if let Err(error) = host::disk::spread(&paths.logs()) {
        tracing::debug!(%error, "the directories of logs lie side by side");
    }
    let address = options.registration.address;
    let place = SocketAddr::new(address, options.registration.port);
    let (listener, bound) = server::bind(place).map_err(|source| Error::Listen { place, source })?;
    let facts = Facts::read(&options.data_dir);

    let of_this_node = ListParams::default().fields(&format!("spec.nodeName={}", options.node_name));
    let (mut informer, cache) = Informer::new(Api::<Pod>::all(client.clone()), of_this_node);
    informer.set_decoder(agent::pod_cache::decode);
    informer.set_transform(agent::pod_cache::reduce);
    let host_ports_changed = network::sync::watch_host_ports(&mut informer);
    let (changed, changes) = watch::channel(());
    informer.add_handler(move |_| changed.send_replace(()));
    let network = Network::new(Arc::clone(&runtime), options.node_name.clone(), options.cluster.clone(), cache.clone(), host_ports_changed);
    let context = Arc::new(Context::new(&options, &facts, client.clone(), runtime, images, clock, network));
    let prerequisites = Prerequisites::new(&options, client.clone());
    let kept_files = Arc::new(logs::Room::new(limits::LOG_FILES_KEPT));
    let router = server::router(server::Logs { context: Arc::clone(&context), pods: cache.clone(), changes, kept_files });

    let (keeps_house, keeping) = (options.housekeeping.is_some(), options.housekeeping.unwrap_or_default());
    let image_collector = eviction::image_gc::Collector::default();
    let mut keeper = eviction::monitor::Keeper::new(Arc::clone(&context), cache.clone(), keeping.eviction.clone(), &image_collector);
    let obstacle = watch::Sender::new(None);
    let heartbeat = heartbeat(&context, facts, options.registration, bound.port(), obstacle.subscribe());
    let node = tokio::select! {
        biased;
        _ = shutdown.wait_for(|stop| *stop) => return Ok(()),
        node = async {
            node_status::name_claim::wait(&context.client, &heartbeat.announcement).await;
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
        let follow = async { network::sync::run(&context.network, client, join_networks(&context, &node, address).await).await };
        let check = || async { context.runtime.obstacle().await.or_else(|| context.network.check_synced()) };
        tokio::select! {
            biased;
            never = follow => never,
            never = node_status::readiness::watch(check, obstacle), if keeps_house => never,
        }
    };

    let measured = eviction::usage::watch(Arc::clone(&context), cache.clone());
    let collected = image_collector.watch(Arc::clone(&context), cache.clone(), keeping);
    let agent = agent::run(Arc::clone(&context), informer, cache, shutdown);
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
    let identity = node_status::name_claim::identity(&registration.identity, &facts);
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
async fn join_networks(context: &Context, node: &Node, address: IpAddr) -> Option<network::sync::Own> {
    // A node on loopback has no neighbours, so it needs no routes.
    let cluster = context.network.cluster.as_ref().filter(|_| !address.is_loopback())?;
    if let Err(why) = network::routes::settle(&context.client, &*context.runtime, cluster, node).await {
        tracing::warn!("other machines do not reach the Pods here: {why}");
    }
    Some(network::sync::Own { name: context.facts.node_name.clone(), address })
}

/// Removes the volumes of all Pods below the agent's data directory, those in memory too. For a process that leaves nothing behind; call it
/// after `drain`.
pub fn remove_volumes(data_dir: &std::path::Path) -> std::io::Result<()> {
    let paths = Paths::new(data_dir.to_owned());
    for entry in std::fs::read_dir(paths.all_volumes()).into_iter().flatten() {
        volumes::setup::remove_all(&entry?.path())?;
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

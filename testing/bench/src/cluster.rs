//! A house with simulated nodes: real server, store, controllers, scheduler and agents; only the containers are scripted.
//!
//! In: how many nodes; how many servers and which store, or somebody else's cluster. Out: clients. Never: state outside its own temporary
//! directory, but in that cluster, or in an etcd that was named: there it stays below a prefix of its own. Nor a simulated node beside a
//! real one: it would say of real work that it is done.

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use anyhow::{Context, bail};
use k8s_openapi::api::core::v1::Node;
use kube::{Api, api::ListParams};
use piecework::{
    cli::store::StoreChoice,
    client::kubeconfig::{client_of, cluster_of},
    control_plane::{ControlPlane, config::Plan},
    data_dir,
    host::process_identity,
};
use piecework_apiserver::pki::Pki;
use piecework_client::{
    clock::{Clock, SystemClock},
    throttle::considerate,
};
use piecework_images::ImageStore;
use piecework_scripted_runtime::ScriptedRuntime;
use tempfile::TempDir;
use tokio::{sync::watch, task::JoinHandle};

use crate::cli::ServersOptions;

/// The image of every container; it has one empty layer.
pub const IMAGE: &str = "bench.piecework.dev/empty:1";
/// Pods that one simulated node takes.
const PODS_PER_NODE: u32 = 10_000;

pub struct Fleet {
    /// One, or several that share their store; none where somebody else's cluster is measured.
    houses: Vec<ControlPlane>,
    /// Of each server.
    kubeconfigs: Vec<PathBuf>,
    agents: Vec<JoinHandle<Result<(), piecework_node::Error>>>,
    stop: watch::Sender<bool>,
    _directories: [TempDir; 2],
    /// How many clients were made.
    clients: AtomicUsize,
}

impl Fleet {
    /// `cluster`: a kubeconfig, in place of `servers`.
    pub async fn start(work_dir: Option<&Path>, servers: &ServersOptions, cluster: Option<&Path>, nodes: u32) -> anyhow::Result<Self> {
        let mut builder = tempfile::Builder::new();
        let builder = builder.prefix("piecework-bench-");
        let directory = match work_dir {
            Some(base) => builder.tempdir_in(base),
            None => builder.tempdir(),
        }
        .context("make a directory to work in")?;
        let images = ImageStore::open(&directory.path().join("images"))?;
        let layout = directory.path().join("layout");
        piecework_images::write_empty_layout(&layout).context("write an empty image")?;
        images.import(&layout, Some(IMAGE)).await?;
        let houses = match cluster {
            Some(kubeconfig) => has_no_nodes(kubeconfig).await.map(|()| Vec::new())?,
            None => start_houses(directory.path(), servers, nodes).await?,
        };
        let kubeconfigs = cluster.map(Path::to_owned).into_iter().chain(houses.iter().map(|house| house.kubeconfig.clone())).collect();
        // What simulated nodes keep is no part of what is measured, and a machine without a memory filesystem only measures more.
        let nodes_directory =
            tempfile::Builder::new().prefix("piecework-bench-nodes-").tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
        let nodes_directory = nodes_directory.context("make a directory for the simulated nodes")?;
        let pki = Pki::open(&directory.path().join("nodes-pki"))?;
        let (stop, stopped) = watch::channel(false);
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        let mut agents = Vec::new();
        for number in 0..nodes {
            let options = piecework_node::Options {
                node_name: format!("simulated-{number}"),
                data_dir: nodes_directory.path().join(format!("node-{number}")),
                cluster: None,
                tls: pki.server_config(&["127.0.0.1".into()])?,
                registration: Default::default(),
                registered: None,
                max_pods: PODS_PER_NODE,
                housekeeping: None,
                host_shutdown: Default::default(),
            };
            let runtime = Arc::new(ScriptedRuntime::new(clock.now()).forgetful());
            let client = match cluster {
                Some(kubeconfig) => considerate(client_of(kubeconfig).await?),
                None => houses[number as usize % houses.len()].component("simulated-node"),
            };
            agents.push(tokio::spawn(piecework_node::run(options, client, runtime, images.clone(), clock.clone(), stopped.clone())));
        }
        Ok(Fleet { houses, kubeconfigs, agents, stop, _directories: [directory, nodes_directory], clients: AtomicUsize::new(0) })
    }

    /// A client with a TLS connection of its own, as a user has; each of the next server.
    pub async fn client(&self) -> anyhow::Result<kube::Client> {
        Ok(kube::Client::try_from(self.cluster().await?)?)
    }

    /// How to reach the next server.
    pub async fn cluster(&self) -> anyhow::Result<kube::Config> {
        cluster_of(&self.kubeconfigs[self.clients.fetch_add(1, Ordering::Relaxed) % self.kubeconfigs.len()]).await
    }

    /// Whether the servers are part of this process, and so of its memory and processor time.
    pub fn is_in_this_process(&self) -> bool {
        !self.houses.is_empty()
    }

    /// The size of the embedded store's file, if there is one.
    pub fn store_mebibytes(&self) -> Option<f64> {
        let file = self.houses.first()?.kubeconfig.with_file_name("store").join(piecework_store::DATABASE_FILE);
        Some(file.metadata().ok()?.len() as f64 / f64::from(1 << 20))
    }

    pub async fn stop(self) -> anyhow::Result<()> {
        let _ = self.stop.send(true);
        for agent in self.agents {
            agent.await.context("a simulated node")??;
        }
        for house in self.houses {
            house.stop(false).await?;
        }
        Ok(())
    }
}

async fn start_houses(directory: &Path, servers: &ServersOptions, nodes: u32) -> anyhow::Result<Vec<ControlPlane>> {
    if matches!(servers.store.store, StoreChoice::Embedded) && servers.servers != 1 {
        bail!("--servers: several servers need a store that they can share (--store etcd=URL)");
    }
    // Nothing of an earlier round.
    let keys = format!("bench-{}/", process_identity());
    let mut houses = Vec::new();
    for number in 0..servers.servers {
        let state = data_dir::prepare(Some(directory.join(format!("state-{number}"))))?;
        let plan = Plan::short_lived(state, servers.store.plan(&keys)?, piecework_controllers::Options::default());
        // Without nodes it is the API server that is measured, and nobody else follows what is written.
        let (store_limit, memory_limit) = (servers.store.store_limit, servers.store.memory_limit);
        let plan = Plan { controllers: plan.controllers.filter(|_| nodes > 0), store_limit, memory_limit, ..plan };
        houses.push(ControlPlane::start(plan).await?);
    }
    Ok(houses)
}

async fn has_no_nodes(kubeconfig: &Path) -> anyhow::Result<()> {
    let nodes = Api::<Node>::all(client_of(kubeconfig).await?);
    if !nodes.list_metadata(&ListParams::default().limit(1)).await.context("list the cluster's Nodes")?.items.is_empty() {
        bail!("--kubeconfig: this cluster has Nodes, so somebody may be using it: measure a new one without any");
    }
    Ok(())
}

//! A house with simulated nodes: real server, store, controllers, scheduler and agents; only the containers are scripted.
//!
//! In: how many servers and nodes, and which store. Out: clients. Never: state outside its own temporary directory, but in an etcd that was
//! named: there it stays below a prefix of its own.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use anyhow::{Context, bail};
use piecework_apiserver::pki::Pki;
use piecework_client::clock::{Clock, SystemClock};
use piecework_images::ImageStore;
use piecework_runtime::scripted::ScriptedRuntime;
use tempfile::TempDir;
use tokio::{sync::watch, task::JoinHandle};

use super::ServersOptions;
use crate::{house::House, kubeconfig::cluster_of, plan::Plan, store::options::StoreChoice};

/// The image of every container; it has one empty layer.
pub const IMAGE: &str = "bench.piecework.dev/empty:1";
/// Pods that one simulated node takes.
const PODS_PER_NODE: u32 = 10_000;

pub struct Fleet {
    /// One, or several that share their store.
    houses: Vec<House>,
    agents: Vec<JoinHandle<Result<(), piecework_node::Error>>>,
    stop: watch::Sender<bool>,
    _directories: [TempDir; 2],
    /// How many clients were made.
    clients: AtomicUsize,
}

impl Fleet {
    pub async fn start(work_dir: Option<&Path>, servers: &ServersOptions, nodes: u32) -> anyhow::Result<Self> {
        let alone = matches!(servers.store.store, StoreChoice::Embedded);
        if alone && servers.servers != 1 {
            bail!("--servers: several servers need a store that they can share (--store etcd=URL)");
        }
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
        // Nothing of an earlier round.
        let keys = format!("bench-{}/", crate::house::process_identity());
        let mut houses = Vec::new();
        for number in 0..servers.servers {
            let state = crate::data_directory::prepare(Some(directory.path().join(format!("state-{number}"))))?;
            let plan = Plan::short_lived(state, servers.store.plan(&keys)?, piecework_controllers::Options::default());
            // Without nodes it is the API server that is measured, and nobody else follows what is written.
            let (store_limit, memory_limit) = (servers.store.store_limit, servers.store.memory_limit);
            let plan = Plan { controllers: plan.controllers.filter(|_| nodes > 0), store_limit, memory_limit, ..plan };
            houses.push(House::start(plan).await?);
        }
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
            };
            let runtime = Arc::new(ScriptedRuntime::new(clock.now()).forgetful());
            let client = houses[number as usize % houses.len()].component("simulated-node");
            agents.push(tokio::spawn(piecework_node::run(options, client, runtime, images.clone(), clock.clone(), stopped.clone())));
        }
        Ok(Fleet { houses, agents, stop, _directories: [directory, nodes_directory], clients: AtomicUsize::new(0) })
    }

    /// A client with a TLS connection of its own, as a user has; each of the next server.
    pub async fn client(&self) -> anyhow::Result<kube::Client> {
        Ok(kube::Client::try_from(self.cluster().await?)?)
    }

    /// How to reach the next server.
    pub async fn cluster(&self) -> anyhow::Result<kube::Config> {
        let house = &self.houses[self.clients.fetch_add(1, Ordering::Relaxed) % self.houses.len()];
        cluster_of(&house.kubeconfig).await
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

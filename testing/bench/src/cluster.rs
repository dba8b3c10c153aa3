//! A benchmark cluster with a real control plane and agents, but a scripted container runtime.
//!
//! State is kept in temporary directories, under a unique etcd prefix, or in the given external
//! cluster. An external cluster must have no Nodes, because simulated nodes would report real
//! workloads as complete.

use std::{
    path::{Path, PathBuf},
    sync::atomic::{AtomicUsize, Ordering},
};

use anyhow::{Context, bail};
use k8s_openapi::api::core::v1::Node;
use kube::{Api, api::ListParams};
use piecework::{
    cli::store::StoreChoice,
    client::kubeconfig::{load_client, load_config},
    control_plane::{ControlPlane, config::ControlPlaneConfig},
    data_dir,
    host::generate_process_identity,
};
use piecework_client::throttle::with_limits;
use tempfile::TempDir;

use crate::{
    cli::ServersOptions,
    directories::create_work_dir,
    nodes::{SimulatedNodes, UNLIMITED_PODS},
};

/// The servers and simulated nodes of one benchmark round.
pub struct BenchCluster {
    /// The in-process servers, which share a store. Empty for an external cluster.
    control_planes: Vec<ControlPlane>,
    /// One kubeconfig per server.
    kubeconfigs: Vec<PathBuf>,
    nodes: SimulatedNodes,
    _directory: TempDir,
    /// The number of clients created, for round-robin server selection.
    clients: AtomicUsize,
}

impl BenchCluster {
    /// Starts the servers and nodes. If `cluster` is a kubeconfig, uses that cluster instead of
    /// starting servers.
    ///
    /// # Errors
    ///
    /// Fails if a directory or server cannot be set up, or if the external cluster has Nodes.
    pub async fn start(
        work_dir: Option<&Path>,
        servers: &ServersOptions,
        cluster: Option<&Path>,
        nodes: u32,
    ) -> anyhow::Result<Self> {
        let directory = create_work_dir(work_dir)?;
        let control_planes = match cluster {
            Some(kubeconfig) => ensure_no_nodes(kubeconfig).await.map(|()| Vec::new())?,
            None => start_control_planes(directory.path(), servers, nodes).await?,
        };
        let kubeconfigs = cluster
            .map(Path::to_owned)
            .into_iter()
            .chain(control_planes.iter().map(|control_plane| control_plane.kubeconfig.clone()))
            .collect();
        let mut clients = Vec::new();
        for index in 0..nodes as usize {
            clients.push(match cluster {
                Some(kubeconfig) => with_limits(load_client(kubeconfig).await?),
                None => {
                    control_planes[index % control_planes.len()].component_client("simulated-node")
                }
            });
        }
        Ok(BenchCluster {
            control_planes,
            kubeconfigs,
            nodes: SimulatedNodes::start(clients, UNLIMITED_PODS).await?,
            _directory: directory,
            clients: AtomicUsize::new(0),
        })
    }

    /// Returns a client with its own TLS connection to the next server.
    pub async fn connect(&self) -> anyhow::Result<kube::Client> {
        Ok(kube::Client::try_from(self.next_config().await?)?)
    }

    /// Returns the client configuration of the next server, round-robin.
    pub async fn next_config(&self) -> anyhow::Result<kube::Config> {
        load_config(
            &self.kubeconfigs
                [self.clients.fetch_add(1, Ordering::Relaxed) % self.kubeconfigs.len()],
        )
        .await
    }

    /// Returns whether the servers run in this process and count towards its memory and CPU usage.
    pub fn is_in_this_process(&self) -> bool {
        !self.control_planes.is_empty()
    }

    /// Returns the size of the embedded store's file in MiB, if there is one.
    pub fn read_store_mib(&self) -> Option<f64> {
        let file = self
            .control_planes
            .first()?
            .kubeconfig
            .with_file_name("store")
            .join(piecework_store::DATABASE_FILE);
        Some(file.metadata().ok()?.len() as f64 / f64::from(1 << 20))
    }

    /// Stops the nodes and servers.
    ///
    /// # Errors
    ///
    /// Fails if any of them exits with an error.
    pub async fn stop(self) -> anyhow::Result<()> {
        self.nodes.stop().await?;
        for control_plane in self.control_planes {
            control_plane.stop(false).await?;
        }
        Ok(())
    }
}

async fn start_control_planes(
    directory: &Path,
    servers: &ServersOptions,
    nodes: u32,
) -> anyhow::Result<Vec<ControlPlane>> {
    if matches!(servers.store.store, StoreChoice::Embedded) && servers.servers != 1 {
        bail!("--servers: multiple servers require a shared store (--store etcd=URL)");
    }
    // Use a new prefix to isolate this round from earlier ones.
    let prefix = format!("bench-{}/", generate_process_identity());
    let mut control_planes = Vec::new();
    for index in 0..servers.servers {
        let state = data_dir::prepare(Some(directory.join(format!("state-{index}"))))?;
        let config = ControlPlaneConfig::ephemeral(
            state,
            servers.store.to_config(&prefix)?,
            piecework_controllers::Options::default(),
        );
        // Without nodes, only the API server is measured, so disable the controllers and their
        // watches.
        let store_limit = servers.store.store_limit;
        let memory_limit = servers.store.memory_limit;
        let config = ControlPlaneConfig {
            controllers: config.controllers.filter(|_| nodes > 0),
            store_limit,
            memory_limit,
            ..config
        };
        control_planes.push(ControlPlane::start(config).await?);
    }
    Ok(control_planes)
}

async fn ensure_no_nodes(kubeconfig: &Path) -> anyhow::Result<()> {
    let nodes = Api::<Node>::all(load_client(kubeconfig).await?);
    if !nodes
        .list_metadata(&ListParams::default().limit(1))
        .await
        .context("failed to list the cluster's Nodes")?
        .items
        .is_empty()
    {
        bail!(
            "--kubeconfig: this cluster has Nodes and may be in use; \
             benchmark a new cluster without Nodes"
        );
    }
    Ok(())
}

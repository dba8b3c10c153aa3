//! The whole house in this process: store, API server, controllers, scheduler and node agent, put together.
//!
//! In: where state lives and which parts are wanted. Out: a running house with its address and an administrator's client.
//! Never: a wire between parts other than the Kubernetes API. Every client here is a `kube::Client` over the router, with an identity of
//! its own.

pub mod config;
mod memory_limit;
mod signer;
pub mod store;

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, bail};
use k8s_openapi::api::core::v1::Namespace;
use piecework_api::cluster_ip;
use piecework_apiserver::{
    ApiServer, AuditLog, Identity, StaticTokens,
    pki::{KubeconfigFile, Pki},
    system_clock,
};
use piecework_client::{
    clock::{Clock, SystemClock},
    election::Elector,
};
use piecework_controllers::{HostVolumes, certificates::Authority};
use piecework_node::{host_shutdown::HostShutdown, limits::DEFAULT_MAX_PODS, network::ClusterNetwork, registration::Registration};
use piecework_runtime::{ContainerState, ContainerStatus};
use piecework_store::Store;
use tokio::{
    net::TcpListener,
    sync::{oneshot, watch},
    task::JoinHandle,
    time::timeout,
};

use self::{config::Plan, signer::OwnAuthority, store::StorePlan};
use crate::{
    client::kubeconfig::ADMINISTRATOR,
    data_dir,
    host::{node_address, process_identity},
    node::{
        ended,
        ownership::{self, Owner},
        runtime::Containers,
    },
};

/// The API server's names inside the cluster; clients in Pods check its certificate against one of them, or against the Service's address.
const API_SERVICE_NAMES: [&str; 4] = ["kubernetes", "kubernetes.default", "kubernetes.default.svc", "kubernetes.default.svc.cluster.local"];

/// How long a server waits for its own Node before it serves without: a store that cannot be written must still be readable.
const REGISTRATION_PATIENCE: Duration = Duration::from_secs(10);

/// A house that serves. Dropping it stops nothing: call `stop`.
pub struct ControlPlane {
    pub address: SocketAddr,
    pub kubeconfig: PathBuf,
    apiserver: ApiServer,
    containers: Option<Containers>,
    node_data: PathBuf,
    /// Of the data directory, while an agent works in it.
    _lock: Option<std::fs::File>,
    host_shutdown: HostShutdown,
    stop_agent: watch::Sender<bool>,
    stop_api: watch::Sender<bool>,
    agent: Option<JoinHandle<Result<(), piecework_node::Error>>>,
    controllers: Option<JoinHandle<()>>,
    /// Where several servers share a store: this one's candidate for running the controllers.
    elector: Option<Arc<Elector>>,
    api: JoinHandle<std::io::Result<()>>,
}

impl ControlPlane {
    pub async fn start(mut plan: Plan) -> anyhow::Result<Self> {
        let mut lock = None;
        if plan.agent {
            piecework_runtime::check_privileges()?;
            lock = Some(ownership::lock(&plan.state).await?);
        }
        let shared = matches!(plan.store, StorePlan::Etcd(_));
        let store = plan.store.clone().within(memory_limit::of(plan.memory_limit).map(|limit| limit.bytes)).open(&plan.state).await?;
        let listener = bind(plan.listen)?;
        let address = listener.local_addr()?;
        let directory = plan.state.join("pki");
        let pki = if shared { Pki::open_shared(&directory, &*store).await } else { Pki::open(&directory) };
        let pki = pki.context("certificates")?;
        let apiserver = start_apiserver(&plan, store, address, &pki).await?;
        if plan.agent {
            claim_directory(&plan, &apiserver).await?;
        }
        if shared {
            store::superseded::mark(&plan.state)?;
        }
        let service_range = cluster_ip::range().parse().map_err(anyhow::Error::msg)?;
        let cluster = ClusterNetwork { api: address, service_range };
        let node_ip = plan.node_ip.unwrap_or_else(|| node_address(address.ip()));
        if address.ip().is_unspecified() && plan.node_ip.is_none() && node_ip.is_loopback() {
            tracing::warn!(
                "there is no default route, so the certificate names no address that other machines know: give one with --node-ip"
            );
        }
        let mut names: Vec<String> = API_SERVICE_NAMES.iter().map(|name| (*name).to_owned()).collect();
        names.extend([address.ip().to_string(), plan.node_name.clone(), cluster.api_service().to_string(), node_ip.to_string()]);
        // What `piecework kubeconfig` tells other machines (`kubeconfig::for_others`).
        names.push(node_address(address.ip()).to_string());
        names.append(&mut plan.names);
        let tls = pki.server_config(&names)?;
        let kubeconfig = plan.state.join("kubeconfig");
        let mut access = KubeconfigFile::new(pki.clone(), kubeconfig.clone(), address.to_string(), ADMINISTRATOR);
        let time = system_clock();
        match access.renew(time()) {
            // On a full disk only a server that runs makes room. It tries again.
            Err(error) if kubeconfig.exists() => tracing::warn!(%error, "{} stays as it was for now", kubeconfig.display()),
            renewed => drop(renewed?),
        }

        let (stop_api, api_stopped) = watch::channel(false);
        let (stop_agent, agent_stopped) = watch::channel(false);
        let api = {
            let apiserver = apiserver.clone();
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    served = apiserver.serve(listener, tls, api_stopped) => served,
                    never = access.keep(&time) => match never {},
                }
            })
        };
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        let (controllers, elector) = match plan.controllers.take() {
            Some(options) => {
                let authority: Arc<dyn Authority> = Arc::new(OwnAuthority {
                    pki: pki.clone(),
                    reserved: reserved(&names, (!plan.agent).then_some(&plan.node_name), address.ip()),
                });
                let volumes = plan.agent.then(|| HostVolumes { directory: plan.state.join("volumes"), node: plan.node_name.clone() });
                let options = piecework_controllers::Options { volumes, authority: Some(authority), ..options };
                let (task, elector) = start_controllers(&apiserver, options, &clock, shared);
                (Some(task), elector)
            }
            None => (None, None),
        };
        let mut house = Self {
            address,
            kubeconfig,
            apiserver,
            containers: None,
            _lock: lock,
            node_data: plan.state.join("node"),
            host_shutdown: HostShutdown::default(),
            stop_agent,
            stop_api,
            agent: None,
            controllers,
            elector,
            api,
        };
        if plan.agent {
            house.start_agent(plan, cluster, &pki, node_ip, clock, agent_stopped).await?;
        }
        Ok(house)
    }

    /// Returns when the Node says where this agent is, or could not be written for some time.
    async fn start_agent(
        &mut self,
        plan: Plan,
        cluster: ClusterNetwork,
        pki: &Pki,
        address: IpAddr,
        clock: Arc<dyn Clock>,
        stopped: watch::Receiver<bool>,
    ) -> anyhow::Result<()> {
        let containers =
            Containers::open(&plan.runtime, &plan.state, &plan.images, plan.registries, plan.host_image, plan.cni, plan.rlimits).await?;
        // As every node agent, with the rights of its own node and no more.
        let identity = Identity::new(format!("system:node:{}", plan.node_name), &["system:nodes"]);
        let client = kube::Client::new(self.apiserver.service(identity), "default");
        let tls = pki.agent_config(&[address.to_string(), plan.node_name.clone()])?;
        let (registered, known) = oneshot::channel();
        let options = piecework_node::Options {
            node_name: plan.node_name,
            data_dir: self.node_data.clone(),
            cluster: Some(cluster),
            tls,
            registration: Registration {
                identity: data_dir::identity(&plan.state)?,
                address,
                port: plan.agent_port,
                ..Registration::default()
            },
            registered: Some(registered),
            max_pods: DEFAULT_MAX_PODS,
            housekeeping: Some(plan.housekeeping),
            host_shutdown: self.host_shutdown.clone(),
        };
        let (runtime, images) = (containers.runtime.clone(), containers.images.clone());
        self.agent = Some(tokio::spawn(piecework_node::run(options, client, runtime, images, clock, stopped)));
        self.containers = Some(containers);
        // Until then the Node names the port of this server's earlier life, and logs would be asked for there.
        if timeout(REGISTRATION_PATIENCE, known).await.is_err() {
            tracing::warn!("the Node of this machine could not be written yet; the server goes on");
        }
        Ok(())
    }

    /// A client with every right, over the router in this process.
    pub fn admin(&self) -> kube::Client {
        client(&self.apiserver, "kubernetes-admin")
    }

    /// The same for a part of this program: its reports are taken also when the store is full.
    pub fn component(&self, name: &str) -> kube::Client {
        component(&self.apiserver, name)
    }

    /// Resolves only when a part has ended by itself, with the reason: a house without one of its parts must not go on in silence.
    pub async fn broken(&mut self) -> anyhow::Error {
        let agent = async {
            if let Some(task) = self.agent.as_mut() {
                let end = task.await;
                self.agent = None;
                match end {
                    // The other nodes still need their server.
                    Ok(Err(error @ piecework_node::Error::Superseded(_))) => tracing::error!("no Pods run here any more: {error}"),
                    end => return ended(end),
                }
            }
            std::future::pending().await
        };
        let controllers = async {
            match self.controllers.as_mut() {
                Some(task) => format!("the controllers ended: {:?}", task.await),
                None => std::future::pending().await,
            }
        };
        let reason = tokio::select! {
            biased;
            reason = agent => reason,
            reason = controllers => reason,
            result = &mut self.api => format!("the API server ended: {result:?}"),
        };
        anyhow::anyhow!(reason)
    }

    /// Starts terminating this node's Pods; `stop` then waits for them.
    pub fn begin_host_shutdown(&self, grace: Duration) {
        // The controllers would taint the NotReady Node, and the downtime would then count
        // against the tolerations of Pods that are to resume.
        if let Some(controllers) = &self.controllers {
            controllers.abort();
        }
        self.host_shutdown.begin(grace);
    }

    /// Stops serving. Containers go on running, and the next start finds them again; with `drain` they are ended and everything of
    /// theirs is removed. Answers with how many run on.
    pub async fn stop(mut self, drain: bool) -> anyhow::Result<usize> {
        let mut left = 0;
        if let Some(controllers) = self.controllers.take() {
            controllers.abort();
            let _ = controllers.await;
        }
        if let Some(elector) = self.elector.take()
            && let Err(error) = elector.release().await
        {
            tracing::warn!(%error, "the lease of the controllers was not given back; another server waits until it has grown old");
        }
        let _ = self.stop_agent.send(true);
        if let Some(agent) = self.agent.take() {
            agent.await.context("node agent")??;
        }
        let containers = self.containers.take();
        if let Some(containers) = &containers {
            containers.finish_shutdown(&self.host_shutdown, &self.node_data).await?;
            if drain {
                piecework_node::drain(containers.runtime.as_ref()).await?;
                piecework_node::remove_volumes(&self.node_data).context("remove volumes")?;
            } else {
                let sandboxes = containers.runtime.list().await.unwrap_or_default();
                let running = |container: &&ContainerStatus| matches!(container.state, ContainerState::Running { .. });
                left = sandboxes.iter().flat_map(|sandbox| sandbox.containers.values()).filter(running).count();
            }
        }
        let _ = self.stop_api.send(true);
        // Neither needs the other, and each waits for the kernel most of the time.
        let close = async {
            match containers {
                Some(containers) => containers.close().await,
                None => Ok(()),
            }
        };
        let (closed, served) = tokio::join!(close, self.api);
        closed?;
        served.context("API server")??;
        Ok(left)
    }
}

/// Names of the server that no node's certificate may have: all but those that a node on its machine shares. `node_name`: None
/// where that node is part of this process, and so asks for no certificate.
fn reserved(names: &[String], node_name: Option<&str>, listens: IpAddr) -> Vec<String> {
    // Where the server has only the loopback, all nodes are on this machine: that and its name are theirs, unless it was named once more.
    let node_name = node_name.filter(|own| listens.is_loopback() && names.iter().filter(|name| name == own).count() == 1);
    let shared = |name: &str| name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback()) || Some(name) == node_name;
    let loopback = (!listens.is_loopback()).then(|| "127.0.0.1".to_owned());
    names.iter().filter(|name| !shared(name)).cloned().chain(["localhost".to_owned()]).chain(loopback).collect()
}

/// Before anybody is served, and before a controller works.
async fn claim_directory(plan: &Plan, apiserver: &ApiServer) -> anyhow::Result<()> {
    // Backups and copies of a store have the same one.
    let namespaces = piecework_client::Api::<Namespace>::all(client(apiserver, "system:piecework:server"));
    let cluster = namespaces.get("kube-system").await.context("read the namespace kube-system")?.metadata.uid.unwrap_or_default();
    ownership::claim(&plan.state, &Owner { node: &plan.node_name, cluster: &cluster, runtime: &plan.runtime })
}

async fn start_apiserver(plan: &Plan, store: Arc<dyn Store>, address: SocketAddr, pki: &Pki) -> anyhow::Result<ApiServer> {
    let kubelet_client = pki.client_config("system:piecework:apiserver", &["system:masters"])?;
    let options = piecework_apiserver::Options { store, advertise: address.to_string(), kubelet_client, token_key: pki.token_key()? };
    let apiserver = ApiServer::new(options).await?;
    apiserver.limit_store(plan.store_limit);
    if let Some(limit) = memory_limit::of(plan.memory_limit) {
        apiserver.limit_memory(limit);
    }
    if let Ok((files, _)) = nix::sys::resource::getrlimit(nix::sys::resource::Resource::RLIMIT_NOFILE) {
        apiserver.limit_open_files(usize::try_from(files).unwrap_or(usize::MAX));
    }
    if let Some(path) = &plan.audit_log {
        apiserver.audit(AuditLog::open(path)?);
    }
    if let Some(path) = &plan.tokens {
        apiserver.accept_tokens(StaticTokens::read(path)?);
    }
    if let Some(tolerations) = plan.tolerations {
        apiserver.tolerate_lost_nodes(tolerations);
    }
    apiserver.publish_root_ca(&pki.ca_pem).await?;
    Ok(apiserver)
}

/// `shared`: other servers may use the same store, and one of all runs the controllers. Alone on its store, a server has nobody to contend
/// with: the directory's lock sees to that.
fn start_controllers(
    apiserver: &ApiServer,
    options: piecework_controllers::Options,
    clock: &Arc<dyn Clock>,
    shared: bool,
) -> (JoinHandle<()>, Option<Arc<Elector>>) {
    let metrics = options.metrics.clone();
    apiserver.show_metrics(move || metrics.text());
    let client = component(apiserver, "controllers");
    let clock = clock.clone();
    if !shared {
        return (tokio::spawn(piecework_controllers::run(client, clock, options)), None);
    }
    let candidate = piecework_controllers::candidate(&client, &options.scope, clock.clone(), process_identity());
    let elector = Arc::new(candidate.with_timing(piecework_controllers::SERVER_TIMING));
    let own = elector.clone();
    (tokio::spawn(async move { piecework_controllers::run_elected(&own, client, clock, options).await }), Some(elector))
}

fn component(apiserver: &ApiServer, name: &str) -> kube::Client {
    client(apiserver, &format!("system:piecework:{name}"))
}

fn client(apiserver: &ApiServer, user: &str) -> kube::Client {
    let identity = Identity::new(user, &["system:masters"]);
    kube::Client::new(apiserver.service(identity), "default")
}

fn bind(address: SocketAddr) -> anyhow::Result<TcpListener> {
    match piecework_runtime::listener::bind(address) {
        Ok(listener) => Ok(listener),
        Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => {
            bail!("{address} is in use: choose another with --listen (port 0 picks a free one)")
        }
        Err(error) => bail!("cannot listen on {address}: {error}: choose another address with --listen"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_other_machine_gets_the_name_of_the_servers() {
        for (listens, times_named, is_reserved) in [([127, 0, 0, 1], 1, false), ([127, 0, 0, 1], 2, true), ([0, 0, 0, 0], 1, true)] {
            let reserved = reserved(&vec!["host".to_owned(); times_named], Some("host"), listens.into());
            assert_eq!(reserved.iter().any(|name| name == "host"), is_reserved, "{listens:?} {times_named}");
        }
    }
}

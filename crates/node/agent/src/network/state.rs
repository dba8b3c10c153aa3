//! Runtime state of the node's network: DNS server, relays, routes and forwarding rules.
//!
//! The network is initialized once, when a Pod or node port first needs it. Rule updates are
//! serialized.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    io,
    net::{IpAddr, Ipv4Addr, SocketAddrV4},
    sync::{
        Arc, Once,
        atomic::{AtomicBool, Ordering},
    },
};

use futures::FutureExt;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use piecework_api::pod::has_terminated;
use piecework_client::{
    backoff::{Backoff, RetryLimits},
    informer::Cache,
};
use piecework_runtime::{
    Error, Runtime, bridge_netns,
    forwarding::{
        AddressRange, Forwarding, PodNetwork, PodRoute, Protocol, ServiceAddress, ServiceBackends,
    },
    listener,
};
use tokio::{
    net::TcpListener,
    sync::{Notify, OnceCell, SetOnce, watch},
    task::{AbortHandle, JoinSet},
};

use super::{
    API_SERVICE_PORT, ClusterDns, ClusterNetwork, DOMAIN,
    backlog::ServiceBacklog,
    dns::{self, zone::Zone},
    host_pods,
    plan::{self, LoopbackPort},
    policy::PolicyEnforcer,
    relay,
    service_links::{self, ServiceLink},
    services::{ServiceKind, Services},
};
use crate::limits::{FIRST_RULES_WAIT, FORWARDING_RETRY_CAP, SERVICES_WAIT, WRITE_RETRY_BASE};

/// Why the node's network could not be set up or updated.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    #[error("timed out waiting for the initial Service list")]
    ServicesTimedOut,
    #[error("failed to start the DNS server on {address}: {source}")]
    Dns { address: Ipv4Addr, source: io::Error },
    #[error("failed to listen on {address}: {source}")]
    Listen { address: Ipv4Addr, source: io::Error },
    #[error(transparent)]
    Runtime(#[from] Error),
}

/// The network of one node.
pub struct Network {
    pub(super) runtime: Arc<dyn Runtime>,
    /// This node's name.
    pub(super) node: String,
    /// `None` disables cluster networking (simulations).
    pub cluster: Option<ClusterNetwork>,
    pub policies: Arc<PolicyEnforcer>,
    pub(crate) backlog: Arc<ServiceBacklog>,
    pub(crate) pods: Cache<Pod>,
    /// The latest Services from the API.
    pub(super) services: watch::Sender<Arc<Services>>,
    /// Routes to Pods on other nodes. `None` until they are known, or if the node has no peers.
    pub(super) routes: watch::Sender<Option<Vec<PodRoute>>>,
    /// Set once `routes` has its initial value.
    pub(super) routes_synced: SetOnce<()>,
    /// `true` if `sync_routes` has installed any routes.
    has_routes: AtomicBool,
    /// Routes that failed to install, kept so that each failure is logged once.
    unreachable: Mutex<Vec<(PodRoute, String)>>,
    /// Keeps each rule update from repeating the warning that Services are unavailable.
    services_warning: Once,
    /// Set once `services` has its initial value.
    pub(super) services_synced: SetOnce<()>,
    /// Set by the first successful initialization. Holds `None` if the runtime provides no Pod
    /// network.
    active: OnceCell<Option<ActiveNetwork>>,
    /// Notified to trigger `apply`.
    pub(super) changed: Arc<Notify>,
    /// Background tasks, aborted on drop.
    tasks: Mutex<JoinSet<()>>,
    /// Relays on the host's loopback. The lock also serializes rule updates.
    relays: tokio::sync::Mutex<BTreeMap<LoopbackPort, AbortHandle>>,
}

struct ActiveNetwork {
    pods: PodNetwork,
    /// The API server's address as reachable from Pods.
    api: SocketAddrV4,
    dns: ClusterDns,
    /// Redirects to the DNS server, used when another process has port 53.
    dns_redirects: Vec<(ServiceAddress, SocketAddrV4)>,
}

impl Network {
    /// Creates an uninitialized network. Notifying `changed` triggers a rule update.
    pub fn new(
        runtime: Arc<dyn Runtime>,
        node: String,
        cluster: Option<ClusterNetwork>,
        pods: Cache<Pod>,
        changed: Arc<Notify>,
    ) -> Self {
        Network {
            runtime,
            node,
            cluster,
            policies: Arc::default(),
            backlog: Arc::default(),
            pods,
            services: watch::Sender::default(),
            routes: watch::Sender::default(),
            routes_synced: SetOnce::new(),
            has_routes: AtomicBool::new(false),
            unreachable: Mutex::default(),
            services_warning: Once::new(),
            services_synced: SetOnce::new(),
            active: OnceCell::new(),
            changed,
            tasks: Mutex::default(),
            relays: tokio::sync::Mutex::default(),
        }
    }

    /// Initializes the Pod network if necessary and returns the DNS settings for Pods.
    ///
    /// # Errors
    ///
    /// Fails if Services have not synced in time or network setup fails. The next call retries.
    pub async fn ensure_ready(&self) -> Result<Option<ClusterDns>, NetworkError> {
        let Some(cluster) = &self.cluster else { return Ok(None) };
        let was_initialized = self.active.initialized();
        // Wait outside `initialize`, so that concurrent callers time out together instead of in
        // sequence.
        self.wait_for_services().await?;
        let active = self.active.get_or_try_init(|| self.initialize(cluster)).await?;
        // `apply` skipped any changes that happened during initialization.
        if !was_initialized {
            self.changed.notify_one();
        }
        Ok(active.as_ref().map(|active| active.dns.clone()))
    }

    /// Retries [`Self::ensure_ready`] until it succeeds. Needed for Pods that are already running,
    /// since no start would trigger a retry.
    pub async fn retry_until_ready(&self) {
        let mut backoff =
            Backoff::new(RetryLimits { base: WRITE_RETRY_BASE, cap: FORWARDING_RETRY_CAP });
        while let Err(error) = self.ensure_ready().await {
            tracing::warn!(%error, "failed to set up Services for running Pods; retrying");
            tokio::time::sleep(backoff.record_failure()).await;
        }
    }

    /// Returns why no Pod can start, while an informer that every start needs has not synced.
    pub(crate) fn check_synced(&self) -> Option<String> {
        let missing = if self.pods.synced().now_or_never().is_none() {
            "its Pods"
        } else if self.cluster.is_some() && !self.services_synced.initialized() {
            "Services and EndpointSlices"
        } else {
            return None;
        };
        Some(format!(
            "Pods cannot start: the agent has not been able to list {missing}; see its log"
        ))
    }

    /// Returns the Pod CIDR once the network is initialized.
    pub(super) fn pod_cidr(&self) -> Option<AddressRange> {
        self.active.get()?.as_ref().map(|active| active.pods.range)
    }

    /// The bridge's address, once the Pod network exists.
    pub(super) fn gateway(&self) -> Option<Ipv4Addr> {
        self.active.get()?.as_ref().map(|active| active.pods.gateway)
    }

    /// Makes Services reachable from the host before a `hostNetwork` Pod starts. A failure is only
    /// logged: such a Pod must also run where there can be no Pod network.
    pub async fn prepare_host_network(&self) {
        if self.cluster.is_some()
            && self.wait_for_services().await.is_ok()
            && !self.collect_host_service_addresses().is_empty()
            && let Err(error) = self.apply().await
        {
            tracing::warn!(%error, "Services are not reachable from hostNetwork Pods yet");
        }
    }

    /// The Service ports to translate for the host. The rules affect all of its processes, so they
    /// exist only while a `hostNetwork` Pod does, and never for the API server's address, which
    /// every other cluster on this host uses too.
    fn collect_host_service_addresses(&self) -> BTreeSet<ServiceAddress> {
        let mut addresses = BTreeSet::new();
        let is_needed = self
            .pods
            .list()
            .iter()
            .any(|pod| host_pods::uses_host_network(pod) && !has_terminated(pod));
        let Some(cluster) = self.cluster.as_ref().filter(|_| is_needed) else { return addresses };
        for service in self.services.borrow().values() {
            if let ServiceKind::ClusterIp(address) = service.kind
                && address != cluster.api_service()
            {
                addresses.extend(service.ports.iter().map(|port| ServiceAddress {
                    address,
                    protocol: port.protocol,
                    port: port.port,
                }));
            }
        }
        addresses
    }

    /// Builds the service links for a Pod in `namespace`: the API server and, if `include_services`
    /// is set, the namespace's Services.
    ///
    /// # Errors
    ///
    /// Fails if Services are needed and have not synced in time.
    pub async fn build_service_links(
        &self,
        namespace: &str,
        host_network: bool,
        include_services: bool,
    ) -> Result<Vec<ServiceLink>, NetworkError> {
        let Some(cluster) = &self.cluster else { return Ok(Vec::new()) };
        let mut links = vec![service_links::build_api_link(cluster, host_network)];
        if include_services {
            self.wait_for_services().await?;
            links.extend(service_links::build_namespace_links(&self.services.borrow(), namespace));
        }
        Ok(links)
    }

    /// Waits for the initial Service list. Starts are not interruptible, so without a timeout
    /// neither the Pod nor the agent could stop.
    async fn wait_for_services(&self) -> Result<(), NetworkError> {
        tokio::time::timeout(SERVICES_WAIT, self.services_synced.wait())
            .await
            .map(drop)
            .map_err(|_| NetworkError::ServicesTimedOut)
    }

    async fn initialize(
        &self,
        cluster: &ClusterNetwork,
    ) -> Result<Option<ActiveNetwork>, NetworkError> {
        let Some(pods) = self.runtime.ensure_pod_network(cluster.service_range).await? else {
            return Ok(None);
        };
        // The previous agent's rules still serve host ports and other nodes. Wait for the data
        // needed to preserve them.
        let _ = tokio::time::timeout(
            FIRST_RULES_WAIT,
            futures::future::join(self.pods.synced(), self.routes_synced.wait()),
        )
        .await;
        let (api, api_relay) = expose_api_to_pods(cluster, pods)?;
        let sockets = dns::bind(pods.gateway)
            .await
            .map_err(|source| NetworkError::Dns { address: pods.gateway, source })?;
        let active = ActiveNetwork {
            pods,
            api,
            dns: ClusterDns { domain: DOMAIN.into(), server: pods.gateway },
            dns_redirects: sockets.redirects(),
        };
        if !active.dns_redirects.is_empty() {
            tracing::warn!(
                "port 53 on {} is in use; redirecting Pod DNS queries with nftables",
                pods.gateway
            );
        }
        self.apply_to(cluster, &active).await?;
        // Spawn the servers last, so that a retry after a failure finds the ports free.
        if let Some(listener) = api_relay {
            self.spawn(relay::run(listener, cluster.api_on_host(), pods.range));
        }
        let zone = Zone {
            domain: DOMAIN.into(),
            services: cluster.service_range,
            pods: pods.range,
            api: cluster.api_service(),
        };
        self.spawn(dns::Server::new(zone, self.services.subscribe()).run(sockets));
        Ok(Some(active))
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        let mut tasks = self.tasks.lock();
        while tasks.try_join_next().is_some() {}
        tasks.spawn(task)
    }

    /// Updates the host's rules from the current Services and Pods. Until the network is
    /// initialized, only routes are updated.
    pub(super) async fn apply(&self) -> Result<(), NetworkError> {
        // Node ports must work on every node, even one without Pods.
        let has_node_ports = self
            .services
            .borrow()
            .values()
            .flat_map(|service| &service.ports)
            .any(|port| port.node_port.is_some());
        if has_node_ports || !self.collect_host_service_addresses().is_empty() {
            self.ensure_ready().await?;
        }
        match (&self.cluster, self.active.get()) {
            (Some(cluster), Some(Some(active))) => self.apply_to(cluster, active).await,
            // `hostNetwork` Pods need only routes.
            _ => Ok(self.sync_routes().await?),
        }
    }

    /// Restores rules flushed by a firewall and routes lost when a link went down.
    pub(super) async fn restore(&self) -> Result<(), Error> {
        self.sync_routes().await?;
        self.runtime.restore_forwarding().await
    }

    async fn sync_routes(&self) -> Result<(), Error> {
        let routes = self.routes.borrow().clone();
        // A node without peers has no routes to remove, and must not touch those of another
        // cluster's agent on this host.
        if let Some(routes) = routes.filter(|routes| {
            self.has_routes.swap(!routes.is_empty(), Ordering::Relaxed) || !routes.is_empty()
        }) {
            self.log_unreachable(self.runtime.set_routes(&routes).await?);
        }
        Ok(())
    }

    async fn apply_to(
        &self,
        cluster: &ClusterNetwork,
        active: &ActiveNetwork,
    ) -> Result<(), NetworkError> {
        let mut relays = self.relays.lock().await;
        let mut forwarding = Forwarding {
            service_range: Some(cluster.service_range),
            is_private: cluster.is_private,
            ..Forwarding::default()
        };
        plan::add_services(&self.services.borrow(), &mut forwarding);
        forwarding.from_host = self.collect_host_service_addresses();
        // Override the Service object: only the agent knows how its Pods reach the API server.
        let service = ServiceAddress {
            address: cluster.api_service(),
            protocol: Protocol::Tcp,
            port: API_SERVICE_PORT,
        };
        forwarding.services.insert(
            service,
            ServiceBackends { endpoints: vec![active.api], affinity_seconds: None },
        );
        forwarding.local_traffic.remove(&service);
        for (frontend, backend) in &active.dns_redirects {
            forwarding.services.insert(
                *frontend,
                ServiceBackends { endpoints: vec![*backend], affinity_seconds: None },
            );
        }
        let mut on_loopback = plan::add_host_ports(&self.pods.list(), &mut forwarding);
        on_loopback.extend(plan::map_node_ports_to_loopback(&forwarding, active.pods.gateway));
        let routes = self.routes.borrow().clone();
        // Routes are host-wide: `piecework run` must not remove those of an agent on the same host.
        if let Some(routes) = routes {
            forwarding.pod_networks = routes.iter().map(|route| route.pods).collect();
            self.log_unreachable(self.runtime.set_routes(&routes).await?);
        }
        match self.runtime.set_forwarding(&forwarding).await {
            // Pods that do not use Services can still run.
            Err(Error::Unsupported(reason)) => {
                self.services_warning
                    .call_once(|| tracing::warn!("Services are unavailable: {reason}"));
            }
            result => result?,
        }
        relays.retain(|port, relay| {
            let keep = on_loopback.contains(port);
            if !keep {
                relay.abort();
            }
            keep
        });
        for port in on_loopback {
            if let Entry::Vacant(vacant) = relays.entry(port) {
                // Bind immediately if possible, since the Pod may be about to use the port.
                let first = listener::bind(port.0);
                let pods = active.pods.range;
                vacant.insert(self.spawn(async move {
                    relay::run(listen_when_free(port.0, first).await, port.1.into(), pods).await
                }));
            }
        }
        Ok(())
    }

    fn log_unreachable(&self, current: Vec<(PodRoute, String)>) {
        let mut logged = self.unreachable.lock();
        for (route, reason) in current.iter().filter(|entry| !logged.contains(entry)) {
            tracing::warn!(
                "no route to the Pods of {} in {}: {reason} (put the nodes on the same subnet or \
                 add the route manually)",
                route.gateway,
                route.pods
            );
        }
        *logged = current;
    }
}

/// Retries binding `address`, starting from the result `first`. A previous Pod's relay or another
/// process may hold the port temporarily.
async fn listen_when_free(address: SocketAddrV4, first: io::Result<TcpListener>) -> TcpListener {
    let mut backoff =
        Backoff::new(RetryLimits { base: WRITE_RETRY_BASE, cap: FORWARDING_RETRY_CAP });
    let mut result = first;
    let mut failures = 0_u64;
    loop {
        match result {
            Ok(listener) => return listener,
            Err(error) if failures == 1 => tracing::warn!(
                "failed to listen on loopback port {}; retrying: {error}",
                address.port()
            ),
            Err(_) => {}
        }
        failures += 1;
        tokio::time::sleep(backoff.record_failure()).await;
        result = listener::bind(address);
    }
}

/// Returns the address at which Pods reach the API server. A loopback or IPv6 server is not
/// directly reachable, so in that case a relay listener is returned too.
fn expose_api_to_pods(
    cluster: &ClusterNetwork,
    pods: PodNetwork,
) -> Result<(SocketAddrV4, Option<TcpListener>), NetworkError> {
    match cluster.api.ip() {
        IpAddr::V4(address) if address.is_unspecified() => {
            Ok((SocketAddrV4::new(pods.gateway, cluster.api.port()), None))
        }
        IpAddr::V4(address) if !address.is_loopback() => {
            Ok((SocketAddrV4::new(address, cluster.api.port()), None))
        }
        _ => {
            let describe = |source| NetworkError::Listen { address: pods.gateway, source };
            let listener = bridge_netns::listen((pods.gateway, 0).into()).map_err(describe)?;
            Ok((
                SocketAddrV4::new(pods.gateway, listener.local_addr().map_err(describe)?.port()),
                Some(listener),
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn informers_that_have_not_synced_are_reported() {
        let server: axum::Router =
            axum::Router::new().fallback(async || r#"{"metadata": {}, "items": []}"#);
        let api = piecework_client::Api::<Pod>::all(kube::Client::new(server, "default"));
        let (informer, pods) = piecework_client::informer::Informer::new(api, Default::default());
        let runtime =
            Arc::new(piecework_scripted_runtime::ScriptedRuntime::new(jiff::Timestamp::UNIX_EPOCH));
        let cluster = ClusterNetwork {
            api: "127.0.0.1:1".parse().unwrap(),
            service_range: "10.96.0.0/16".parse().unwrap(),
            is_private: false,
        };
        let network =
            Network::new(runtime, "n".into(), Some(cluster), pods.clone(), Arc::default());
        assert!(network.check_synced().unwrap().contains("its Pods"));
        tokio::spawn(informer.run());
        pods.synced().await;
        assert!(network.check_synced().unwrap().contains("EndpointSlices"));
        network.services_synced.set(()).unwrap();
        assert_eq!(network.check_synced(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn binds_port_once_it_is_released() {
        let earlier = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address =
            SocketAddrV4::new([127, 0, 0, 1].into(), earlier.local_addr().unwrap().port());
        let first = TcpListener::bind(address).await;
        assert!(first.is_err());
        drop(earlier);
        assert_eq!(listen_when_free(address, first).await.local_addr().unwrap(), address.into());
    }
}

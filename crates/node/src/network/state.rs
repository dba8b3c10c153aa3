//! The network's running parts on this node: made once, when the first Pod or node port needs them.
//!
//! In: the runtime, what is known of the cluster's network, Services and Pods as they change. Out: a network that Pods can be put into,
//! with names, Services and ports of the machine. Never: a second set of listeners; two changes of the rules at a time.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use futures::FutureExt;
use k8s_openapi::api::core::v1::Pod;
use piecework_api::pod::has_ended;
use piecework_client::backoff::{Backoff, RetryLimits};
use piecework_client::informer::Cache;
use piecework_runtime::forwarding::{AddressRange, Delivery, Forwarding, PodNetwork, PodRoute, Protocol, Virtual};
use piecework_runtime::{Error, Runtime, bridge_netns, listener};
use tokio::net::TcpListener;
use tokio::sync::{Notify, OnceCell, SetOnce, watch};
use tokio::task::{AbortHandle, JoinSet};

use super::ClusterDns;
use super::dns;
use super::dns::zone::Zone;
use super::plan::{self, LoopbackPort};
use super::service_links::{self, Link};
use super::services::{Reach, Services};
use super::{API_SERVICE_PORT, ClusterNetwork, DOMAIN, host_pods, relay};
use crate::limits::{FIRST_RULES_WAIT, FORWARDING_RETRY_CAP, SERVICES_WAIT, WRITE_RETRY_BASE};

/// The network of one node.
pub struct Network {
    pub(super) runtime: Arc<dyn Runtime>,
    /// This node's name.
    pub(super) node: String,
    /// `None`: Pods are told nothing of the cluster (simulations).
    pub cluster: Option<ClusterNetwork>,
    pub(super) pods: Cache<Pod>,
    /// As the API said last.
    pub(super) services: watch::Sender<Arc<Services>>,
    /// The way to Pods on other machines. None: not known yet, or this node is alone.
    pub(super) elsewhere: watch::Sender<Option<Vec<PodRoute>>>,
    /// Set when that was known for the first time.
    pub(super) knows_elsewhere: SetOnce<()>,
    /// Whether `keep_routes` has made any.
    has_routes: AtomicBool,
    /// Those that were told to have none, so that it is told once.
    unreachable: Mutex<Vec<(PodRoute, String)>>,
    /// Set when `services` is complete for the first time.
    pub(super) known: SetOnce<()>,
    ready: OnceCell<Option<Ready>>,
    /// Asks for `apply`.
    pub(super) changed: Arc<Notify>,
    /// End with the agent.
    tasks: Mutex<JoinSet<()>>,
    /// Listeners on the machine's loopback. The lock also keeps changes of the rules apart.
    relays: tokio::sync::Mutex<BTreeMap<LoopbackPort, AbortHandle>>,
}

struct Ready {
    pods: PodNetwork,
    /// The API server, as packets of Pods reach it.
    api: SocketAddrV4,
    dns: ClusterDns,
    /// Where port 53 is somebody else's.
    dns_detours: Vec<(Virtual, SocketAddrV4)>,
}

impl Network {
    pub fn new(runtime: Arc<dyn Runtime>, node: String, cluster: Option<ClusterNetwork>, pods: Cache<Pod>, changed: Arc<Notify>) -> Self {
        Network {
            runtime,
            node,
            cluster,
            pods,
            services: watch::Sender::default(),
            elsewhere: watch::Sender::default(),
            knows_elsewhere: SetOnce::new(),
            has_routes: AtomicBool::new(false),
            unreachable: Mutex::default(),
            known: SetOnce::new(),
            ready: OnceCell::new(),
            changed,
            tasks: Mutex::default(),
            relays: tokio::sync::Mutex::default(),
        }
    }

    /// Returns when Pods can be put into the network, with the server that has names for them.
    ///
    /// # Errors
    /// One line that says what is missing; the next call tries again.
    pub async fn ready(&self) -> Result<Option<ClusterDns>, String> {
        let Some(cluster) = &self.cluster else { return Ok(None) };
        let was_made = self.ready.initialized();
        // Side by side: within `make` each would wait its time after the other.
        self.services_known().await?;
        let ready = self.ready.get_or_try_init(|| self.make(cluster)).await?;
        // What has changed while it was made, `apply` has passed over.
        if !was_made {
            self.changed.notify_one();
        }
        Ok(ready.as_ref().map(|ready| ready.dns.clone()))
    }

    /// The same for Pods that run already, and miss their Services: nobody else would try again.
    pub async fn insist(&self) {
        let mut backoff = Backoff::new(RetryLimits { base: WRITE_RETRY_BASE, cap: FORWARDING_RETRY_CAP });
        while let Err(error) = self.ready().await {
            tracing::warn!(error, "Pods that run do not reach Services yet; trying again");
            tokio::time::sleep(backoff.fail()).await;
        }
    }

    /// Returns why no Pod can start, while an informer that every start needs has not synced.
    pub(crate) fn check_synced(&self) -> Option<String> {
        let missing = if self.pods.synced().now_or_never().is_none() {
            "its Pods"
        } else if self.cluster.is_some() && !self.known.initialized() {
            "Services and EndpointSlices"
        } else {
            return None;
        };
        Some(format!("Pods cannot start: the agent has not been able to list {missing}; see its log"))
    }

    /// Where Pods are, once something here relies on it.
    pub(super) fn range(&self) -> Option<AddressRange> {
        self.ready.get()?.as_ref().map(|ready| ready.pods.range)
    }

    /// The bridge's address, once the Pod network exists.
    pub(super) fn gateway(&self) -> Option<Ipv4Addr> {
        self.ready.get()?.as_ref().map(|ready| ready.pods.gateway)
    }

    /// Makes Services reachable from the host before a `hostNetwork` Pod starts. A failure is only
    /// logged: such a Pod must also run where there can be no Pod network.
    pub async fn prepare_host_network(&self) {
        if self.cluster.is_some()
            && self.services_known().await.is_ok()
            && !self.services_from_host().is_empty()
            && let Err(error) = self.apply().await
        {
            tracing::warn!(error, "Services are not reachable from hostNetwork Pods yet");
        }
    }

    /// The Service ports to translate for the host. The rules affect all of its processes, so they
    /// exist only while a `hostNetwork` Pod does, and never for the API server's address, which
    /// every other cluster on this host uses too.
    fn services_from_host(&self) -> BTreeSet<Virtual> {
        let mut all = BTreeSet::new();
        let is_needed = self.pods.list().iter().any(|pod| host_pods::uses_host_network(pod) && !has_ended(pod));
        let Some(cluster) = self.cluster.as_ref().filter(|_| is_needed) else { return all };
        for service in self.services.borrow().values() {
            if let Reach::Address(address) = service.reach
                && address != cluster.api_service()
            {
                all.extend(service.ports.iter().map(|port| Virtual { address, protocol: port.protocol, port: port.port }));
            }
        }
        all
    }

    /// Services that a container of a Pod in this namespace is told of.
    pub async fn links(&self, namespace: &str, host_network: bool, all: bool) -> Result<Vec<Link>, String> {
        let Some(cluster) = &self.cluster else { return Ok(Vec::new()) };
        let mut found = vec![service_links::api(cluster, host_network)];
        if all {
            self.services_known().await?;
            found.extend(service_links::of_namespace(&self.services.borrow(), namespace));
        }
        Ok(found)
    }

    /// Not for ever: nothing cuts a start off, so neither its Pod nor the agent could end.
    async fn services_known(&self) -> Result<(), String> {
        tokio::time::timeout(SERVICES_WAIT, self.known.wait()).await.map(drop).map_err(|_| "Services could not be listed yet".to_owned())
    }

    async fn make(&self, cluster: &ClusterNetwork) -> Result<Option<Ready>, String> {
        let Some(pods) = self.runtime.pod_network(cluster.service_range).await.map_err(|error| error.to_string())? else {
            return Ok(None);
        };
        // The rules of an earlier agent still deliver to ports of the machine and to other machines: the first ones here must, too.
        let _ = tokio::time::timeout(FIRST_RULES_WAIT, futures::future::join(self.pods.synced(), self.knows_elsewhere.wait())).await;
        let (api, to_api) = api_for_pods(cluster, pods)?;
        let bound = dns::bind(pods.gateway).await.map_err(|error| format!("serve names on {}: {error}", pods.gateway))?;
        let ready = Ready { pods, api, dns: ClusterDns { domain: DOMAIN.into(), server: pods.gateway }, dns_detours: bound.detours() };
        if !ready.dns_detours.is_empty() {
            tracing::warn!("port 53 of {} is somebody else's: the packet filter leads Pods to the names of Services", pods.gateway);
        }
        self.apply_to(cluster, &ready).await?;
        // Only now is anything served: after a failure the next try must find the ports free.
        if let Some(listener) = to_api {
            self.spawn(relay::run(listener, cluster.api_on_host(), pods.range));
        }
        let zone = Zone { domain: DOMAIN.into(), services: cluster.service_range, pods: pods.range, api: cluster.api_service() };
        self.spawn(dns::Server::new(zone, self.services.subscribe()).run(bound));
        Ok(Some(ready))
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        // A panic while the lock was held leaves the set of tasks as it was.
        let mut tasks = self.tasks.lock().unwrap_or_else(PoisonError::into_inner);
        while tasks.try_join_next().is_some() {}
        tasks.spawn(task)
    }

    /// Brings the machine's rules to what Services and Pods say now. Only routes before the first Pod or node port needs more.
    pub(super) async fn apply(&self) -> Result<(), String> {
        // Every machine has these, also one without Pods.
        let has_node_ports = self.services.borrow().values().flat_map(|service| &service.ports).any(|port| port.node_port.is_some());
        if has_node_ports || !self.services_from_host().is_empty() {
            self.ready().await?;
        }
        match (&self.cluster, self.ready.get()) {
            (Some(cluster), Some(Some(ready))) => self.apply_to(cluster, ready).await,
            // Pods in the machine's own network need nothing else.
            _ => self.keep_routes().await.map_err(|error| error.to_string()),
        }
    }

    /// Brings back what somebody has taken away: a firewall its rules, a link that went down its routes.
    pub(super) async fn restore(&self) -> Result<(), Error> {
        self.keep_routes().await?;
        self.runtime.restore_forwarding().await
    }

    async fn keep_routes(&self) -> Result<(), Error> {
        let routes = self.elsewhere.borrow().clone();
        // A node that is alone has none to lose, and leaves alone those of another cluster's node on this machine.
        if let Some(routes) = routes.filter(|routes| self.has_routes.swap(!routes.is_empty(), Ordering::Relaxed) || !routes.is_empty()) {
            self.tell_unreachable(self.runtime.route(&routes).await?);
        }
        Ok(())
    }

    async fn apply_to(&self, cluster: &ClusterNetwork, ready: &Ready) -> Result<(), String> {
        let mut relays = self.relays.lock().await;
        let mut forwarding = Forwarding { virtual_range: Some(cluster.service_range), ..Forwarding::default() };
        plan::services(&self.services.borrow(), &mut forwarding);
        forwarding.from_host = self.services_from_host();
        // Whatever the object says: only the agent knows how its Pods reach the API server.
        let service = Virtual { address: cluster.api_service(), protocol: Protocol::Tcp, port: API_SERVICE_PORT };
        forwarding.services.insert(service, Delivery { endpoints: vec![ready.api], sticky_seconds: None });
        forwarding.only_here.remove(&service);
        for (asked, served) in &ready.dns_detours {
            forwarding.services.insert(*asked, Delivery { endpoints: vec![*served], sticky_seconds: None });
        }
        let mut on_loopback = plan::host_ports(&self.pods.list(), &mut forwarding);
        on_loopback.extend(plan::node_ports_on_loopback(&forwarding, ready.pods.gateway));
        let routes = self.elsewhere.borrow().clone();
        // Routes are the machine's: `piecework run` must not take those of a node that runs beside it.
        if let Some(routes) = routes {
            forwarding.pod_networks = routes.iter().map(|route| route.pods).collect();
            self.tell_unreachable(self.runtime.route(&routes).await.map_err(|error| error.to_string())?);
        }
        match self.runtime.forward(&forwarding).await {
            // Pods that need no Service run all the same.
            Err(Error::Unsupported(why)) => tracing::warn!("Services do not work: {why}"),
            result => result.map_err(|error| error.to_string())?,
        }
        relays.retain(|port, relay| {
            let wanted = on_loopback.contains(port);
            if !wanted {
                relay.abort();
            }
            wanted
        });
        for port in on_loopback {
            if let Entry::Vacant(vacant) = relays.entry(port) {
                // At once where it can be: the Pod may be about to use it.
                let (first, pods) = (listener::bind(port.0), ready.pods.range);
                vacant.insert(self.spawn(async move { relay::run(listen_when_free(port.0, first).await, port.1.into(), pods).await }));
            }
        }
        Ok(())
    }

    fn tell_unreachable(&self, now: Vec<(PodRoute, String)>) {
        let mut told = self.unreachable.lock().unwrap_or_else(PoisonError::into_inner);
        for (route, why) in now.iter().filter(|one| !told.contains(one)) {
            tracing::warn!(
                "no route to the Pods of {} in {}: {why} (machines must be in one network, or have such a route)",
                route.gateway,
                route.pods
            );
        }
        *told = now;
    }
}

/// `first`: what the first try gave. The relay to an earlier Pod may still have the port, or another program for a while.
async fn listen_when_free(address: SocketAddrV4, first: std::io::Result<TcpListener>) -> TcpListener {
    let mut backoff = Backoff::new(RetryLimits { base: WRITE_RETRY_BASE, cap: FORWARDING_RETRY_CAP });
    let (mut tried, mut failures) = (first, 0_u64);
    loop {
        match tried {
            Ok(listener) => return listener,
            Err(error) if failures == 1 => tracing::warn!("port {} does not work on this machine's loopback yet: {error}", address.port()),
            Err(_) => {}
        }
        failures += 1;
        tokio::time::sleep(backoff.fail()).await;
        tried = listener::bind(address);
    }
}

/// Where packets of Pods to the API server end. One on this machine's loopback, or with an IPv6 address, is out of their reach: then also
/// the listener whose connections have to be passed on to it.
fn api_for_pods(cluster: &ClusterNetwork, pods: PodNetwork) -> Result<(SocketAddrV4, Option<TcpListener>), String> {
    match cluster.api.ip() {
        IpAddr::V4(address) if address.is_unspecified() => Ok((SocketAddrV4::new(pods.gateway, cluster.api.port()), None)),
        IpAddr::V4(address) if !address.is_loopback() => Ok((SocketAddrV4::new(address, cluster.api.port()), None)),
        _ => {
            let failed = |error: std::io::Error| format!("listen on {}: {error}", pods.gateway);
            let listener = bridge_netns::listen((pods.gateway, 0).into()).map_err(failed)?;
            Ok((SocketAddrV4::new(pods.gateway, listener.local_addr().map_err(failed)?.port()), Some(listener)))
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn informers_that_have_not_synced_are_reported() {
        let server: axum::Router = axum::Router::new().fallback(async || r#"{"metadata": {}, "items": []}"#);
        let api = piecework_client::Api::<Pod>::all(kube::Client::new(server, "default"));
        let (informer, pods) = piecework_client::informer::Informer::new(api, Default::default());
        let runtime = Arc::new(piecework_scripted_runtime::ScriptedRuntime::new(jiff::Timestamp::UNIX_EPOCH));
        let cluster = ClusterNetwork { api: "127.0.0.1:1".parse().unwrap(), service_range: "10.96.0.0/16".parse().unwrap() };
        let network = Network::new(runtime, "n".into(), Some(cluster), pods.clone(), Arc::default());
        assert!(network.check_synced().unwrap().contains("its Pods"));
        tokio::spawn(informer.run());
        pods.synced().await;
        assert!(network.check_synced().unwrap().contains("EndpointSlices"));
        network.known.set(()).unwrap();
        assert_eq!(network.check_synced(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_port_is_served_when_whoever_had_it_has_gone() {
        let earlier = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = SocketAddrV4::new([127, 0, 0, 1].into(), earlier.local_addr().unwrap().port());
        let first = TcpListener::bind(address).await;
        assert!(first.is_err());
        drop(earlier);
        assert_eq!(listen_when_free(address, first).await.local_addr().unwrap(), address.into());
    }
}

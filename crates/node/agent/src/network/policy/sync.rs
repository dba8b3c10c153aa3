//! The loop that keeps the packet filter up to date and releases waiting Pods.
//!
//! Policies and namespaces always come from consistent lists, and their informers only trigger
//! the next list. A lagging cache therefore never replaces newer rules.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    mem,
    net::Ipv4Addr,
    sync::Arc,
};

use k8s_openapi::api::{
    core::v1::{Namespace, Node},
    networking::v1::NetworkPolicy,
};
use kube::{Resource, api::ListParams};
use piecework_api::{admission::network_policy::UNSUPPORTED_ANNOTATION, pod::has_terminated};
use piecework_client::{
    Api,
    backoff::{Backoff, RetryLimits},
    informer::{Informer, object_key},
    patch::{Patch, patch},
};
use piecework_codec::Codec;
use piecework_runtime::{
    Error,
    packet_filter::{NEEDS_BUILT_IN_RUNTIME, USES_CNI},
};
use serde_json::json;
use tokio::{
    sync::SetOnce,
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    PolicyError,
    compile::{self, Endpoints, Labels, PodIdentity, Snapshot},
    peers::PeerWatch,
};
use crate::{
    limits::{FORWARDING_INTERVAL, FORWARDING_RETRY_CAP, POLICY_WAIT},
    network::{ClusterNetwork, state::Network},
    registration::COMPONENT,
};

const RETRY_LIMITS: RetryLimits =
    RetryLimits { base: FORWARDING_INTERVAL, cap: FORWARDING_RETRY_CAP };
const FORBIDDEN: &str = "its agent cannot list them (apply deploy/agent/network-policy-rbac.yaml \
                         and restart the agent)";

/// Enforces policies on a registered node. If that turns out to be impossible, sets `unsupported`
/// to the reason and annotates the Node.
pub async fn run(network: &Network, client: kube::Client, unsupported: &SetOnce<String>) -> ! {
    let Some(cluster) = &network.cluster else { std::future::pending().await };
    let is_readable = SetOnce::new();
    let watch_policies = async {
        is_readable.wait().await;
        let (mut informer, cache) =
            Informer::new(Api::<NetworkPolicy>::all(client.clone()), ListParams::default());
        let enforcer = Arc::clone(&network.policies);
        informer.add_batch_handler(move |_| enforcer.mark_outdated());
        // A policy that is deleted before the informer's first list causes no event.
        let relist = async {
            cache.synced().await;
            network.policies.mark_outdated();
        };
        futures::future::join(informer.run(), relist).await.0
    };
    let syncer = PolicySyncer {
        network,
        cluster,
        client: &client,
        unsupported,
        is_readable: &is_readable,
        policies: Vec::new(),
        namespaces: BTreeMap::new(),
        peers: None,
        remote: Endpoints::new(),
        reassigned: BTreeSet::new(),
        may_have_filter: true,
        is_left_to_cni: None,
    };
    tokio::select! {
        biased;
        never = syncer.run() => never,
        never = watch_policies => never,
        never = report_support(network, &client, unsupported) => never,
    }
}

/// Probes the kernel, which would take too long before registration, and publishes a reason that
/// was not known then.
async fn report_support(
    network: &Network,
    client: &kube::Client,
    unsupported: &SetOnce<String>,
) -> ! {
    if network.runtime.packet_filter_unsupported_reason().is_none() {
        if let Err(Error::Unsupported(reason)) = network.runtime.probe_packet_filter().await {
            let _ = unsupported.set(reason);
        }
        let reason = unsupported.wait().await;
        tracing::info!("this node cannot enforce NetworkPolicies: {reason}");
        let nodes = Api::<Node>::all(client.clone());
        let annotation =
            Patch::Merge(json!({"metadata": {"annotations": {UNSUPPORTED_ANNOTATION: reason}}}));
        let mut backoff = Backoff::new(RETRY_LIMITS);
        while patch(&nodes, &network.node, COMPONENT, &annotation).await.is_err() {
            sleep(backoff.record_failure()).await;
        }
    }
    std::future::pending().await
}

struct PolicySyncer<'a> {
    network: &'a Network,
    cluster: &'a ClusterNetwork,
    client: &'a kube::Client,
    unsupported: &'a SetOnce<String>,
    /// Set by the first successful list of policies.
    is_readable: &'a SetOnce<()>,
    policies: Vec<NetworkPolicy>,
    namespaces: BTreeMap<String, Labels>,
    peers: Option<PeerWatch>,
    /// The Pods of other nodes at the previous sync.
    remote: Endpoints,
    /// Addresses whose tracked connections have yet to be deleted.
    reassigned: BTreeSet<Ipv4Addr>,
    /// Initially true, since a previous run may have left a filter.
    may_have_filter: bool,
    /// Whether another cluster's CNI plugins are responsible for policies. `None` until needed.
    is_left_to_cni: Option<bool>,
}

impl PolicySyncer<'_> {
    async fn run(mut self) -> ! {
        let enforcer = &self.network.policies;
        // The previous run's rules stay until the labels of its Pods are known.
        self.network.pods.synced().await;
        enforcer.mark_outdated();
        let mut backoff = Backoff::new(RETRY_LIMITS);
        let mut not_before = Instant::now();
        loop {
            tokio::select! {
                biased;
                () = enforcer.requested.notified() => {}
                () = async {
                    sleep_until(not_before).await;
                    enforcer.changed.notified().await;
                } => {}
            }
            let (requests, is_outdated) = {
                let mut state = enforcer.state.lock();
                self.reassigned.append(&mut state.reassigned);
                (mem::take(&mut state.requests), mem::take(&mut state.is_outdated))
            };
            let result = self.sync(is_outdated || !requests.is_empty()).await;
            for request in requests {
                let verdict = result.clone().and_then(|()| self.check_enforceable(&request.pod));
                // The Pod may have stopped waiting.
                let _ = request.reply.send(verdict);
            }
            let pause = match result {
                Ok(()) => {
                    backoff.reset();
                    FORWARDING_INTERVAL
                }
                Err(error) => {
                    tracing::warn!("{error}; retrying");
                    enforcer.mark_outdated();
                    backoff.record_failure()
                }
            };
            not_before = Instant::now() + pause;
        }
    }

    fn check_enforceable(&self, pod: &PodIdentity) -> Result<(), PolicyError> {
        if let Some(reason) = self.unsupported.get()
            && self.is_left_to_cni != Some(true)
            && let Some(policy) = self.policies.iter().find(|policy| compile::selects(policy, pod))
        {
            return Err(PolicyError::Unenforceable {
                policy: object_key(&policy.metadata),
                node: self.network.node.clone(),
                reason: reason.clone(),
            });
        }
        Ok(())
    }

    async fn sync(&mut self, relist: bool) -> Result<(), PolicyError> {
        if relist {
            let result = timeout(POLICY_WAIT, self.relist()).await;
            let result = result.map_err(|_| PolicyError::ListTimedOut)?;
            result.map_err(|error| PolicyError::List(error.into()))?;
        }
        let result = if self.needs_filter() {
            self.apply_filter().await
        } else {
            self.remove_filter().await
        };
        result.map_err(|error| PolicyError::Apply(error.into()))?;
        self.reassigned.clear();
        Ok(())
    }

    /// Even a node without isolated Pods must keep its Pods from forging addresses.
    fn needs_filter(&self) -> bool {
        !self.policies.is_empty() && !self.unsupported.initialized()
    }

    async fn relist(&mut self) -> Result<(), kube::Error> {
        self.policies = match list(self.client).await {
            // Other API servers do not grant this to nodes by default. If a previous run could
            // list policies and left a filter, running Pods depend on it, so keep it and retry.
            Err(kube::Error::Api(status))
                if matches!(status.code, 403 | 404)
                    && !self.is_readable.initialized()
                    && !self.network.runtime.has_packet_filter() =>
            {
                let _ = self.unsupported.set(FORBIDDEN.into());
                return Ok(());
            }
            result => result?,
        };
        let _ = self.is_readable.set(());
        if self.is_left_to_cni.is_none() && !self.policies.is_empty() {
            let reason = self.network.runtime.packet_filter_unsupported_reason();
            self.is_left_to_cni = Some(
                matches!(reason, Some(NEEDS_BUILT_IN_RUNTIME | USES_CNI))
                    && !self.client.apiserver_version().await?.git_version.contains("piecework"),
            );
        }
        if self.needs_filter() {
            self.namespaces = list::<Namespace>(self.client)
                .await?
                .into_iter()
                .map(|namespace| namespace.metadata)
                .filter_map(|metadata| Some((metadata.name?, metadata.labels.unwrap_or_default())))
                .collect();
        }
        Ok(())
    }

    async fn remove_filter(&mut self) -> Result<(), Error> {
        self.peers = None;
        self.remote.clear();
        if self.may_have_filter {
            self.network.runtime.remove_packet_filter().await?;
            self.may_have_filter = false;
        }
        Ok(())
    }

    async fn apply_filter(&mut self) -> Result<(), Error> {
        let Network { runtime, node, policies: enforcer, .. } = self.network;
        let local = self.refresh_local_endpoints();
        if local.is_empty() {
            // Do not create the Pod network before a Pod needs it.
            return Ok(());
        }
        if self.peers.is_none() {
            self.peers = Some(PeerWatch::start(self.client, node, enforcer).await);
        }
        let remote = self.peers.as_ref().map(PeerWatch::list_endpoints).unwrap_or_default();
        for (address, previous) in mem::replace(&mut self.remote, remote) {
            let has_left = self.remote.get(&address).is_none_or(|now| now.uid != previous.uid);
            if has_left && !local.contains_key(&address) {
                self.reassigned.insert(address);
            }
        }
        let pod_network = runtime
            .ensure_pod_network(self.cluster.service_range)
            .await?
            .ok_or_else(|| Error::Unsupported("the node has no Pod network".into()))?;
        let filter = compile::compile(&Snapshot {
            policies: &self.policies,
            namespaces: &self.namespaces,
            local: &local,
            remote: &self.remote,
            cluster: self.cluster,
            dns_server: pod_network.gateway,
        });
        if filter.ingress.isolated.is_empty() && filter.egress.isolated.is_empty() {
            self.reassigned.clear();
        }
        self.may_have_filter = true;
        runtime.set_packet_filter(&filter, &self.reassigned).await
    }

    /// Copies the current labels to the sandboxes. A deleted or finished Pod keeps its last ones.
    fn refresh_local_endpoints(&self) -> Endpoints {
        let pods = self.network.pods.list();
        let by_uid: BTreeMap<_, _> = pods
            .iter()
            .filter(|pod| !has_terminated(pod))
            .filter_map(|pod| Some((pod.metadata.uid.as_deref()?, pod)))
            .collect();
        let mut state = self.network.policies.state.lock();
        for endpoint in state.local.values_mut() {
            if let Some(pod) = by_uid.get(endpoint.uid.as_str()) {
                endpoint.identity = Some(Arc::new(PodIdentity::from_pod(pod)));
            }
        }
        state.local.clone()
    }
}

async fn list<K: Resource<DynamicType = ()> + Clone + Codec + Debug>(
    client: &kube::Client,
) -> Result<Vec<K>, kube::Error> {
    Ok(Api::<K>::all(client.clone()).list(&ListParams::default()).await?.items)
}

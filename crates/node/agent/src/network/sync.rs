//! Watches Services, EndpointSlices and Nodes, and keeps the host's forwarding rules and routes in
//! sync.
//!
//! Rules are updated at most once per `FORWARDING_INTERVAL`, or when a new Pod needs them. Kinds
//! that the server does not serve are not watched.

use std::{net::IpAddr, sync::Arc};

use k8s_openapi::api::{
    core::v1::{Node, Pod, Service},
    discovery::v1::EndpointSlice,
};
use kube::api::ListParams;
use piecework_client::{
    Api,
    backoff::{Backoff, RetryLimits},
    error_log::RecentErrors,
    informer::{Cache, Informer},
};
use piecework_runtime::Error;
use tokio::{
    sync::Notify,
    time::{Instant, MissedTickBehavior, interval_at, sleep},
};

use super::{health, host_pods, routes, services::join, state::Network};
use crate::limits::{
    FORWARDING_CHECK_INTERVAL, FORWARDING_INTERVAL, FORWARDING_RETRY_CAP, NODE_RETRY_CAP,
};

/// Returns a `Notify` that fires when a Pod with a host port or `hostNetwork` changes.
pub fn watch_host_ports(informer: &mut Informer<Pod>) -> Arc<Notify> {
    let changed = Arc::new(Notify::new());
    let notify = Arc::clone(&changed);
    informer.add_handler(move |delta| {
        if has_host_port(delta.object()) || host_pods::uses_host_network(delta.object()) {
            notify.notify_one();
        }
    });
    changed
}

fn has_host_port(pod: &Pod) -> bool {
    let Some(spec) = &pod.spec else { return false };
    let mut containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    containers.any(|container| {
        container
            .ports
            .iter()
            .flatten()
            .any(|port| port.host_port.is_some_and(|number| number != 0))
    })
}

/// This node's identity in a multi-node cluster.
pub struct LocalNode {
    pub name: String,
    pub address: IpAddr,
}

/// Runs the sync loops. `local` is `None` if the node cannot have peers.
pub async fn run(network: &Network, client: kube::Client, local: Option<LocalNode>) -> ! {
    let changed = Arc::clone(&network.changed);
    let is_private = network.cluster.as_ref().is_some_and(|cluster| cluster.is_private);
    let node_sync = sync_nodes(network, client.clone(), Arc::clone(&changed), local);
    tokio::select! {
        biased;
        never = node_sync => never,
        never = health::run(network.services.subscribe(), is_private) => never,
        never = sync_services(network, client, changed) => never,
    }
}

/// Maintains the routes to Pods on other nodes.
async fn sync_nodes(
    network: &Network,
    client: kube::Client,
    changed: Arc<Notify>,
    local: Option<LocalNode>,
) -> ! {
    let Some(local) = local else {
        let _ = network.routes_synced.set(());
        std::future::pending::<!>().await;
    };
    let (mut nodes, node_cache) =
        Informer::new(Api::<Node>::all(client.clone()), ListParams::default());
    let nodes_changed = Arc::new(Notify::new());
    let notify = Arc::clone(&nodes_changed);
    // Heartbeats also trigger this, so the loop compares the computed routes.
    nodes.add_handler(move |_| notify.notify_one());
    let publishing = async {
        node_cache.synced().await;
        let error_log = RecentErrors::default();
        loop {
            let nodes = node_cache.list();
            let routes =
                routes::compute(&nodes, &local.name, local.address, network.cluster.as_ref());
            let differs = network.routes.send_if_modified(|current| {
                let differs = current.as_ref() != Some(&routes);
                *current = Some(routes);
                differs
            });
            if differs {
                let _ = network.routes_synced.set(());
                changed.notify_one();
            }
            if let Err(error) = restore_pod_cidr(network, &client, &nodes, &local.name).await {
                if error_log.insert(&error.to_string()) {
                    tracing::warn!("Pods on this node are unreachable from other nodes: {error}");
                }
                // Retry even if no Node changes.
                let _ = tokio::time::timeout(NODE_RETRY_CAP, nodes_changed.notified()).await;
            } else {
                nodes_changed.notified().await;
            }
        }
    };
    tokio::select! {
        biased;
        never = nodes.run() => never,
        never = publishing => never,
    }
}

/// Restores `spec.podCIDR` on a Node that was deleted and registered again.
async fn restore_pod_cidr(
    network: &Network,
    client: &kube::Client,
    nodes: &[Arc<Node>],
    node_name: &str,
) -> Result<(), routes::PodCidrError> {
    let node = nodes.iter().find(|node| {
        node.metadata.name.as_deref() == Some(node_name) && routes::pod_cidr(node).is_none()
    });
    match (node, &network.cluster, network.pod_cidr()) {
        // Keep the CIDR that running Pods use.
        (Some(_), Some(cluster), Some(range)) => {
            routes::publish_pod_cidr(client, &*network.runtime, cluster, node_name, range).await
        }
        (Some(node), Some(cluster), None) => {
            routes::assign_pod_cidr(client, &*network.runtime, cluster, node).await
        }
        _ => Ok(()),
    }
}

async fn sync_services(network: &Network, client: kube::Client, changed: Arc<Notify>) -> ! {
    if network.cluster.is_none() {
        std::future::pending::<!>().await;
    }
    if !supports_services(&client).await {
        // May already be set by an earlier run.
        let _ = network.services_synced.set(());
        apply_changes(network, &changed, || {}).await;
    }
    let (mut services, all_services) =
        Informer::new(Api::<Service>::all(client.clone()), ListParams::default());
    let (mut slices, all_slices) =
        Informer::new(Api::<EndpointSlice>::all(client), ListParams::default());
    let backlog = Arc::clone(&network.backlog);
    let notify = Arc::clone(&changed);
    let on_service = move || {
        backlog.record_change();
        notify.notify_one();
    };
    let on_slice = on_service.clone();
    services.add_handler(move |_| on_service());
    slices.add_handler(move |_| on_slice());
    let applying = async {
        tokio::join!(all_services.synced(), all_slices.synced());
        publish_services(network, &all_services, &all_slices);
        let _ = network.services_synced.set(());
        apply_changes(network, &changed, || publish_services(network, &all_services, &all_slices))
            .await
    };
    tokio::select! {
        biased;
        never = services.run() => never,
        never = slices.run() => never,
        never = applying => never,
    }
}

fn publish_services(network: &Network, services: &Cache<Service>, slices: &Cache<EndpointSlice>) {
    let services = services.list();
    let mut slices = slices.list();
    if let Some(gateway) = network.gateway() {
        slices.extend(host_pods::build_slices(&services, &network.pods.list(), gateway));
    }
    let joined = join(&services, &slices, &network.node);
    network.services.send_if_modified(|current| {
        let differs = **current != joined;
        if differs {
            *current = Arc::new(joined);
        }
        differs
    });
}

async fn apply_changes(network: &Network, changed: &Notify, publish: impl Fn()) -> ! {
    let mut backoff =
        Backoff::new(RetryLimits { base: FORWARDING_INTERVAL, cap: FORWARDING_RETRY_CAP });
    let mut checks =
        interval_at(Instant::now() + FORWARDING_CHECK_INTERVAL, FORWARDING_CHECK_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            _ = checks.tick() => {
                // A missing `nft` was already reported when the rules were first applied.
                if let Err(error @ (Error::Failed(_) | Error::Io { .. })) = network.restore().await
                {
                    tracing::warn!(%error, "failed to restore Pod network rules and routes");
                }
                continue;
            }
            () = changed.notified() => {}
        }
        let update = async {
            publish();
            network.apply().await
        };
        match network.backlog.apply(update).await {
            Ok(()) => {
                backoff.reset();
                network.backlog.pause().await;
            }
            Err(error) => {
                let pause = backoff.record_failure();
                tracing::warn!(%error, ?pause, "failed to sync Service rules");
                changed.notify_one();
                sleep(pause).await;
            }
        }
    }
}

/// Returns `true` if the server serves Services and EndpointSlices, or if discovery fails.
async fn supports_services(client: &kube::Client) -> bool {
    let services = client
        .list_core_api_resources("v1")
        .await
        .map(|list| list.resources.iter().any(|resource| resource.name == "services"));
    let slices = client.list_api_group_resources("discovery.k8s.io/v1").await;
    let slices = match slices {
        Err(kube::Error::Api(status)) if status.code == 404 => false,
        Err(_) => true,
        Ok(list) => list.resources.iter().any(|resource| resource.name == "endpointslices"),
    };
    services.unwrap_or(true) && slices
}

//! Follows Services, and brings the machine's rules after them.
//!
//! In: watches on Services and EndpointSlices, word of Pods with ports of the machine. Out: the network's newest Services; its rules
//! applied. Never: more than one change of the rules in `FORWARDING_INTERVAL`; a watch on a kind that the server does not have.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::ListParams;
use piecework_client::Api;
use piecework_client::backoff::{Backoff, RetryLimits};
use piecework_client::error_log::Told;
use piecework_client::informer::{Cache, Informer};
use piecework_runtime::Error;
use tokio::sync::Notify;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::services::join;
use super::state::Network;
use super::{health, host_pods, routes};
use crate::limits::{FORWARDING_CHECK_INTERVAL, FORWARDING_INTERVAL, FORWARDING_RETRY_CAP, NODE_RETRY_CAP};

/// Tells `run` that a Pod with a host port or the host's network changed.
pub fn watch_host_ports(informer: &mut Informer<Pod>) -> Arc<Notify> {
    let changed = Arc::new(Notify::new());
    let told = Arc::clone(&changed);
    informer.add_handler(move |delta| {
        if has_host_port(delta.object()) || host_pods::uses_host_network(delta.object()) {
            told.notify_one();
        }
    });
    changed
}

fn has_host_port(pod: &Pod) -> bool {
    let Some(spec) = &pod.spec else { return false };
    let mut containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    containers.any(|container| container.ports.iter().flatten().any(|port| port.host_port.is_some_and(|number| number != 0)))
}

/// This machine among others.
pub struct Own {
    pub name: String,
    pub address: IpAddr,
}

/// Runs for ever. `own`: where there are other machines.
pub async fn run(network: &Network, client: kube::Client, own: Option<Own>) -> Infallible {
    let changed = Arc::clone(&network.changed);
    let others = follow_nodes(network, client.clone(), Arc::clone(&changed), own);
    tokio::select! {
        biased;
        never = others => never,
        never = health::run(network.services.subscribe()) => never,
        never = follow_services(network, client, changed) => never,
    }
}

/// Keeps the routes to other machines' Pods.
async fn follow_nodes(network: &Network, client: kube::Client, changed: Arc<Notify>, own: Option<Own>) -> Infallible {
    let Some(own) = own else {
        let _ = network.knows_elsewhere.set(());
        return std::future::pending().await;
    };
    let (mut nodes, all) = Informer::new(Api::<Node>::all(client.clone()), ListParams::default());
    let moved = Arc::new(Notify::new());
    let told = Arc::clone(&moved);
    // Heartbeats change no route: what follows from the Nodes is compared, not they.
    nodes.add_handler(move |_| told.notify_one());
    let publishing = async {
        all.synced().await;
        let told = Told::default();
        loop {
            let nodes = all.list();
            let routes = routes::routes(&nodes, &own.name, own.address, network.cluster.as_ref());
            let differs = network.elsewhere.send_if_modified(|known| {
                let differs = known.as_ref() != Some(&routes);
                *known = Some(routes);
                differs
            });
            if differs {
                let _ = network.knows_elsewhere.set(());
                changed.notify_one();
            }
            if let Err(why) = settle_again(network, &client, &nodes, &own.name).await {
                if told.is_news(&why) {
                    tracing::warn!("other machines do not reach the Pods here: {why}");
                }
                // Also without a word of any Node.
                let _ = tokio::time::timeout(NODE_RETRY_CAP, moved.notified()).await;
            } else {
                moved.notified().await;
            }
        }
    };
    tokio::select! {
        biased;
        never = nodes.run() => never,
        never = publishing => never,
    }
}

/// A Node that was deleted, and is announced anew, says nothing of the network that its Pods have.
async fn settle_again(network: &Network, client: &kube::Client, nodes: &[Arc<Node>], own: &str) -> Result<(), String> {
    let node = nodes.iter().find(|node| node.metadata.name.as_deref() == Some(own) && routes::announced(node).is_none());
    match (node, &network.cluster, network.range()) {
        // Whatever runs here relies on it.
        (Some(_), Some(cluster), Some(range)) => routes::announce(client, &*network.runtime, cluster, own, range).await,
        (Some(node), Some(cluster), None) => routes::settle(client, &*network.runtime, cluster, node).await,
        _ => Ok(()),
    }
}

async fn follow_services(network: &Network, client: kube::Client, changed: Arc<Notify>) -> Infallible {
    if network.cluster.is_none() {
        return std::future::pending().await;
    }
    if !served(&client).await {
        // Set by an earlier run of the same network.
        let _ = network.known.set(());
        return apply_changes(network, &changed, || {}).await;
    }
    let (mut services, all_services) = Informer::new(Api::<Service>::all(client.clone()), ListParams::default());
    let (mut slices, all_slices) = Informer::new(Api::<EndpointSlice>::all(client), ListParams::default());
    let told = Arc::clone(&changed);
    services.add_handler(move |_| told.notify_one());
    let told = Arc::clone(&changed);
    slices.add_handler(move |_| told.notify_one());
    let applying = async {
        tokio::join!(all_services.synced(), all_slices.synced());
        publish(network, &all_services, &all_slices);
        let _ = network.known.set(());
        apply_changes(network, &changed, || publish(network, &all_services, &all_slices)).await
    };
    tokio::select! {
        biased;
        never = services.run() => never,
        never = slices.run() => never,
        never = applying => never,
    }
}

fn publish(network: &Network, services: &Cache<Service>, slices: &Cache<EndpointSlice>) {
    let (services, mut slices) = (services.list(), slices.list());
    if let Some(gateway) = network.gateway() {
        slices.extend(host_pods::build_slices(&services, &network.pods.list(), gateway));
    }
    let all = join(&services, &slices, &network.node);
    network.services.send_if_modified(|known| {
        let differs = **known != all;
        if differs {
            *known = Arc::new(all);
        }
        differs
    });
}

async fn apply_changes(network: &Network, changed: &Notify, publish: impl Fn()) -> Infallible {
    let mut backoff = Backoff::new(RetryLimits { base: FORWARDING_INTERVAL, cap: FORWARDING_RETRY_CAP });
    let mut checks = interval(FORWARDING_CHECK_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            _ = checks.tick() => {
                // A machine without `nft` was told of when the rules were to be made.
                if let Err(error @ (Error::Failed(_) | Error::Io { .. })) = network.restore().await {
                    tracing::warn!(%error, "rules and routes of the Pod network could not be made anew");
                }
                continue;
            }
            () = changed.notified() => publish(),
        }
        let pause = match network.apply().await {
            Ok(()) => {
                backoff.reset();
                FORWARDING_INTERVAL
            }
            Err(error) => {
                let pause = backoff.fail();
                tracing::warn!(error, ?pause, "Services were not brought up to date");
                changed.notify_one();
                pause
            }
        };
        sleep(pause).await;
    }
}

/// Whether the server has Services at all. One that does not answer is taken to have them.
async fn served(client: &kube::Client) -> bool {
    let services = client.list_core_api_resources("v1").await.map(|list| list.resources.iter().any(|resource| resource.name == "services"));
    let slices = client.list_api_group_resources("discovery.k8s.io/v1").await;
    let slices = match slices {
        Err(kube::Error::Api(status)) if status.code == 404 => false,
        Err(_) => true,
        Ok(list) => list.resources.iter().any(|resource| resource.name == "endpointslices"),
    };
    services.unwrap_or(true) && slices
}

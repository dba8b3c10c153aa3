//! Watches namespaces and the Pods of other nodes, which is needed only while policies exist.

use std::{net::Ipv4Addr, sync::Arc};

use k8s_openapi::api::core::v1::{Container, Namespace, Pod, PodSpec, PodStatus};
use kube::api::ListParams;
use piecework_client::{
    Api,
    informer::{Cache, Informer},
};
use tokio::{task::JoinSet, time::timeout};

use super::{
    PolicyEnforcer,
    compile::{Endpoint, Endpoints, PodIdentity},
};
use crate::{limits::FIRST_RULES_WAIT, network::host_pods::uses_host_network};

/// Informers that stop when this is dropped.
pub struct PeerWatch {
    pods: Cache<Pod>,
    _tasks: JoinSet<!>,
}

impl PeerWatch {
    /// Starts the informers and waits a limited time for the Pods. Unknown Pods match no selector.
    pub async fn start(client: &kube::Client, node: &str, enforcer: &Arc<PolicyEnforcer>) -> Self {
        let (mut namespaces, _) =
            Informer::new(Api::<Namespace>::all(client.clone()), ListParams::default());
        let notified = Arc::clone(enforcer);
        namespaces.add_batch_handler(move |_| notified.mark_outdated());

        let selector = ListParams::default().fields(&format!(
            "spec.nodeName!={node},spec.nodeName!=,status.phase!=Succeeded,status.phase!=Failed"
        ));
        let (mut informer, pods) = Informer::new(Api::<Pod>::all(client.clone()), selector);
        informer.set_transform(trim);
        let notified = Arc::clone(enforcer);
        informer.add_handler(move |delta| {
            let (old, new) = delta.old_and_new();
            let [old, new] = [old, new]
                .map(|pod| pod.and_then(|pod| Some((parse_address(pod)?, &pod.metadata.labels))));
            if old != new {
                notified.changed.notify_one();
            }
        });

        let mut tasks = JoinSet::new();
        tasks.spawn(namespaces.run());
        tasks.spawn(informer.run());
        let _ = timeout(FIRST_RULES_WAIT, pods.synced()).await;
        PeerWatch { pods, _tasks: tasks }
    }

    /// Returns the Pods of other nodes. If two report the same address, the newer one has it.
    pub fn list_endpoints(&self) -> Endpoints {
        let mut pods = self.pods.list();
        pods.sort_by_key(|pod| pod.metadata.creation_timestamp.as_ref().map(|time| time.0));
        let mut endpoints = Endpoints::new();
        for pod in pods {
            if let (Some(address), Some(uid)) = (parse_address(&pod), pod.metadata.uid.clone()) {
                let identity = Some(Arc::new(PodIdentity::from_pod(&pod)));
                endpoints.insert(address, Endpoint { uid, identity });
            }
        }
        endpoints
    }
}

fn parse_address(pod: &Pod) -> Option<Ipv4Addr> {
    pod.status.as_ref()?.pod_ip.as_deref().filter(|_| !uses_host_network(pod))?.parse().ok()
}

/// Drops the fields that policies do not refer to.
fn trim(pod: &mut Pod) {
    pod.metadata.annotations = None;
    pod.status =
        pod.status.take().map(|status| PodStatus { pod_ip: status.pod_ip, ..Default::default() });
    pod.spec = pod.spec.take().map(|spec| {
        let containers = spec
            .containers
            .into_iter()
            .chain(spec.init_containers.into_iter().flatten())
            .filter_map(|container| container.ports)
            .map(|ports| Container { ports: Some(ports), ..Default::default() })
            .collect();
        PodSpec { containers, host_network: spec.host_network, ..Default::default() }
    });
}

//! Keeps Endpoints and EndpointSlices of Services that have a selector, and slices for the Endpoints that people write for the others.
//!
//! In: changes of Services, Pods, and of the objects kept. Out: writes of Endpoints and slices. Never: touches slices that somebody else
//! keeps, or Endpoints that people wrote for a Service without a selector; decides (that is `reconcile::endpoints`).

mod service_index;

use crate::{
    Tasks,
    informers::Informers,
    limits,
    worker::{Again, CATCH_UP, work},
    writes::{self, namespace_terminating},
};
use k8s_openapi::{
    api::{
        core::v1::{Endpoints, Pod, Service},
        discovery::v1::EndpointSlice,
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use kube::{Client, api::PropagationPolicy};
use piecework_api::pod;
use piecework_client::Api;
use piecework_client::{
    informer::{Cache, Delta, object_key},
    patch::{is_already_exists, is_conflict, is_not_found},
    workqueue::Workqueue,
};
use piecework_reconcile::{
    endpoints::{self, ENDPOINTS_MANAGED_BY, ENDPOINTS_MANAGER, SERVICE_NAME},
    ownership::ObjectRef,
};
use service_index::{is_alias, selector};
use std::sync::Arc;

/// Index of slices by "namespace/service".
const BY_SERVICE: &str = "service";
/// Index of Pods that can be behind a Service, by namespace.
const REACHABLE: &str = "reachable";

pub(crate) fn start(informers: &mut Informers, client: &Client, tasks: &mut Tasks) {
    let queue: Workqueue<String> = Workqueue::new(CATCH_UP);
    informers.endpoint_slices.informer.add_index(BY_SERVICE, |slice: &EndpointSlice| service_key(&slice.metadata).into_iter().collect());
    let added = queue.clone();
    informers.services.informer.add_handler(move |delta: &Delta<Service>| added.add(object_key(&delta.object().metadata)));
    let added = queue.clone();
    informers.endpoints.informer.add_handler(move |delta: &Delta<Endpoints>| added.add(object_key(&delta.object().metadata)));
    let added = queue.clone();
    informers.endpoint_slices.informer.add_handler(move |delta: &Delta<EndpointSlice>| {
        if let Some(key) = service_key(&delta.object().metadata) {
            added.add(key);
        }
    });
    let reachable = |pod: &Pod| endpoints::address(pod).and_then(|_| pod.metadata.namespace.clone()).into_iter().collect();
    informers.pods.informer.add_index(REACHABLE, reachable);
    service_index::add_indexes(&mut informers.services.informer);
    let (added, services) = (queue.clone(), informers.services.cache.clone());
    informers.pods.informer.add_handler(move |delta: &Delta<Pod>| {
        let (old, new) = delta.sides();
        if let (Some(old), Some(new)) = (old, new)
            && decisive(old) == decisive(new)
        {
            return;
        }
        for pod in [old, new].into_iter().flatten().filter(|pod| endpoints::address(pod).is_some()) {
            service_index::of(&services, pod).iter().for_each(|service| added.add(object_key(&service.metadata)));
        }
    });
    let shell = Arc::new(Shell {
        client: client.clone(),
        services: informers.services.cache.clone(),
        pods: informers.pods.cache.clone(),
        endpoints: informers.endpoints.cache.clone(),
        slices: informers.endpoint_slices.cache.clone(),
    });
    for _ in 0..limits::ENDPOINTS_WORKERS {
        let (shell, queue) = (shell.clone(), queue.clone());
        tasks.spawn(async move {
            shell.synced().await;
            work(queue, "endpoints", |key| shell.sync(key)).await;
        });
    }
}

fn service_key(metadata: &ObjectMeta) -> Option<String> {
    let service = metadata.labels.as_ref()?.get(SERVICE_NAME)?;
    Some(format!("{}/{service}", metadata.namespace.as_deref().unwrap_or_default()))
}

/// What of a Pod its Services depend on.
fn decisive(pod: &Pod) -> impl PartialEq + '_ {
    (
        &pod.metadata.labels,
        pod.metadata.deletion_timestamp.is_some(),
        &pod.metadata.uid,
        pod.status.as_ref().and_then(|status| status.pod_ip.as_deref()),
        pod::has_ended(pod),
        pod::is_ready(pod),
        pod::node(pod),
    )
}

fn selects(service: &Service, pod: &Pod) -> bool {
    let labels = pod.metadata.labels.as_ref();
    selector(service).is_some_and(|selector| selector.iter().all(|(key, value)| labels.and_then(|labels| labels.get(key)) == Some(value)))
}

struct Shell {
    client: Client,
    services: Cache<Service>,
    pods: Cache<Pod>,
    endpoints: Cache<Endpoints>,
    slices: Cache<EndpointSlice>,
}

impl Shell {
    async fn synced(&self) {
        self.services.synced().await;
        self.pods.synced().await;
        self.endpoints.synced().await;
        self.slices.synced().await;
    }

    async fn sync(&self, key: String) -> Result<Again, kube::Error> {
        let Some((namespace, name)) = key.split_once('/') else { return Ok(Again::No) };
        let endpoints: Api<Endpoints> = Api::namespaced(self.client.clone(), namespace);
        let present = self.endpoints.get(&key);
        let Some(service) = self.services.get(&key).filter(|service| service.metadata.deletion_timestamp.is_none()) else {
            // Slices go with their owner. Endpoints have none.
            delete_if_ours(&endpoints, present.as_deref()).await?;
            return Ok(Again::No);
        };
        let known = self.slices.by_index(BY_SERVICE, &key);
        let plan = if selector(&service).is_some() {
            let pods: Vec<Arc<Pod>> = self.pods.by_index(REACHABLE, namespace).into_iter().filter(|pod| selects(&service, pod)).collect();
            endpoints::reconcile(&service, &pods, &known, present.as_deref())
        } else if is_alias(&service) {
            delete_if_ours(&endpoints, present.as_deref()).await?;
            endpoints::mirror(&service, &known, None)
        } else {
            endpoints::mirror(&service, &known, present.as_deref())
        };
        let slices: Api<EndpointSlice> = Api::namespaced(self.client.clone(), namespace);
        let parameters = writes::parameters();
        // New ones before old ones go, so that no endpoint is missing in between.
        for slice in &plan.create {
            settled(slices.create(&parameters, slice).await)?;
        }
        for slice in &plan.replace {
            settled(slices.replace(slice.metadata.name.as_deref().unwrap_or_default(), &parameters, slice).await)?;
        }
        for name in &plan.delete {
            if let Some(slice) = self.slices.get(&format!("{namespace}/{name}")) {
                writes::delete(&slices, &ObjectRef::of(&slice.metadata), PropagationPolicy::Background).await?;
            }
        }
        if let Some(next) = plan.endpoints {
            let written = if present.is_some() {
                endpoints.replace(name, &parameters, &next).await
            } else {
                endpoints.create(&parameters, &next).await
            };
            settled(written)?;
        }
        Ok(Again::No)
    }
}

async fn delete_if_ours(api: &Api<Endpoints>, present: Option<&Endpoints>) -> Result<(), kube::Error> {
    if let Some(present) = present.filter(|present| is_ours(&present.metadata)) {
        writes::delete(api, &ObjectRef::of(&present.metadata), PropagationPolicy::Background).await?;
    }
    Ok(())
}

fn is_ours(metadata: &ObjectMeta) -> bool {
    metadata.labels.iter().flatten().any(|(key, value)| key == ENDPOINTS_MANAGED_BY && value == ENDPOINTS_MANAGER)
}

/// A cache that was behind, or a namespace that goes: the next event brings the Service back here.
fn settled<K>(outcome: Result<K, kube::Error>) -> Result<(), kube::Error> {
    match outcome {
        Err(error) if is_conflict(&error) || is_not_found(&error) || is_already_exists(&error) || namespace_terminating(&error) => Ok(()),
        outcome => outcome.map(drop),
    }
}

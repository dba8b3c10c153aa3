//! The Endpoints and EndpointSlice controller.
//!
//! Maintains both for Services with a selector, and mirrors user-managed Endpoints to slices for
//! the others. Slices of other controllers are left unchanged. `piecework_reconcile::endpoints`
//! makes the decisions.

mod service_index;

use std::sync::Arc;

use k8s_openapi::{
    api::{
        core::v1::{Endpoints, Pod, Service},
        discovery::v1::EndpointSlice,
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use kube::{Client, api::PropagationPolicy};
use piecework_api::pod;
use piecework_client::{
    Api,
    informer::{Cache, Delta, object_key},
    patch::{is_already_exists, is_conflict, is_not_found},
    workqueue::Workqueue,
};
use piecework_reconcile::{
    endpoints::{self, ENDPOINTS_MANAGED_BY, ENDPOINTS_MANAGER, SERVICE_NAME},
    ownership::ObjectRef,
};
use service_index::{is_external_name, selector};

use crate::{
    Tasks,
    informers::Informers,
    limits,
    worker::{CONFLICT_RETRY, Requeue, run_workers},
    writes::{self, is_namespace_terminating},
};

/// Index of slices by "namespace/service".
const BY_SERVICE: &str = "service";
/// Index of Pods that have an endpoint address, by namespace.
const REACHABLE: &str = "reachable";

pub(crate) fn start(informers: &mut Informers, client: &Client, tasks: &mut Tasks) {
    let queue: Workqueue<String> = Workqueue::new(CONFLICT_RETRY);
    informers.endpoint_slices.informer.add_index(BY_SERVICE, |slice: &EndpointSlice| {
        service_key(&slice.metadata).into_iter().collect()
    });
    let handler_queue = queue.clone();
    informers.services.informer.add_handler(move |delta: &Delta<Service>| {
        handler_queue.add(object_key(&delta.object().metadata))
    });
    let handler_queue = queue.clone();
    informers.endpoints.informer.add_handler(move |delta: &Delta<Endpoints>| {
        handler_queue.add(object_key(&delta.object().metadata))
    });
    let handler_queue = queue.clone();
    informers.endpoint_slices.informer.add_handler(move |delta: &Delta<EndpointSlice>| {
        if let Some(key) = service_key(&delta.object().metadata) {
            handler_queue.add(key);
        }
    });
    let reachable = |pod: &Pod| {
        endpoints::find_backend_address(pod)
            .and_then(|_| pod.metadata.namespace.clone())
            .into_iter()
            .collect()
    };
    informers.pods.informer.add_index(REACHABLE, reachable);
    service_index::add_indexes(&mut informers.services.informer);
    let handler_queue = queue.clone();
    let services = informers.services.cache.clone();
    informers.pods.informer.add_handler(move |delta: &Delta<Pod>| {
        let (old, new) = delta.old_and_new();
        if let (Some(old), Some(new)) = (old, new)
            && relevant_fields(old) == relevant_fields(new)
        {
            return;
        }
        for pod in [old, new]
            .into_iter()
            .flatten()
            .filter(|pod| endpoints::find_backend_address(pod).is_some())
        {
            service_index::find_services_for_pod(&services, pod)
                .iter()
                .for_each(|service| handler_queue.add(object_key(&service.metadata)));
        }
    });
    let controller = Arc::new(EndpointsController {
        client: client.clone(),
        services: informers.services.cache.clone(),
        pods: informers.pods.cache.clone(),
        endpoints: informers.endpoints.cache.clone(),
        slices: informers.endpoint_slices.cache.clone(),
    });
    tasks.spawn(async move {
        controller.wait_for_caches().await;
        let sync = move |key: String| {
            let controller = controller.clone();
            async move { controller.sync(key).await }
        };
        run_workers(queue, "endpoints", limits::ENDPOINTS_WORKERS, sync).await;
    });
}

fn service_key(metadata: &ObjectMeta) -> Option<String> {
    let service = metadata.labels.as_ref()?.get(SERVICE_NAME)?;
    Some(format!("{}/{service}", metadata.namespace.as_deref().unwrap_or_default()))
}

/// Returns the Pod fields that affect its Services.
fn relevant_fields(pod: &Pod) -> impl PartialEq + '_ {
    (
        &pod.metadata.labels,
        pod.metadata.deletion_timestamp.is_some(),
        &pod.metadata.uid,
        pod.status.as_ref().and_then(|status| status.pod_ip.as_deref()),
        pod::has_terminated(pod),
        pod::is_ready(pod),
        pod::node(pod),
    )
}

fn selects(service: &Service, pod: &Pod) -> bool {
    let labels = pod.metadata.labels.as_ref();
    selector(service).is_some_and(|selector| {
        selector.iter().all(|(key, value)| labels.and_then(|labels| labels.get(key)) == Some(value))
    })
}

struct EndpointsController {
    client: Client,
    services: Cache<Service>,
    pods: Cache<Pod>,
    endpoints: Cache<Endpoints>,
    slices: Cache<EndpointSlice>,
}

impl EndpointsController {
    async fn wait_for_caches(&self) {
        self.services.synced().await;
        self.pods.synced().await;
        self.endpoints.synced().await;
        self.slices.synced().await;
    }

    async fn sync(&self, key: String) -> Result<Requeue, kube::Error> {
        let Some((namespace, name)) = key.split_once('/') else { return Ok(Requeue::No) };
        let endpoints: Api<Endpoints> = Api::namespaced(self.client.clone(), namespace);
        let current = self.endpoints.get(&key);
        let Some(service) =
            self.services.get(&key).filter(|service| service.metadata.deletion_timestamp.is_none())
        else {
            // Slices are garbage collected with their Service, but Endpoints have no owner.
            delete_if_managed(&endpoints, current.as_deref()).await?;
            return Ok(Requeue::No);
        };
        let current_slices = self.slices.by_index(BY_SERVICE, &key);
        let plan = if selector(&service).is_some() {
            let pods: Vec<Arc<Pod>> = self
                .pods
                .by_index(REACHABLE, namespace)
                .into_iter()
                .filter(|pod| selects(&service, pod))
                .collect();
            endpoints::reconcile(&service, &pods, &current_slices, current.as_deref())
        } else if is_external_name(&service) {
            delete_if_managed(&endpoints, current.as_deref()).await?;
            endpoints::mirror(&service, &current_slices, None)
        } else {
            endpoints::mirror(&service, &current_slices, current.as_deref())
        };
        let slices: Api<EndpointSlice> = Api::namespaced(self.client.clone(), namespace);
        let parameters = writes::post_params();
        // Create before deleting, so that no endpoint is temporarily missing.
        for slice in &plan.create {
            ignore_stale(slices.create(&parameters, slice).await)?;
        }
        for slice in &plan.replace {
            ignore_stale(
                slices
                    .replace(slice.metadata.name.as_deref().unwrap_or_default(), &parameters, slice)
                    .await,
            )?;
        }
        for name in &plan.delete {
            if let Some(slice) = self.slices.get(&format!("{namespace}/{name}")) {
                writes::delete(
                    &slices,
                    &ObjectRef::from_meta(&slice.metadata),
                    PropagationPolicy::Background,
                )
                .await?;
            }
        }
        if let Some(next) = plan.endpoints {
            let result = if current.is_some() {
                endpoints.replace(name, &parameters, &next).await
            } else {
                endpoints.create(&parameters, &next).await
            };
            ignore_stale(result)?;
        }
        Ok(Requeue::No)
    }
}

async fn delete_if_managed(
    api: &Api<Endpoints>,
    current: Option<&Endpoints>,
) -> Result<(), kube::Error> {
    if let Some(current) = current.filter(|current| is_managed(&current.metadata)) {
        writes::delete(
            api,
            &ObjectRef::from_meta(&current.metadata),
            PropagationPolicy::Background,
        )
        .await?;
    }
    Ok(())
}

fn is_managed(metadata: &ObjectMeta) -> bool {
    metadata
        .labels
        .iter()
        .flatten()
        .any(|(key, value)| key == ENDPOINTS_MANAGED_BY && value == ENDPOINTS_MANAGER)
}

/// Ignores errors caused by a stale cache or a terminating namespace. The next watch event triggers
/// another sync.
fn ignore_stale<K>(outcome: Result<K, kube::Error>) -> Result<(), kube::Error> {
    match outcome {
        Err(error)
            if is_conflict(&error)
                || is_not_found(&error)
                || is_already_exists(&error)
                || is_namespace_terminating(&error) =>
        {
            Ok(())
        }
        outcome => outcome.map(drop),
    }
}

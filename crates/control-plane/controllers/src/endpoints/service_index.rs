//! Finds the Services that select a Pod without scanning the namespace, which may have one Service
//! per Job.
//!
//! Services created by the same tool share their selector keys, so there are few distinct key sets.
//! For each set, the Pod's label values are looked up in an index.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::api::core::v1::{Pod, Service};
use piecework_client::informer::{Cache, Informer};

/// Index by `namespace key,key`. Labels cannot contain commas or spaces.
const BY_KEYS: &str = "keys of the selector";
/// Index by "namespace key,key value,value".
const BY_SELECTOR: &str = "selector";

/// Returns the selector, or `None` if it is empty or the Service is an `ExternalName`.
pub(crate) fn selector(service: &Service) -> Option<&BTreeMap<String, String>> {
    service
        .spec
        .as_ref()?
        .selector
        .as_ref()
        .filter(|selector| !selector.is_empty() && !is_external_name(service))
}

pub(crate) fn is_external_name(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| spec.type_.as_deref() == Some("ExternalName"))
}

pub(crate) fn add_indexes(services: &mut Informer<Service>) {
    services.add_index(BY_KEYS, |service: &Service| {
        format_selector_keys(service).into_iter().collect()
    });
    services.add_index(BY_SELECTOR, |service: &Service| {
        selector(service)
            .and_then(|selector| append_label_values(&format_selector_keys(service)?, selector))
            .into_iter()
            .collect()
    });
}

/// Returns the Services that select `pod`. Requires the indexes from [`add_indexes`].
pub(crate) fn find_services_for_pod(services: &Cache<Service>, pod: &Pod) -> Vec<Arc<Service>> {
    let all_keys = services.index_values(
        BY_KEYS,
        &format!("{} ", pod.metadata.namespace.as_deref().unwrap_or_default()),
    );
    let selectors =
        all_keys.iter().filter_map(|keys| append_label_values(keys, pod.metadata.labels.as_ref()?));
    selectors.flat_map(|selector| services.by_index(BY_SELECTOR, &selector)).collect()
}

fn format_selector_keys(service: &Service) -> Option<String> {
    let keys: Vec<&str> = selector(service)?.keys().map(String::as_str).collect();
    Some(format!(
        "{} {}",
        service.metadata.namespace.as_deref().unwrap_or_default(),
        keys.join(",")
    ))
}

/// Appends the label values for `keys`, or returns `None` if a label is missing.
fn append_label_values(keys: &str, labels: &BTreeMap<String, String>) -> Option<String> {
    let values: Option<Vec<&str>> =
        keys.split_once(' ')?.1.split(',').map(|key| labels.get(key).map(String::as_str)).collect();
    Some(format!("{keys} {}", values?.join(",")))
}

#[cfg(test)]
mod tests {
    use kube::Client;
    use piecework_client::Api;
    use serde_json::json;

    use super::*;
    use crate::{job::applier_tests::start_api_server, writes};

    #[tokio::test]
    async fn finds_matching_services() {
        let (router, _directory) = start_api_server().await;
        let client = Client::new(router, "default");
        for (namespace, name, spec) in [
            ("default", "app", json!({"clusterIP": "None", "selector": {"app": "a"}})),
            (
                "default",
                "both",
                json!({"clusterIP": "None", "selector": {"app": "a", "x.dev/job": "1"}}),
            ),
            (
                "default",
                "blank",
                json!({"clusterIP": "None", "selector": {"app": "a", "x.dev/job": ""}}),
            ),
            ("default", "none", json!({"clusterIP": "None"})),
            (
                "default",
                "alias",
                json!({"type": "ExternalName", "externalName": "x.dev", "selector": {"app": "a"}}),
            ),
            ("kube-public", "elsewhere", json!({"clusterIP": "None", "selector": {"app": "a"}})),
        ] {
            let service =
                piecework_codec::from_value(json!({"metadata": {"name": name}, "spec": spec}))
                    .unwrap();
            Api::<Service>::namespaced(client.clone(), namespace)
                .create(&writes::post_params(), &service)
                .await
                .unwrap();
        }
        let (mut informer, services) =
            Informer::new(Api::<Service>::all(client), Default::default());
        add_indexes(&mut informer);
        tokio::spawn(informer.run());
        services.synced().await;
        for (namespace, labels, expected) in [
            ("default", json!({"app": "a"}), "app"),
            ("default", json!({"app": "a", "x.dev/job": "1", "more": "m"}), "app both"),
            ("default", json!({"app": "a", "x.dev/job": ""}), "app blank"),
            ("default", json!({"app": "b", "x.dev/job": "1"}), ""),
            ("default", json!(null), ""),
            ("kube", json!({"app": "a"}), ""),
            ("kube-public", json!({"app": "a"}), "elsewhere"),
        ] {
            let pod = piecework_codec::from_value(
                json!({"metadata": {"namespace": namespace, "labels": labels}}),
            )
            .unwrap();
            let found: Vec<String> = find_services_for_pod(&services, &pod)
                .iter()
                .filter_map(|service| service.metadata.name.clone())
                .collect();
            assert_eq!(found.join(" "), expected, "{namespace} {labels}");
        }
    }
}

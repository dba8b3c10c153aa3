//! Finds the ready endpoints of a Service.

use std::sync::Arc;

use piecework_api::{kinds, meta, status::Status};
use piecework_json::Value;

use crate::{
    error::{ApiError, ApiResult},
    random::Identifiers,
    storage::{Storage, cache::DecodedObject, lookup},
};

const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";

/// An address that serves one port of a Service.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Endpoint {
    /// The name of its Pod, in the Service's namespace.
    pub(crate) pod: Option<String>,
    pub(crate) host: String,
    pub(crate) port: u16,
}

/// Returns an object of the core group, or fails with 404.
pub(crate) async fn get_core_object(
    storage: &Storage,
    kind: &str,
    namespace: &str,
    name: &str,
) -> ApiResult<Arc<DecodedObject>> {
    let kind = kinds::by_kind("v1", kind).ok_or(ApiError::PageNotFound)?;
    lookup::get_object(storage, kind, Some(namespace), name).await
}

/// Picks a random ready endpoint for a Service port, given by name or number, or fails with 503.
pub(crate) async fn pick(
    storage: &Storage,
    identifiers: &Identifiers,
    service: &Value,
    port: Option<&str>,
    is_usable: fn(&Endpoint) -> bool,
) -> ApiResult<Endpoint> {
    let name = meta::name(service);
    let port = resolve_port_name(service, port)?;
    let namespace = meta::namespace(service);
    let endpoints = get_core_object(storage, "Endpoints", namespace, name).await.ok();
    let mut ready: Vec<Endpoint> = match endpoints {
        Some(stored) => list_ready(&stored.object, port),
        // A Service without a selector may have only slices, which take a list to find.
        None => {
            lookup::list_objects(storage, "discovery.k8s.io/v1", "EndpointSlice", Some(namespace))
                .await?
                .iter()
                .filter(|slice| {
                    slice.object["metadata"]["labels"][SERVICE_NAME_LABEL].as_str() == Some(name)
                })
                .flat_map(|slice| list_ready_in_slice(&slice.object, port))
                .collect()
        }
    };
    ready.retain(is_usable);
    if ready.is_empty() {
        let message = format!("no endpoints available for service {name:?}");
        return Err(Status::unavailable(message).into());
    }
    let index = identifiers.pick_between(0, ready.len() as u64 - 1) as usize;
    Ok(ready.swap_remove(index))
}

fn resolve_port_name<'a>(service: &'a Value, port: Option<&'a str>) -> ApiResult<&'a str> {
    let ports = service["spec"]["ports"].as_array().map(Vec::as_slice).unwrap_or_default();
    let name = |port: &'a Value| port["name"].as_str().unwrap_or_default();
    let text = match (port, ports) {
        (None, [only]) => return Ok(name(only)),
        _ => port.unwrap_or_default(),
    };
    let Ok(number) = text.parse::<u64>() else { return Ok(text) };
    ports.iter().find(|port| port["port"].as_u64() == Some(number)).map(name).ok_or_else(|| {
        let service = meta::name(service);
        Status::unavailable(format!("no service port {number} found for service {service:?}"))
            .into()
    })
}

fn list_ready(endpoints: &Value, port: &str) -> Vec<Endpoint> {
    let mut ready = Vec::new();
    for subset in list_items(&endpoints["subsets"]) {
        let Some(port) = find_port(&subset["ports"], port) else { continue };
        for address in list_items(&subset["addresses"]) {
            ready.push(build_endpoint(&address["targetRef"], &address["ip"], port));
        }
    }
    ready
}

fn list_ready_in_slice(slice: &Value, port: &str) -> Vec<Endpoint> {
    let Some(port) = find_port(&slice["ports"], port) else { return Vec::new() };
    list_items(&slice["endpoints"])
        .filter(|entry| entry["conditions"]["ready"].as_bool().unwrap_or(true))
        .map(|entry| build_endpoint(&entry["targetRef"], &entry["addresses"][0], port))
        .collect()
}

fn find_port(ports: &Value, name: &str) -> Option<u16> {
    let port = list_items(ports).find(|port| port["name"].as_str().unwrap_or_default() == name)?;
    u16::try_from(port["port"].as_u64()?).ok()
}

fn build_endpoint(target: &Value, host: &Value, port: u16) -> Endpoint {
    let pod = target["name"].as_str().filter(|_| target["kind"] == "Pod").map(str::to_owned);
    Endpoint { pod, host: host.as_str().unwrap_or_default().to_owned(), port }
}

fn list_items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    #[test]
    fn resolves_service_endpoints() {
        let service = json!({
            "metadata": {"name": "s"},
            "spec": {"ports": [{"name": "a", "port": 80}, {"name": "b", "port": 90}]},
        });
        let port = |port| resolve_port_name(&service, port).ok();
        assert_eq!(
            [port(Some("90")), port(Some("a")), port(None), port(Some("7"))],
            [Some("b"), Some("a"), Some(""), None]
        );
        let pod =
            |name: &str| json!({"ip": "10.0.0.1", "targetRef": {"kind": "Pod", "name": name}});
        let endpoints = json!({
            "subsets": [
                {
                    "addresses": [pod("x"), {"ip": "127.0.0.1"}],
                    "notReadyAddresses": [pod("z")],
                    "ports": [{"name": "a", "port": 8080}],
                },
                {
                    "addresses": [pod("y")],
                    "ports": [{"name": "b", "port": 1}, {"name": "a", "port": 8081}],
                },
            ],
        });
        let ready = list_ready(&endpoints, "a");
        let ready: Vec<_> = ready.iter().map(|found| (found.pod.as_deref(), found.port)).collect();
        assert_eq!(ready, [(Some("x"), 8080), (None, 8080), (Some("y"), 8081)]);
        assert!(list_ready(&endpoints, "").is_empty() && list_ready(&json!({}), "a").is_empty());
    }
}

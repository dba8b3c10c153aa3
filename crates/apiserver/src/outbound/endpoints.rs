//! Finds the ready endpoints of a Service.

use std::sync::Arc;

use piecework_api::{kinds, meta, status::Status};
use piecework_json::Value;

use crate::{
    error::{ApiError, ApiResult},
    random::Identifiers,
    storage::{Storage, cache::DecodedObject, lookup},
};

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
    let (name, port) = (meta::name(service), resolve_port_name(service, port)?);
    let endpoints = get_core_object(storage, "Endpoints", meta::namespace(service), name).await;
    let mut ready = endpoints.map(|stored| list_ready(&stored.object, port)).unwrap_or_default();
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

fn list_ready<'a>(endpoints: &'a Value, port: &str) -> Vec<Endpoint> {
    let list = |value: &'a Value| value.as_array().into_iter().flatten();
    let mut ready = Vec::new();
    for subset in list(&endpoints["subsets"]) {
        let has_name = |candidate: &&Value| candidate["name"].as_str().unwrap_or_default() == port;
        let number = list(&subset["ports"]).find(has_name).and_then(|port| port["port"].as_u64());
        let Some(Ok(port)) = number.map(u16::try_from) else { continue };
        for address in list(&subset["addresses"]) {
            let target = &address["targetRef"];
            let pod = target["name"].as_str().filter(|_| target["kind"] == "Pod");
            let host = address["ip"].as_str().unwrap_or_default().to_owned();
            ready.push(Endpoint { pod: pod.map(str::to_owned), host, port });
        }
    }
    ready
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

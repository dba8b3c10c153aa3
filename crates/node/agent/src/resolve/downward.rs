//! Resolves downward API selectors (API reference, ObjectFieldSelector and ResourceFieldSelector).

use std::{collections::BTreeMap, net::IpAddr};

use k8s_openapi::api::core::v1::{Container, Pod, ResourceFieldSelector};
use piecework_api::quantity::Quantity;

use super::ConfigError;
use crate::pod::{resources, spec::find_container};

/// Values for variables and volumes that come from the node instead of the Pod object.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeFacts {
    pub node_name: String,
    pub pod_ip: Option<String>,
    /// The node's address.
    pub host_ip: Option<IpAddr>,
    pub cpu_millis: i64,
    pub memory_bytes: i64,
    pub ephemeral_storage_bytes: i64,
    /// See [`crate::Housekeeping::volume_drivers`].
    pub volume_drivers: BTreeMap<String, String>,
}

/// Resolves a `fieldRef`.
///
/// # Errors
///
/// Fails if `path` is not supported.
pub fn resolve_field(pod: &Pod, facts: &NodeFacts, path: &str) -> Result<String, ConfigError> {
    let spec = pod.spec.as_ref();
    let value = match path {
        "metadata.name" => pod.metadata.name.clone(),
        "metadata.namespace" => pod.metadata.namespace.clone(),
        "metadata.uid" => pod.metadata.uid.clone(),
        "spec.nodeName" => spec.and_then(|spec| spec.node_name.clone()),
        "spec.serviceAccountName" => spec.and_then(|spec| spec.service_account_name.clone()),
        "status.hostIP" | "status.hostIPs" => facts.host_ip.map(|address| address.to_string()),
        "status.podIP" | "status.podIPs" => facts.pod_ip.clone(),
        _ => {
            let (list, key) = if let Some(key) = parse_subscript(path, "metadata.labels") {
                (pod.metadata.labels.as_ref(), key)
            } else if let Some(key) = parse_subscript(path, "metadata.annotations") {
                (pod.metadata.annotations.as_ref(), key)
            } else {
                return Err(ConfigError(format!("fieldRef.fieldPath {path:?} is not supported")));
            };
            list.and_then(|list| list.get(key)).cloned()
        }
    };
    Ok(value.unwrap_or_default())
}

/// Extracts `key` from a path of the form `prefix['key']`.
fn parse_subscript<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    path.strip_prefix(prefix)?.strip_prefix("['")?.strip_suffix("']")
}

/// Resolves a `resourceFieldRef` in units of its divisor, rounded up. An unset limit defaults to
/// the Pod's limit or the node's capacity.
///
/// # Errors
///
/// Fails if the container or resource is unknown.
pub fn resolve_resource(
    pod: &Pod,
    current: &Container,
    facts: &NodeFacts,
    selector: &ResourceFieldSelector,
) -> Result<String, ConfigError> {
    let container = match selector.container_name.as_deref().filter(|name| !name.is_empty()) {
        Some(name) => find_container(pod, name).ok_or_else(|| {
            ConfigError(format!("resourceFieldRef: container {name:?} not found"))
        })?,
        None => current,
    };
    let unknown = || {
        ConfigError(format!("resourceFieldRef.resource {:?} is not supported", selector.resource))
    };
    let (list, name) = selector.resource.split_once('.').ok_or_else(unknown)?;
    let capacity = match name {
        "cpu" => Quantity::from_milli(facts.cpu_millis),
        "memory" => Quantity::from_value(facts.memory_bytes),
        "ephemeral-storage" => Quantity::from_value(facts.ephemeral_storage_bytes),
        _ if name.starts_with("hugepages-") => Quantity::from_value(0),
        _ => return Err(unknown()),
    };
    let declared = container.resources.as_ref();
    let limits = declared.and_then(|resources| resources.limits.as_ref());
    let amount = match list {
        "limits" => pod
            .spec
            .as_ref()
            .and_then(|spec| resources::compute_effective_limit(spec, container, name))
            .unwrap_or(capacity),
        "requests" => resources::get_quantity(
            declared.and_then(|resources| resources.requests.as_ref()),
            name,
        )
        .or_else(|| resources::get_quantity(limits, name))
        .unwrap_or_else(|| Quantity::from_value(0)),
        _ => return Err(unknown()),
    };
    let divisor = selector
        .divisor
        .as_ref()
        .and_then(|divisor| Quantity::parse(&divisor.0).ok())
        .map_or(0, |divisor| divisor.nano);
    let divisor = if divisor > 0 { divisor } else { Quantity::from_value(1).nano };
    // Rounded up: half a CPU with divisor 1 reads as 1.
    Ok(((amount.nano + divisor - 1) / divisor).to_string())
}

//! Creates the default objects at startup (spec/api.md 10).
//!
//! These include the standard namespaces and, in every namespace, the `default` ServiceAccount and
//! the `kube-root-ca.crt` ConfigMap. Existing objects are left alone, except to update the CA
//! certificate. A rejected write, for example due to a full quota or an immutable ConfigMap, does
//! not fail startup and is retried later.

pub(crate) mod endpoints;
pub(crate) mod policy;
pub(crate) mod restore;
pub(crate) mod roles;

use base64::{Engine, engine::general_purpose::STANDARD};
use piecework_api::{
    admission::priority,
    bootstrap_token, cluster_ip,
    kinds::{self, Kind},
    meta,
};
use piecework_json::{Value, json};

use super::{
    Registry, create,
    update::{self, WriteRequest},
};
use crate::{
    admission::{namespace_lifecycle, service_account::DEFAULT_ACCOUNT, token_volume::ROOT_CA},
    error::{ApiError, ApiResult},
    identity::Identity,
    request::subresource::ObjectPart,
    storage::{keys, list_options::ListOptions, scan},
};

const NAMESPACES: &[&str] = &["default", "kube-system", "kube-public", NODE_LEASE_NAMESPACE];
/// The namespace of node heartbeats. It is the only standard namespace that can be deleted.
pub(crate) const NODE_LEASE_NAMESPACE: &str = "kube-node-lease";
const DESCRIPTION: &str = "kubernetes.io/description";
/// Matches upstream.
const ROOT_CA_DESCRIPTION: &str = "Contains a CA bundle that can be used to verify the \
     kube-apiserver when using internal endpoints such as the internal service IP or \
     kubernetes.default.svc. No other usage is guaranteed across distributions of Kubernetes \
     clusters.";
/// The Service in front of the API server, in `default`.
pub(crate) const API_SERVER: &str = "kubernetes";

/// Creates any missing default objects.
pub(crate) async fn initialize(registry: &Registry) -> ApiResult<()> {
    ensure_namespaces(registry).await?;
    ensure_priority_classes(registry).await?;
    restore_defaults(registry).await
}

async fn ensure_namespaces(registry: &Registry) -> ApiResult<()> {
    let Some(kind) = namespace_lifecycle::kind() else { return Ok(()) };
    for name in NAMESPACES {
        let object = json!({
            "apiVersion": "v1",
            "kind": "Namespace",
            "metadata": {"name": name, "labels": {"kubernetes.io/metadata.name": name}},
        });
        ensure_object(registry, kind, None, object).await?;
    }
    Ok(())
}

async fn ensure_priority_classes(registry: &Registry) -> ApiResult<()> {
    let Some(kind) = kinds::by_kind("scheduling.k8s.io/v1", "PriorityClass") else { return Ok(()) };
    for (name, value, description) in priority::SYSTEM_CLASSES {
        let object = json!({
            "apiVersion": "scheduling.k8s.io/v1",
            "kind": "PriorityClass",
            "metadata": {"name": name},
            "value": value,
            "description": description,
        });
        ensure_object(registry, kind, None, object).await?;
    }
    Ok(())
}

/// The port assumed if the advertised address has none.
const DEFAULT_PORT: u16 = 6443;

/// Creates the `default/kubernetes` Service, through which Pods reach the API server.
pub(crate) async fn ensure_api_service(registry: &Registry) -> ApiResult<()> {
    let Some(kind) = kinds::by_kind("v1", "Service") else { return Ok(()) };
    let port = registry
        .cluster
        .advertise
        .rsplit(':')
        .next()
        .and_then(|port| port.parse().ok())
        .unwrap_or(DEFAULT_PORT);
    let object = json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {
            "name": API_SERVER,
            "namespace": "default",
            "labels": {"component": "apiserver", "provider": "kubernetes"},
        },
        "spec": {
            "clusterIP": cluster_ip::api_server_address().to_string(),
            "type": "ClusterIP",
            "ports": [{"name": "https", "port": 443, "protocol": "TCP", "targetPort": port}],
        },
    });
    ensure_object(registry, kind, Some("default"), object).await
}

/// Recreates the default objects that must always exist.
pub(crate) async fn restore_defaults(registry: &Registry) -> ApiResult<()> {
    ensure_namespaces(registry).await?;
    ensure_api_service(registry).await?;
    add_default_objects_everywhere(registry).await
}

/// Creates the standard objects of all namespaces.
pub(crate) async fn add_default_objects_everywhere(registry: &Registry) -> ApiResult<()> {
    let Some(kind) = namespace_lifecycle::kind() else { return Ok(()) };
    let mut namespaces = Vec::new();
    scan::visit(&registry.storage, kind, None, &ListOptions::default(), &mut |item| {
        item.into_object().map(|object| namespaces.push(object))
    })
    .await?;
    for namespace in namespaces.iter().filter(|namespace| !meta::is_deleting(namespace)) {
        add_default_objects(registry, meta::name(namespace)).await?;
    }
    Ok(())
}

/// Creates the standard objects of one namespace.
pub(crate) async fn add_default_objects(registry: &Registry, namespace: &str) -> ApiResult<()> {
    policy::update_copies(registry, namespace).await?;
    if let Some(kind) = kinds::by_kind("v1", "ServiceAccount") {
        let object = json!({
            "apiVersion": "v1",
            "kind": "ServiceAccount",
            "metadata": {"name": DEFAULT_ACCOUNT, "namespace": namespace},
        });
        ensure_object(registry, kind, Some(namespace), object).await?;
    }
    if let (Some(kind), Some(pem)) =
        (kinds::by_kind("v1", "ConfigMap"), registry.cluster.root_ca.get())
    {
        ensure_root_ca(registry, kind, namespace, pem).await?;
    }
    Ok(())
}

/// Publishes the CA and server address in the public `cluster-info` ConfigMap. The controllers add
/// signatures.
pub(crate) async fn publish_cluster_info(registry: &Registry, ca_pem: &str) -> ApiResult<()> {
    let Some(kind) = kinds::by_kind("v1", "ConfigMap") else { return Ok(()) };
    let ca = STANDARD.encode(ca_pem);
    let kubeconfig = format!(
        r#"apiVersion: v1
kind: Config
clusters:
- name: ""
  cluster:
    server: https://{}
    certificate-authority-data: {ca}
"#,
        registry.cluster.advertise
    );
    let name = bootstrap_token::CLUSTER_INFO;
    let namespace = bootstrap_token::CLUSTER_INFO_NAMESPACE;
    let object = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "namespace": namespace},
        "data": {(bootstrap_token::KUBECONFIG): kubeconfig},
    });
    ensure_object(registry, kind, Some(namespace), object).await?;
    repair(registry, kind, namespace, name, |config| {
        // With several servers, any of their addresses is acceptable.
        if !config["data"][bootstrap_token::KUBECONFIG]
            .as_str()
            .is_some_and(|text| text.contains(&ca))
        {
            config["data"][bootstrap_token::KUBECONFIG] = json!(kubeconfig);
        }
    })
    .await
}

/// Returns whether the ConfigMap contains exactly this certificate and has a description.
pub(crate) fn is_root_ca(object: &Value, pem: &str) -> bool {
    let described = object["metadata"]["annotations"][DESCRIPTION]
        .as_str()
        .is_some_and(|text| !text.is_empty());
    described && object["data"] == json!({"ca.crt": pem})
}

/// Publishes the CA certificate for Pods, replacing an outdated one.
async fn ensure_root_ca(
    registry: &Registry,
    kind: &'static Kind,
    namespace: &str,
    pem: &str,
) -> ApiResult<()> {
    let object = json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": ROOT_CA, "namespace": namespace, "annotations": {
            DESCRIPTION: ROOT_CA_DESCRIPTION,
        }},
        "data": {"ca.crt": pem},
    });
    ensure_object(registry, kind, Some(namespace), object).await?;
    repair(registry, kind, namespace, ROOT_CA, |config| {
        if !is_root_ca(config, pem) {
            config["data"] = json!({"ca.crt": pem});
            config["metadata"]["annotations"][DESCRIPTION] = json!(ROOT_CA_DESCRIPTION);
        }
    })
    .await
}

/// Applies `change` to an existing object.
async fn repair(
    registry: &Registry,
    kind: &'static Kind,
    namespace: &str,
    name: &str,
    change: impl Fn(&mut Value),
) -> ApiResult<()> {
    let caller = Identity::server();
    let write = WriteRequest {
        kind,
        namespace: Some(namespace),
        name,
        part: ObjectPart::Main,
        dry_run: false,
        origin: None,
        caller: &caller,
    };
    let result = update::apply(registry, &write, |old| {
        let mut new = old.clone();
        change(&mut new);
        Ok((new, Vec::new()))
    })
    .await;
    ignore_rejection(result.map(drop), &format!("{namespace}/{name}"))
}

async fn ensure_object(
    registry: &Registry,
    kind: &'static Kind,
    namespace: Option<&str>,
    object: Value,
) -> ApiResult<()> {
    let name = meta::name(&object).to_owned();
    // Check first, or quota admission would count the existing object twice.
    if registry.storage.store.get(&keys::build_key(kind, namespace, &name)).await?.0.is_some() {
        return Ok(());
    }
    match create::insert(registry, &Identity::server(), kind, namespace, object, false).await {
        Err(ApiError::Status(status)) if status.reason == "AlreadyExists" => Ok(()),
        // A terminating namespace needs no default objects.
        Err(ApiError::Status(status)) if status.has_cause("NamespaceTerminating") => Ok(()),
        result => {
            ignore_rejection(result.map(drop), &format!("{}/{name}", namespace.unwrap_or_default()))
        }
    }
}

/// Ignores client errors, so that a user with write access to a namespace cannot prevent startup.
fn ignore_rejection(result: ApiResult<()>, name: &str) -> ApiResult<()> {
    match result {
        Err(ApiError::Status(status)) if status.code == 404 => Ok(()),
        Err(ApiError::Status(status)) if status.code < 500 => {
            tracing::warn!("failed to create or repair default object {name}: {}", status.message);
            Ok(())
        }
        result => result,
    }
}

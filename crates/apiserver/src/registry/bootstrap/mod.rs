//! Objects that exist at start (spec/api.md 10).
//!
//! In: the store. Out: the standard namespaces, and in every namespace the ServiceAccount `default` and ConfigMap `kube-root-ca.crt`.
//! Never: a change to an object that is there already, except for the CA's own certificate; an end of the start because the API refuses one
//! of them (a full quota, an immutable ConfigMap): what is missing is tried again later.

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
    update::{self, Write},
};
use crate::{
    admission::{
        namespace_lifecycle,
        service_account::{ACCOUNT, ROOT_CA},
    },
    error::{Failure, Outcome},
    identity::Identity,
    request::subresource::Part,
    storage::{keys, list_options::ListOptions, scan},
};

const NAMESPACES: &[&str] = &["default", "kube-system", "kube-public", NODE_LEASES];
/// Where nodes show that they live. The only one of these that can be deleted.
pub(crate) const NODE_LEASES: &str = "kube-node-lease";
const DESCRIPTION: &str = "kubernetes.io/description";
/// Upstream's words.
const ROOT_CA_DESCRIPTION: &str = "Contains a CA bundle that can be used to verify the kube-apiserver when using internal endpoints such as the \
     internal service IP or kubernetes.default.svc. No other usage is guaranteed across distributions of Kubernetes clusters.";
/// The Service in front of the API server, in `default`.
pub(crate) const API_SERVER: &str = "kubernetes";

/// Creates what is missing.
pub(crate) async fn at_start(registry: &Registry) -> Outcome<()> {
    standard_namespaces(registry).await?;
    priority_classes(registry).await?;
    come_back(registry).await
}

async fn standard_namespaces(registry: &Registry) -> Outcome<()> {
    let Some(kind) = namespace_lifecycle::kind() else { return Ok(()) };
    for name in NAMESPACES {
        let object =
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": {"kubernetes.io/metadata.name": name}}});
        ensure(registry, kind, None, object).await?;
    }
    Ok(())
}

async fn priority_classes(registry: &Registry) -> Outcome<()> {
    let Some(kind) = kinds::by_kind("scheduling.k8s.io/v1", "PriorityClass") else { return Ok(()) };
    for (name, value, description) in priority::SYSTEM_CLASSES {
        let object = json!({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": name}, "value": value,
            "description": description});
        ensure(registry, kind, None, object).await?;
    }
    Ok(())
}

/// Where an API server listens that does not say.
const DEFAULT_PORT: u16 = 6443;

/// Service `default/kubernetes`: how Pods find the API server. Its endpoints are kept by whoever knows under which address Pods reach this
/// process.
pub(crate) async fn api_server_service(registry: &Registry) -> Outcome<()> {
    let Some(kind) = kinds::by_kind("v1", "Service") else { return Ok(()) };
    let port = registry.cluster.advertise.rsplit(':').next().and_then(|port| port.parse().ok()).unwrap_or(DEFAULT_PORT);
    let object = json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": API_SERVER, "namespace": "default", "labels": {"component": "apiserver", "provider": "kubernetes"}},
        "spec": {"clusterIP": cluster_ip::of_api_server().to_string(), "type": "ClusterIP",
            "ports": [{"name": "https", "port": 443, "protocol": "TCP", "targetPort": port}]},
    });
    ensure(registry, kind, Some("default"), object).await
}

/// What is made again whenever it is missing.
pub(crate) async fn come_back(registry: &Registry) -> Outcome<()> {
    standard_namespaces(registry).await?;
    api_server_service(registry).await?;
    add_default_objects_everywhere(registry).await
}

/// Creates the standard objects of all namespaces.
pub(crate) async fn add_default_objects_everywhere(registry: &Registry) -> Outcome<()> {
    let Some(kind) = namespace_lifecycle::kind() else { return Ok(()) };
    let mut all = Vec::new();
    scan::visit(&registry.storage, kind, None, &ListOptions::default(), &mut |found| found.object().map(|object| all.push(object))).await?;
    for namespace in all.iter().filter(|namespace| !meta::deleting(namespace)) {
        add_default_objects(registry, meta::name(namespace)).await?;
    }
    Ok(())
}

/// Creates the standard objects of one namespace.
pub(crate) async fn add_default_objects(registry: &Registry, namespace: &str) -> Outcome<()> {
    if let Some(kind) = kinds::by_kind("v1", "ServiceAccount") {
        let object = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": ACCOUNT, "namespace": namespace}});
        ensure(registry, kind, Some(namespace), object).await?;
    }
    if let (Some(kind), Some(pem)) = (kinds::by_kind("v1", "ConfigMap"), registry.cluster.root_ca.get()) {
        root_ca(registry, kind, namespace, pem).await?;
    }
    Ok(())
}

/// What everybody may know of the cluster: its CA and an address. The controllers add signatures.
pub(crate) async fn cluster_info(registry: &Registry, ca_pem: &str) -> Outcome<()> {
    let Some(kind) = kinds::by_kind("v1", "ConfigMap") else { return Ok(()) };
    let ca = STANDARD.encode(ca_pem);
    let kubeconfig = format!(
        "apiVersion: v1\nkind: Config\nclusters:\n- name: \"\"\n  cluster:\n    server: https://{}\n    certificate-authority-data: {ca}\n",
        registry.cluster.advertise
    );
    let (name, namespace) = (bootstrap_token::CLUSTER_INFO, bootstrap_token::CLUSTER_INFO_NAMESPACE);
    let object = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "namespace": namespace},
        "data": {(bootstrap_token::KUBECONFIG): kubeconfig},
    });
    ensure(registry, kind, Some(namespace), object).await?;
    repair(registry, kind, namespace, name, |config| {
        // Of several servers any address will do.
        if !config["data"][bootstrap_token::KUBECONFIG].as_str().is_some_and(|text| text.contains(&ca)) {
            config["data"][bootstrap_token::KUBECONFIG] = json!(kubeconfig);
        }
    })
    .await
}

/// Whether the ConfigMap holds the certificate, nothing else, and says what it is for.
pub(crate) fn is_root_ca(object: &Value, pem: &str) -> bool {
    let described = object["metadata"]["annotations"][DESCRIPTION].as_str().is_some_and(|text| !text.is_empty());
    described && object["data"] == json!({"ca.crt": pem})
}

/// The CA certificate for Pods; replaced when the CA is another one now.
async fn root_ca(registry: &Registry, kind: &'static Kind, namespace: &str, pem: &str) -> Outcome<()> {
    let object = json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": ROOT_CA, "namespace": namespace, "annotations": {
            DESCRIPTION: ROOT_CA_DESCRIPTION,
        }},
        "data": {"ca.crt": pem},
    });
    ensure(registry, kind, Some(namespace), object).await?;
    repair(registry, kind, namespace, ROOT_CA, |config| {
        if !is_root_ca(config, pem) {
            config["data"] = json!({"ca.crt": pem});
            config["metadata"]["annotations"][DESCRIPTION] = json!(ROOT_CA_DESCRIPTION);
        }
    })
    .await
}

/// Changes an object that is there.
async fn repair(registry: &Registry, kind: &'static Kind, namespace: &str, name: &str, change: impl Fn(&mut Value)) -> Outcome<()> {
    let by = Identity::server();
    let write = Write { kind, namespace: Some(namespace), name, part: Part::Main, dry_run: false, by: &by };
    let written = update::apply(registry, &write, |old| {
        let mut new = old.clone();
        change(&mut new);
        Ok((new, Vec::new()))
    })
    .await;
    unless_refused(written.map(drop), &format!("{namespace}/{name}"))
}

async fn ensure(registry: &Registry, kind: &'static Kind, namespace: Option<&str>, object: Value) -> Outcome<()> {
    let name = meta::name(&object).to_owned();
    // A quota would count it once more.
    if registry.storage.store.get(&keys::object(kind, namespace, &name)).await?.0.is_some() {
        return Ok(());
    }
    match create::insert(registry, &Identity::server(), kind, namespace, object, false).await {
        Err(Failure::Status(status)) if status.reason == "AlreadyExists" => Ok(()),
        // A namespace that began to go meanwhile, or is gone, needs nothing any more.
        Err(Failure::Status(status)) if status.has_cause("NamespaceTerminating") => Ok(()),
        made => unless_refused(made.map(drop), &format!("{}/{name}", namespace.unwrap_or_default())),
    }
}

/// Only a store that fails is an error: nobody who may write in a namespace can keep the server from starting.
fn unless_refused(done: Outcome<()>, place: &str) -> Outcome<()> {
    match done {
        Err(Failure::Status(status)) if status.code == 404 => Ok(()),
        Err(Failure::Status(status)) if status.code < 500 => {
            tracing::warn!("{place} is not as the server makes it: {}", status.message);
            Ok(())
        }
        done => done,
    }
}

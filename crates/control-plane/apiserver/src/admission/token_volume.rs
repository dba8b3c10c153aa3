//! Adds the projected volume with a Pod's API token, CA certificate and namespace
//! (spec/api.md 6.12).
//!
//! An existing token volume is reused, and a container's own mount at the same path takes
//! precedence.

use piecework_api::names;
use piecework_json::{Value, json};

use super::Admission;

/// Name of the ConfigMap that publishes the cluster CA in every namespace.
pub(crate) const ROOT_CA: &str = "kube-root-ca.crt";
/// The path where in-cluster clients expect the token, CA certificate and namespace.
const MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// Prefix of the volume's name.
const VOLUME_PREFIX: &str = "kube-api-access-";
/// Lifetime of a Pod's token in seconds, as upstream. The node agent renews it before it expires.
pub const POD_TOKEN_SECONDS: i64 = 3607;

/// Mounts the token in every container that has no mount at that path. Returns whether the Pod
/// has the volume.
pub(super) fn mount(admission: &Admission, spec: &mut Value) -> bool {
    let mut volume_names = spec["volumes"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|volume| volume["name"].as_str());
    let existing = volume_names.find(|name| name.starts_with(VOLUME_PREFIX)).map(str::to_owned);
    let name = existing
        .clone()
        .unwrap_or_else(|| names::generate(VOLUME_PREFIX, admission.identifiers.generate_suffix()));
    let mut needed = false;
    for list in ["initContainers", "containers"] {
        for container in spec.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            let mounts = container["volumeMounts"].as_array().cloned().unwrap_or_default();
            if !container.is_object() || mounts.iter().any(|mount| mount["mountPath"] == MOUNT_PATH)
            {
                continue;
            }
            needed = true;
            let token_mount = json!({"name": name, "readOnly": true, "mountPath": MOUNT_PATH});
            container["volumeMounts"] =
                Value::Array(mounts.into_iter().chain([token_mount]).collect());
        }
    }
    if needed && existing.is_none() {
        let mut volumes = spec["volumes"].as_array().cloned().unwrap_or_default();
        volumes.push(build_volume(&name));
        spec["volumes"] = Value::Array(volumes);
    }
    needed || existing.is_some()
}

fn build_volume(name: &str) -> Value {
    json!({
        "name": name,
        "projected": {
            "sources": [
                {"serviceAccountToken": {"expirationSeconds": POD_TOKEN_SECONDS, "path": "token"}},
                {
                    "configMap": {
                        "name": ROOT_CA,
                        "items": [{"key": "ca.crt", "path": "ca.crt"}],
                    },
                },
                {
                    "downwardAPI": {
                        "items": [{
                            "path": "namespace",
                            "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"},
                        }],
                    },
                },
            ],
        },
    })
}

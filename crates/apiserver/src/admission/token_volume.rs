//! The volume through which a Pod's own clients reach the API: token, CA and namespace (spec/api.md 6.12).
//!
//! In: a Pod's spec. Out: the spec with the volume and its mounts. Never: a mount over one that the Pod has at that path; more than one
//! such volume.

use piecework_api::names;
use piecework_json::{Value, json};

use super::{Admission, service_account};

/// Where clients inside a Pod look for their token, the CA and the namespace.
const MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// Begin of the name of the volume.
const VOLUME_PREFIX: &str = "kube-api-access-";
/// Validity of a Pod's token in seconds: upstream's number. The node agent renews it in time.
pub const POD_TOKEN_SECONDS: i64 = 3607;

/// Mounts the token where a container has nothing at that path. Out: whether there was need for it.
pub(super) fn mount(admission: &Admission, spec: &mut Value) -> bool {
    let mut named = spec["volumes"].as_array().into_iter().flatten().filter_map(|volume| volume["name"].as_str());
    let existing = named.find(|name| name.starts_with(VOLUME_PREFIX)).map(str::to_owned);
    let name = existing.clone().unwrap_or_else(|| names::generate(VOLUME_PREFIX, admission.identifiers.suffix()));
    let mut needed = false;
    for list in ["initContainers", "containers"] {
        for container in spec.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            let mounts = container["volumeMounts"].as_array().cloned().unwrap_or_default();
            if !container.is_object() || mounts.iter().any(|mount| mount["mountPath"] == MOUNT_PATH) {
                continue;
            }
            needed = true;
            let own = json!({"name": name, "readOnly": true, "mountPath": MOUNT_PATH});
            container["volumeMounts"] = Value::Array(mounts.into_iter().chain([own]).collect());
        }
    }
    if needed && existing.is_none() {
        let mut volumes = spec["volumes"].as_array().cloned().unwrap_or_default();
        volumes.push(volume(&name));
        spec["volumes"] = Value::Array(volumes);
    }
    needed
}

fn volume(name: &str) -> Value {
    json!({"name": name, "projected": {"sources": [
        {"serviceAccountToken": {"expirationSeconds": POD_TOKEN_SECONDS, "path": "token"}},
        {"configMap": {"name": service_account::ROOT_CA, "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
        {"downwardAPI": {"items": [{"path": "namespace", "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}}]}},
    ]}})
}

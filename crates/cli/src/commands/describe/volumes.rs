//! Describes volumes in kubectl's format.

use serde_json::Value;

use super::{
    template::name_indent,
    text::{Description, pairs, scalar},
};

/// Writes each entry of `spec.volumes` with its source.
pub fn describe_volumes(depth: usize, volumes: &Value, out: &mut Description) {
    let volumes: Vec<&Value> = volumes.as_array().into_iter().flatten().collect();
    if volumes.is_empty() {
        return out.line(depth, "Volumes", "<none>");
    }
    out.raw(depth, "Volumes:");
    for volume in volumes {
        out.raw(0, &format!("{}{}:", name_indent(depth), scalar(&volume["name"])));
        for (kind, source) in
            volume.as_object().into_iter().flatten().filter(|(key, _)| *key != "name")
        {
            describe_source(kind, source, out);
        }
    }
}

fn describe_source(kind: &str, source: &Value, out: &mut Description) {
    let mut field = |name: &str, value: String| out.line(2, name, value);
    let optional = |source: &Value| (source["optional"] == true).to_string();
    match kind {
        "emptyDir" => {
            field("Type", "EmptyDir (a temporary directory that shares a pod's lifetime)".into());
            field("Medium", scalar(&source["medium"]));
            field(
                "SizeLimit",
                if source["sizeLimit"].is_null() {
                    "<unset>".into()
                } else {
                    scalar(&source["sizeLimit"])
                },
            );
        }
        "hostPath" => {
            field("Type", "HostPath (bare host directory volume)".into());
            field("Path", scalar(&source["path"]));
            field("HostPathType", scalar(&source["type"]));
        }
        "configMap" => {
            field("Type", "ConfigMap (a volume populated by a ConfigMap)".into());
            field("Name", scalar(&source["name"]));
            field("Optional", optional(source));
        }
        "secret" => {
            field("Type", "Secret (a volume populated by a Secret)".into());
            field("SecretName", scalar(&source["secretName"]));
            field("Optional", optional(source));
        }
        "persistentVolumeClaim" => {
            field(
                "Type",
                "PersistentVolumeClaim (a reference to a PersistentVolumeClaim in the \
                 same namespace)"
                    .into(),
            );
            field("ClaimName", scalar(&source["claimName"]));
            field("ReadOnly", (source["readOnly"] == true).to_string());
        }
        "ephemeral" => {
            field(
                "Type",
                "EphemeralVolume (an inline specification for a volume that gets \
                 created and deleted with the pod)"
                    .into(),
            );
            field(
                "StorageClass",
                scalar(&source["volumeClaimTemplate"]["spec"]["storageClassName"]),
            );
        }
        "downwardAPI" => {
            field("Type", "DownwardAPI (a volume populated by information about the pod)".into());
            out.raw(2, "Items:");
            for item in source["items"].as_array().into_iter().flatten() {
                let from = [&item["fieldRef"]["fieldPath"], &item["resourceFieldRef"]["resource"]]
                    .map(scalar)
                    .concat();
                out.raw(3, &format!("{from} -> {}", scalar(&item["path"])));
            }
        }
        "projected" => {
            field(
                "Type",
                "Projected (a volume that contains injected data from multiple sources)".into(),
            );
            for source in source["sources"].as_array().into_iter().flatten() {
                if let Some(secret) = source.get("secret") {
                    field("SecretName", scalar(&secret["name"]));
                    field("Optional", optional(secret));
                } else if let Some(config_map) = source.get("configMap") {
                    field("ConfigMapName", scalar(&config_map["name"]));
                    field("Optional", optional(config_map));
                } else if source.get("downwardAPI").is_some() {
                    field("DownwardAPI", "true".into());
                } else if let Some(token) = source.get("serviceAccountToken") {
                    field("TokenExpirationSeconds", scalar(&token["expirationSeconds"]));
                }
            }
        }
        _ => {
            field("Type", kind.into());
            for (name, value) in pairs(source) {
                field(&name, value);
            }
        }
    }
}

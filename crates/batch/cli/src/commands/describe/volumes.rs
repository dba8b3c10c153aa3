//! Describes volumes in kubectl's format.

use serde_json::Value;

use super::{
    template::name_indent,
    text::{Description, format_scalar, iter_list, to_sorted_pairs},
};

/// Writes each entry of `spec.volumes` with its source.
pub fn describe_volumes(depth: usize, volumes: &Value, out: &mut Description) {
    let volumes: Vec<&Value> = iter_list(volumes).collect();
    if volumes.is_empty() {
        return out.write_field(depth, "Volumes", "<none>");
    }
    out.write_line(depth, "Volumes:");
    for volume in volumes {
        out.write_line(0, &format!("{}{}:", name_indent(depth), format_scalar(&volume["name"])));
        for (kind, source) in
            volume.as_object().into_iter().flatten().filter(|(key, _)| *key != "name")
        {
            describe_source(kind, source, out);
        }
    }
}

fn describe_source(kind: &str, source: &Value, out: &mut Description) {
    let mut write_field = |name: &str, value: String| out.write_field(2, name, value);
    let optional = |source: &Value| (source["optional"] == true).to_string();
    match kind {
        "emptyDir" => {
            write_field(
                "Type",
                "EmptyDir (a temporary directory that shares a pod's lifetime)".into(),
            );
            write_field("Medium", format_scalar(&source["medium"]));
            write_field(
                "SizeLimit",
                if source["sizeLimit"].is_null() {
                    "<unset>".into()
                } else {
                    format_scalar(&source["sizeLimit"])
                },
            );
        }
        "hostPath" => {
            write_field("Type", "HostPath (bare host directory volume)".into());
            write_field("Path", format_scalar(&source["path"]));
            write_field("HostPathType", format_scalar(&source["type"]));
        }
        "configMap" => {
            write_field("Type", "ConfigMap (a volume populated by a ConfigMap)".into());
            write_field("Name", format_scalar(&source["name"]));
            write_field("Optional", optional(source));
        }
        "secret" => {
            write_field("Type", "Secret (a volume populated by a Secret)".into());
            write_field("SecretName", format_scalar(&source["secretName"]));
            write_field("Optional", optional(source));
        }
        "persistentVolumeClaim" => {
            write_field(
                "Type",
                "PersistentVolumeClaim (a reference to a PersistentVolumeClaim in the \
                 same namespace)"
                    .into(),
            );
            write_field("ClaimName", format_scalar(&source["claimName"]));
            write_field("ReadOnly", (source["readOnly"] == true).to_string());
        }
        "ephemeral" => {
            write_field(
                "Type",
                "EphemeralVolume (an inline specification for a volume that gets \
                 created and deleted with the pod)"
                    .into(),
            );
            write_field(
                "StorageClass",
                format_scalar(&source["volumeClaimTemplate"]["spec"]["storageClassName"]),
            );
        }
        "downwardAPI" => {
            write_field(
                "Type",
                "DownwardAPI (a volume populated by information about the pod)".into(),
            );
            out.write_line(2, "Items:");
            for item in iter_list(&source["items"]) {
                let from = [&item["fieldRef"]["fieldPath"], &item["resourceFieldRef"]["resource"]]
                    .map(format_scalar)
                    .concat();
                out.write_line(3, &format!("{from} -> {}", format_scalar(&item["path"])));
            }
        }
        "projected" => {
            write_field(
                "Type",
                "Projected (a volume that contains injected data from multiple sources)".into(),
            );
            for source in iter_list(&source["sources"]) {
                if let Some(secret) = source.get("secret") {
                    write_field("SecretName", format_scalar(&secret["name"]));
                    write_field("Optional", optional(secret));
                } else if let Some(config_map) = source.get("configMap") {
                    write_field("ConfigMapName", format_scalar(&config_map["name"]));
                    write_field("Optional", optional(config_map));
                } else if source.get("downwardAPI").is_some() {
                    write_field("DownwardAPI", "true".into());
                } else if let Some(token) = source.get("serviceAccountToken") {
                    write_field(
                        "TokenExpirationSeconds",
                        format_scalar(&token["expirationSeconds"]),
                    );
                }
            }
        }
        _ => {
            write_field("Type", kind.into());
            for (name, value) in to_sorted_pairs(source) {
                write_field(&name, value);
            }
        }
    }
}

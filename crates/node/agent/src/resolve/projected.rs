//! Builds the files of projected and downwardAPI volumes (API reference, ProjectedVolumeSource and
//! DownwardAPIVolumeSource).

use k8s_openapi::api::core::v1::{
    DownwardAPIVolumeFile, DownwardAPIVolumeSource, Pod, PodSpec, ProjectedVolumeSource,
};
use piecework_api::messages::ReferenceKind;

use super::{
    ConfigError,
    downward::{self, NodeFacts},
    sources::Sources,
    volumes::{
        DEFAULT_FILE_MODE, SizeBudget, VolumeFile, build_key_files, clean_relative_path,
        dedup_by_path, fs_group, to_mode_bits,
    },
};
use crate::pod::spec::all_containers;

/// Mode of a token when the Pod has a single user or an `fsGroup`. Group read access is added
/// later.
const TOKEN_MODE: u32 = 0o600;

/// The data from which volume files are built.
pub struct VolumeInputs<'a> {
    pub pod: &'a Pod,
    pub facts: &'a NodeFacts,
    pub sources: &'a Sources,
    /// Tracks the total size of the files built so far.
    pub budget: SizeBudget,
}

/// Builds the files of a downwardAPI volume.
///
/// # Errors
///
/// Fails if an item is invalid or the size budget is exceeded.
pub fn build_downward_api_files(
    source: &DownwardAPIVolumeSource,
    inputs: &VolumeInputs<'_>,
) -> Result<Vec<VolumeFile>, ConfigError> {
    build_field_files(
        source.items.as_deref().unwrap_or_default(),
        source.default_mode.unwrap_or(DEFAULT_FILE_MODE),
        inputs,
    )
    .map(dedup_by_path)
}

/// Builds the files of a projected volume. If sources share a path, the last one wins.
///
/// # Errors
///
/// Fails if a source is missing, invalid or unsupported, or if the size budget is exceeded.
pub fn build_projected_files(
    volume: &str,
    source: &ProjectedVolumeSource,
    inputs: &VolumeInputs<'_>,
) -> Result<Vec<VolumeFile>, ConfigError> {
    let mode = source.default_mode.unwrap_or(DEFAULT_FILE_MODE);
    let mut all_files = Vec::new();
    for part in source.sources.iter().flatten() {
        let source_files = if let Some(part) = &part.config_map {
            build_key_files(
                ReferenceKind::ConfigMap,
                &part.name,
                &inputs.sources.config_maps,
                part.items.as_deref(),
                mode,
                part.optional,
                &inputs.budget,
            )?
        } else if let Some(part) = &part.secret {
            build_key_files(
                ReferenceKind::Secret,
                &part.name,
                &inputs.sources.secrets,
                part.items.as_deref(),
                mode,
                part.optional,
                &inputs.budget,
            )?
        } else if let Some(part) = &part.downward_api {
            build_field_files(part.items.as_deref().unwrap_or_default(), mode, inputs)?
        } else if let Some(part) = &part.service_account_token {
            let key = (volume.to_owned(), part.path.clone());
            let content = inputs.sources.tokens.get(&key).cloned();
            let content = content.ok_or_else(|| {
                ConfigError(format!("no token for {:?} of volume {volume:?}", part.path))
            })?;
            // Restrict the mode when the reading user or group is known.
            let owner = inputs.pod.spec.as_ref().and_then(find_common_user);
            let restricted =
                owner.is_some() || inputs.pod.spec.as_ref().and_then(fs_group).is_some();
            vec![VolumeFile {
                path: clean_relative_path(&part.path)?,
                content,
                mode: if restricted { TOKEN_MODE } else { to_mode_bits(mode) },
                owner,
            }]
        } else if *part == Default::default() {
            // Templates produce empty sources for disabled branches.
            Vec::new()
        } else {
            return Err(ConfigError(format!("volume {volume:?} has an unsupported source")));
        };
        all_files.extend(source_files);
    }
    Ok(dedup_by_path(all_files))
}

/// Returns the `runAsUser` shared by all containers, if any.
fn find_common_user(spec: &PodSpec) -> Option<u32> {
    let pod_user = spec.security_context.as_ref().and_then(|context| context.run_as_user);
    let mut users = all_containers(spec).map(|container| {
        container.security_context.as_ref().and_then(|security| security.run_as_user).or(pod_user)
    });
    let first = users.next()??;
    if users.all(|user| user == Some(first)) { u32::try_from(first).ok() } else { None }
}

fn build_field_files(
    items: &[DownwardAPIVolumeFile],
    default_mode: i32,
    inputs: &VolumeInputs<'_>,
) -> Result<Vec<VolumeFile>, ConfigError> {
    items
        .iter()
        .map(|item| {
            let text = if let Some(selector) = &item.field_ref {
                resolve_volume_field(inputs.pod, inputs.facts, &selector.field_path)?
            } else if let Some(selector) = &item.resource_field_ref {
                let containers = inputs
                    .pod
                    .spec
                    .as_ref()
                    .map(|spec| spec.containers.as_slice())
                    .unwrap_or_default();
                let first_container = containers
                    .first()
                    .ok_or_else(|| ConfigError("the Pod has no containers".into()))?;
                downward::resolve_resource(inputs.pod, first_container, inputs.facts, selector)?
            } else {
                return Err(ConfigError(format!(
                    "file {:?} has neither fieldRef nor resourceFieldRef",
                    item.path
                )));
            };
            inputs.budget.add(text.as_bytes())?;
            Ok(VolumeFile {
                path: clean_relative_path(&item.path)?,
                content: text.into_bytes(),
                mode: to_mode_bits(item.mode.unwrap_or(default_mode)),
                owner: None,
            })
        })
        .collect()
}

/// Resolves a `fieldRef` in a volume, which may also select all labels or annotations as sorted
/// `key="value"` lines.
fn resolve_volume_field(pod: &Pod, facts: &NodeFacts, path: &str) -> Result<String, ConfigError> {
    let list = match path {
        "metadata.labels" => pod.metadata.labels.as_ref(),
        "metadata.annotations" => pod.metadata.annotations.as_ref(),
        _ => return downward::resolve_field(pod, facts, path),
    };
    let lines: Vec<String> = list
        .into_iter()
        .flatten()
        .map(|(key, value)| format!("{key}={}", go_quote(value)))
        .collect();
    Ok(lines.join("\n"))
}

/// Quotes a string like Go, whose rules applications use to parse the file. Rust's `Debug` would
/// escape combining characters.
fn go_quote(text: &str) -> String {
    let mut quoted = String::from('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => quoted.extend(['\\', character]),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            _ if character.is_ascii_control() => {
                quoted.push_str(&format!("\\x{:02x}", u32::from(character)))
            }
            _ => quoted.push(character),
        }
    }
    quoted.push('"');
    quoted
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    fn run(volume: Value) -> Result<String, ConfigError> {
        let pod: Pod = piecework_codec::from_value(json!({
            "metadata": {"name": "p", "namespace": "n", "labels": {"b": "2", "a": "say \"1\""},
                         "annotations": {"note": "it's\tnai\u{308}f\\\u{1b}\n"}},
            "spec": {"containers": [{"name": "c", "resources": {"limits": {"cpu": "1500m"}}}]},
        }))
        .unwrap();
        let data: std::collections::BTreeMap<String, Vec<u8>> =
            [("a".to_owned(), b"1".to_vec()), ("b".to_owned(), b"2".to_vec())].into();
        let sources = Sources {
            config_maps: [("cm".to_owned(), data.clone())].into(),
            secrets: [("s".to_owned(), data)].into(),
            tokens: [(("v".to_owned(), "token".to_owned()), b"jwt".to_vec())].into(),
            ..Sources::default()
        };
        let facts = NodeFacts::default();
        let inputs = VolumeInputs {
            pod: &pod,
            facts: &facts,
            sources: &sources,
            budget: SizeBudget::default(),
        };
        let files = match (volume.get("projected"), volume.get("downwardAPI")) {
            (Some(source), _) => build_projected_files(
                "v",
                &serde_json::from_value(source.clone()).unwrap(),
                &inputs,
            )?,
            (_, Some(source)) => {
                build_downward_api_files(&serde_json::from_value(source.clone()).unwrap(), &inputs)?
            }
            _ => Vec::new(),
        };
        let texts = files.iter().map(|file| {
            format!(
                "{}={}:{:o}",
                file.path.display(),
                String::from_utf8_lossy(&file.content),
                file.mode
            )
        });
        Ok(texts.collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn restricts_token_mode_and_owner() {
        // Pod context, contexts of two containers, mode and owner
        let cases = [
            (json!({}), [json!({}), json!({})], 0o644, None),
            (json!({"runAsUser": 5}), [json!({}), json!({"runAsUser": 5})], 0o600, Some(5)),
            (json!({"runAsUser": 5}), [json!({}), json!({"runAsUser": 6})], 0o644, None),
            (json!({}), [json!({"runAsUser": 5}), json!({})], 0o644, None),
            (json!({"fsGroup": 7}), [json!({}), json!({})], 0o600, None),
        ];
        for (context, container_context, mode, owner) in cases {
            let containers = container_context.map(
                |container_context| json!({"name": "c", "securityContext": container_context}),
            );
            let pod: Pod = piecework_codec::from_value(
                json!({"spec": {"securityContext": context, "containers": containers}}),
            )
            .unwrap();
            let sources = Sources {
                tokens: [(("v".to_owned(), "t".to_owned()), b"jwt".to_vec())].into(),
                ..Sources::default()
            };
            let inputs = VolumeInputs {
                pod: &pod,
                facts: &NodeFacts::default(),
                sources: &sources,
                budget: SizeBudget::default(),
            };
            let source = serde_json::from_value(
                json!({"sources": [{"serviceAccountToken": {"path": "t"}}]}),
            )
            .unwrap();
            let files = build_projected_files("v", &source, &inputs).unwrap();
            assert_eq!((files[0].mode, files[0].owner), (mode, owner), "{pod:?}");
        }
    }

    #[test]
    fn builds_volume_files() {
        let namespace = || {
            json!({
                "downwardAPI": {
                    "items": [{
                        "path": "namespace",
                        "fieldRef": {"fieldPath": "metadata.namespace"},
                    }],
                },
            })
        };
        let cases = [
            (
                json!({
                    "projected": {
                        "defaultMode": 0o440,
                        "sources": [
                            {"serviceAccountToken": {"path": "token"}},
                            {
                                "configMap": {
                                    "name": "cm",
                                    "items": [{"key": "a", "path": "ca.crt", "mode": 0o400}],
                                },
                            },
                            namespace()
                        ],
                    },
                }),
                "ca.crt=1:400 namespace=n:440 token=jwt:440",
            ),
            (
                json!({
                    "projected": {
                        "sources": [
                            {"secret": {"name": "s"}},
                            {"configMap": {"name": "none", "optional": true}}
                        ],
                    },
                }),
                "a=1:644 b=2:644",
            ),
            (
                json!({
                    "projected": {
                        "sources": [
                            {"secret": {"name": "s"}},
                            {
                                "downwardAPI": {
                                    "items": [{
                                        "path": "a",
                                        "fieldRef": {"fieldPath": "metadata.name"},
                                    }],
                                },
                            }
                        ],
                    },
                }),
                "a=p:644 b=2:644",
            ),
            (
                json!({
                    "downwardAPI": {
                        "items": [{"path": "l", "fieldRef": {"fieldPath": "metadata.labels"}}],
                    },
                }),
                "l=a=\"say \\\"1\\\"\"\nb=\"2\":644",
            ),
            (
                json!({
                    "downwardAPI": {
                        "items": [{"path": "a", "fieldRef": {"fieldPath": "metadata.annotations"}}],
                    },
                }),
                "a=note=\"it's\\tnai\u{308}f\\\\\\x1b\\n\":644",
            ),
            (
                json!({
                    "downwardAPI": {
                        "items": [{
                            "path": "d/cpu",
                            "mode": 0o600,
                            "resourceFieldRef": {"containerName": "c", "resource": "limits.cpu"},
                        }],
                    },
                }),
                "d/cpu=2:600",
            ),
            (
                json!({
                    "downwardAPI": {
                        "items": [
                            {"path": "x", "fieldRef": {"fieldPath": "metadata.labels"}},
                            {"path": "./x", "fieldRef": {"fieldPath": "metadata.name"}}
                        ],
                    },
                }),
                "x=p:644",
            ),
            (json!({"downwardAPI": {}}), ""),
        ];
        for (volume, expected) in cases {
            assert_eq!(run(volume.clone()).unwrap(), expected, "{volume}");
        }
        let invalid = [
            (json!({"projected": {"sources": [{"configMap": {"name": "none"}}]}}), "not found"),
            (
                json!({"projected": {"sources": [{"serviceAccountToken": {"path": "other"}}]}}),
                "no token",
            ),
            (
                json!({"projected": {"sources": [{"clusterTrustBundle": {"path": "x"}}]}}),
                "unsupported source",
            ),
            (
                json!({
                    "downwardAPI": {
                        "items": [{"path": "../x", "fieldRef": {"fieldPath": "metadata.name"}}],
                    },
                }),
                "outside",
            ),
        ];
        for (volume, part) in invalid {
            assert!(run(volume).unwrap_err().0.contains(part), "{part}");
        }
    }
}

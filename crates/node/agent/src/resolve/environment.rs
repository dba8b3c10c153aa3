//! Builds a container's environment from its image, `envFrom`, `env` and service links (API
//! reference, Container).

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Container, EnvVarSource, FileKeySelector, Pod};
use piecework_api::messages::{
    MissingKey, MissingObject,
    ReferenceKind::{self, ConfigMap, Secret},
};

use super::{
    ConfigError,
    downward::{self, NodeFacts},
    expand::expand,
    sources::{FileKey, Sources},
};
use crate::{
    limits::MAX_ARGUMENTS_BYTES,
    network::service_links::{self, ServiceLink},
};

type DataByObject = BTreeMap<String, BTreeMap<String, Vec<u8>>>;

/// The variables of a container.
#[derive(Debug, PartialEq, Eq)]
pub struct Environment {
    pub variables: Vec<(String, String)>,
    /// Variables available to `$(NAME)`: the Pod's own and service links, but not the image's.
    pub expandable: BTreeMap<String, String>,
}

/// Builds the environment. Image variables come first, and later definitions replace earlier ones
/// in place. Service links do not override the Pod's variables.
///
/// # Errors
///
/// Fails if a required reference is missing, unsupported or not text, or if the total size exceeds
/// `MAX_ARGUMENTS_BYTES`.
pub fn build_environment(
    pod: &Pod,
    container: &Container,
    image: &[String],
    sources: &Sources,
    facts: &NodeFacts,
    links: &[ServiceLink],
) -> Result<Environment, ConfigError> {
    let mut list = OrderedEnv::default();
    for entry in image {
        let (name, value) = entry.split_once('=').unwrap_or((entry, ""));
        list.set(name, value.to_owned())?;
    }
    let links = service_links::build_variables(links);
    let mut expandable: BTreeMap<String, String> = links.iter().cloned().collect();
    let mut defined = BTreeSet::new();
    for source in container.env_from.iter().flatten() {
        let prefix = source.prefix.as_deref().unwrap_or_default();
        let (objects, kind, object, optional) = match (&source.config_map_ref, &source.secret_ref) {
            (Some(map), _) => (&sources.config_maps, ConfigMap, &map.name, map.optional),
            (_, Some(secret)) => (&sources.secrets, Secret, &secret.name, secret.optional),
            _ => continue,
        };
        let data = get_object(objects, kind, object, optional)?;
        for (key, value) in data.into_iter().flatten() {
            let name = format!("{prefix}{key}");
            if is_binary_data(sources, kind, object, key) || !is_environment_name(&name) {
                continue;
            }
            let value = decode_value(kind, object, key, value)?;
            expandable.insert(name.clone(), value.clone());
            defined.insert(name.clone());
            list.set(&name, value)?;
        }
    }
    for variable in container.env.iter().flatten() {
        let value = match (&variable.value, &variable.value_from) {
            (Some(value), _) if !value.is_empty() => Some(expand(value, &expandable)),
            (_, Some(from)) => resolve_value_from(pod, container, from, sources, facts)?,
            _ => Some(String::new()),
        };
        if let Some(value) = value {
            expandable.insert(variable.name.clone(), value.clone());
            defined.insert(variable.name.clone());
            list.set(&variable.name, value)?;
        }
    }
    for (name, value) in links {
        if !defined.contains(&name) {
            list.set(&name, value)?;
        }
    }
    Ok(Environment { variables: list.entries, expandable })
}

fn resolve_value_from(
    pod: &Pod,
    container: &Container,
    from: &EnvVarSource,
    sources: &Sources,
    facts: &NodeFacts,
) -> Result<Option<String>, ConfigError> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let read_key = |objects: &DataByObject, kind, name: &str, key: &str, optional: Option<bool>| {
        let value = get_object(objects, kind, name, optional)?.and_then(|data| data.get(key));
        match value.filter(|_| !is_binary_data(sources, kind, name, key)) {
            Some(value) => decode_value(kind, name, key, value).map(Some),
            None if optional == Some(true) => Ok(None),
            None => {
                let missing = MissingKey { kind, key, object: Some((namespace, name)) };
                Err(ConfigError(missing.to_string()))
            }
        }
    };
    if let Some(selector) = &from.field_ref {
        return downward::resolve_field(pod, facts, &selector.field_path).map(Some);
    }
    if let Some(selector) = &from.resource_field_ref {
        return downward::resolve_resource(pod, container, facts, selector).map(Some);
    }
    if let Some(map) = &from.config_map_key_ref {
        return read_key(&sources.config_maps, ConfigMap, &map.name, &map.key, map.optional);
    }
    if let Some(secret) = &from.secret_key_ref {
        return read_key(&sources.secrets, Secret, &secret.name, &secret.key, secret.optional);
    }
    if let Some(selector) = &from.file_key_ref {
        let found = sources.file_values.get(&FileKey::from(selector));
        if found.is_none() && selector.optional != Some(true) {
            let FileKeySelector { key, path, volume_name, .. } = selector;
            return Err(ConfigError(format!(
                "couldn't find key {key} in env file {path:?} of volume {volume_name:?}"
            )));
        }
        return Ok(found.cloned());
    }
    Err(ConfigError("env[].valueFrom has no supported source".into()))
}

/// Returns whether the key is in a ConfigMap's `binaryData`, which is only for files.
fn is_binary_data(sources: &Sources, kind: ReferenceKind, name: &str, key: &str) -> bool {
    kind == ConfigMap && sources.binary.contains(&(name.to_owned(), key.to_owned()))
}

fn get_object<'a>(
    data: &'a DataByObject,
    kind: ReferenceKind,
    name: &str,
    optional: Option<bool>,
) -> Result<Option<&'a BTreeMap<String, Vec<u8>>>, ConfigError> {
    match data.get(name) {
        Some(found) => Ok(Some(found)),
        None if optional == Some(true) => Ok(None),
        None => Err(ConfigError(MissingObject(kind, name).to_string())),
    }
}

/// Converts the value of `key` in the object `name`. CRI and the OCI runtime spec carry variables
/// as UTF-8, and the kernel ends them at a NUL. The error does not quote the value.
fn decode_value(
    kind: ReferenceKind,
    name: &str,
    key: &str,
    value: &[u8],
) -> Result<String, ConfigError> {
    let problem = match str::from_utf8(value) {
        Ok(text) if !text.contains('\0') => return Ok(text.to_owned()),
        Ok(_) => "contains a NUL byte",
        Err(_) => "is not valid UTF-8",
    };
    Err(ConfigError(format!(
        "key {key} of {} {name} {problem}, so it cannot be a variable; mount it as a file",
        kind.as_str()
    )))
}

/// Returns `true` for a valid variable name. The API specifies that other keys are skipped.
fn is_environment_name(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| (c.is_ascii_graphic() || c == ' ') && c != '=')
}

#[derive(Default)]
struct OrderedEnv {
    entries: Vec<(String, String)>,
    indices: BTreeMap<String, usize>,
    /// Total size, including replaced values, since those were computed too.
    bytes: usize,
}

impl OrderedEnv {
    fn set(&mut self, name: &str, value: String) -> Result<(), ConfigError> {
        self.bytes = self.bytes.saturating_add(name.len()).saturating_add(value.len());
        if self.bytes > MAX_ARGUMENTS_BYTES {
            return Err(ConfigError(format!(
                "environment variables total more than {MAX_ARGUMENTS_BYTES} bytes"
            )));
        }
        match self.indices.get(name) {
            Some(index) => self.entries[*index].1 = value,
            None => {
                self.indices.insert(name.to_owned(), self.entries.len());
                self.entries.push((name.to_owned(), value));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    fn run(container: Value, image: &[&str]) -> Result<Vec<(String, String)>, ConfigError> {
        run_with(container, image, &[])
    }

    fn run_with(
        container: Value,
        image: &[&str],
        links: &[ServiceLink],
    ) -> Result<Vec<(String, String)>, ConfigError> {
        let mut container = container;
        container["name"] = json!("main");
        let pod: Pod = piecework_codec::from_value(json!({
            "metadata": {
                "name": "p",
                "namespace": "n",
                "uid": "u",
                "labels": {"app": "x"},
                "annotations": {"a/b": "note"},
            },
            "spec": {
                "nodeName": "node-1",
                "serviceAccountName": "default",
                "containers": [container],
            },
        }))
        .unwrap();
        let data = |value: &str| {
            [("k".to_owned(), value.as_bytes().to_vec()), ("1bad".to_owned(), b"x".to_vec())].into()
        };
        let sources = Sources {
            config_maps: [("cm".to_owned(), data("from-map"))].into(),
            secrets: [
                ("sec".to_owned(), data("from-secret")),
                ("nul".to_owned(), data("a\0b")),
                ("latin".to_owned(), [("k".to_owned(), b"p\xe4".to_vec())].into()),
            ]
            .into(),
            ..Sources::default()
        };
        let facts = NodeFacts {
            node_name: "node-1".into(),
            pod_ip: Some("10.0.0.9".into()),
            host_ip: Some([127, 0, 0, 1].into()),
            cpu_millis: 2000,
            memory_bytes: 1 << 30,
            ephemeral_storage_bytes: 1 << 40,
            ..NodeFacts::default()
        };
        let image: Vec<String> = image.iter().map(|entry| (*entry).to_owned()).collect();
        let spec = pod.spec.clone().unwrap();
        build_environment(&pod, &spec.containers[0], &image, &sources, &facts, links)
            .map(|environment| environment.variables)
    }

    #[test]
    fn resolves_values() {
        let field = |path: &str| {
            json!({
                "env": [{"name": "V", "valueFrom": {"fieldRef": {"fieldPath": path}}}],
            })
        };
        let resource = |resource: &str, divisor: &str| {
            json!({
                "env": [{
                    "name": "V",
                    "valueFrom": {"resourceFieldRef": {"resource": resource, "divisor": divisor}},
                }],
                "resources": {"limits": {"cpu": "500m"}, "requests": {"memory": "10Mi"}},
            })
        };
        let cases: Vec<(Value, &str)> = vec![
            (json!({"env": [{"name": "V", "value": "x"}]}), "V=x"),
            (json!({"env": [{"name": "V"}]}), "V="),
            (
                json!({
                    "env": [
                        {"name": "A", "value": "1"},
                        {"name": "V", "value": "$(A)$(B)"},
                        {"name": "B", "value": "2"}
                    ],
                }),
                "A=1 V=1$(B) B=2",
            ),
            (
                json!({"env": [{"name": "V", "value": "1"}, {"name": "V", "value": "$(V)2"}]}),
                "V=12",
            ),
            (field("metadata.name"), "V=p"),
            (field("metadata.namespace"), "V=n"),
            (field("metadata.uid"), "V=u"),
            (field("metadata.labels['app']"), "V=x"),
            (field("metadata.annotations['a/b']"), "V=note"),
            (field("metadata.labels['none']"), "V="),
            (field("spec.nodeName"), "V=node-1"),
            (field("spec.serviceAccountName"), "V=default"),
            (field("status.podIP"), "V=10.0.0.9"),
            (field("status.hostIP"), "V=127.0.0.1"),
            (resource("limits.cpu", "1"), "V=1"),
            (resource("limits.cpu", "1m"), "V=500"),
            (resource("limits.memory", "1Mi"), "V=1024"),
            (resource("requests.memory", "0"), "V=10485760"),
            (resource("requests.cpu", "1m"), "V=500"),
            (
                json!({
                    "env": [{
                        "name": "V",
                        "valueFrom": {"configMapKeyRef": {"name": "cm", "key": "k"}},
                    }],
                }),
                "V=from-map",
            ),
            (
                json!({
                    "env": [{
                        "name": "V",
                        "valueFrom": {"secretKeyRef": {"name": "sec", "key": "k"}},
                    }],
                }),
                "V=from-secret",
            ),
            (
                json!({
                    "env": [{
                        "name": "V",
                        "valueFrom": {"secretKeyRef": {"name": "no", "key": "k", "optional": true}},
                    }],
                }),
                "",
            ),
            (
                json!({
                    "env": [{
                        "name": "V",
                        "valueFrom": {
                            "configMapKeyRef": {"name": "cm", "key": "no", "optional": true},
                        },
                    }],
                }),
                "",
            ),
            (
                json!({
                    "envFrom": [
                        {"configMapRef": {"name": "cm"}},
                        {"prefix": "S_", "secretRef": {"name": "sec"}}
                    ],
                }),
                "1bad=x k=from-map S_1bad=x S_k=from-secret",
            ),
            (
                json!({
                    "envFrom": [{"configMapRef": {"name": "cm"}}],
                    "env": [{"name": "k", "value": "own"}],
                }),
                "1bad=x k=own",
            ),
            (json!({"envFrom": [{"configMapRef": {"name": "no", "optional": true}}]}), ""),
        ];
        for (container, expected) in cases {
            let actual = run(container.clone(), &[]).unwrap();
            let actual: Vec<String> =
                actual.into_iter().map(|(name, value)| format!("{name}={value}")).collect();
            assert_eq!(actual.join(" "), expected, "{container}");
        }
    }

    #[test]
    fn rejects_bytes_that_a_variable_cannot_hold() {
        for (name, problem) in [("latin", "is not valid UTF-8"), ("nul", "contains a NUL byte")] {
            let from = json!({"secretKeyRef": {"name": name, "key": "k", "optional": true}});
            for container in [
                json!({"envFrom": [{"secretRef": {"name": name}}]}),
                json!({"env": [{"name": "V", "valueFrom": from}]}),
            ] {
                let error = run(container, &[]).unwrap_err().0;
                assert!(error.starts_with(&format!("key k of Secret {name} {problem}")), "{error}");
            }
        }
    }

    #[test]
    fn rejects_exponential_expansion() {
        let times = |name: &str, source: &str, times: usize| {
            json!({
                "name": name,
                "value": format!("$({source})").repeat(times),
            })
        };
        let first = json!({"name": "A", "value": "x".repeat(1000)});
        let variables =
            run(json!({"env": [first, times("B", "A", 100), times("C", "B", 10)]}), &[]).unwrap();
        assert_eq!(variables[2].1.len(), 1_000_000);
        let env: Vec<Value> = [first, times("B", "A", 100)]
            .into_iter()
            .chain((0..10).map(|name| times(&format!("C{name}"), "B", 20)))
            .collect();
        assert!(run(json!({"env": env}), &[]).unwrap_err().0.contains("more than 8388608 bytes"));
    }

    #[test]
    fn image_variables_come_first_and_are_not_referenced() {
        let actual = run(
            json!({"env": [{"name": "PATH", "value": "/x"}, {"name": "V", "value": "$(HOME)"}]}),
            &["PATH=/bin", "HOME=/root"],
        )
        .unwrap();
        assert_eq!(
            actual,
            [("PATH", "/x"), ("HOME", "/root"), ("V", "$(HOME)")]
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
        );
    }

    #[test]
    fn service_links_can_be_overridden_and_referenced() {
        let link = ServiceLink {
            name: "q".into(),
            address: "10.96.0.9".into(),
            ports: vec![(String::new(), 80, "TCP".into())],
        };
        let container = json!({
            "env": [
                {"name": "Q_SERVICE_PORT", "value": "81"},
                {"name": "URL", "value": "http://$(Q_SERVICE_HOST):$(Q_SERVICE_PORT)"}
            ],
        });
        let actual = run_with(container, &["Q_PORT=image"], &[link]).unwrap();
        let actual: Vec<String> =
            actual.into_iter().map(|(name, value)| format!("{name}={value}")).collect();
        let expected = "Q_PORT=tcp://10.96.0.9:80 Q_SERVICE_PORT=81 URL=http://10.96.0.9:81 \
             Q_SERVICE_HOST=10.96.0.9 Q_PORT_80_TCP=tcp://10.96.0.9:80 Q_PORT_80_TCP_PROTO=tcp \
             Q_PORT_80_TCP_PORT=80 Q_PORT_80_TCP_ADDR=10.96.0.9";
        assert_eq!(actual.join(" "), expected);
    }

    #[test]
    fn missing_references_are_named() {
        let cases = [
            (
                json!({
                    "env": [{
                        "name": "V",
                        "valueFrom": {"configMapKeyRef": {"name": "no", "key": "k"}},
                    }],
                }),
                "configmap \"no\" not found",
            ),
            (
                json!({
                    "env": [{
                        "name": "V",
                        "valueFrom": {"secretKeyRef": {"name": "sec", "key": "no"}},
                    }],
                }),
                "couldn't find key no in Secret n/sec",
            ),
            (json!({"envFrom": [{"secretRef": {"name": "no"}}]}), "secret \"no\" not found"),
            (
                json!({
                    "env": [{
                        "name": "V",
                        "valueFrom": {"fileKeyRef": {"volumeName": "v", "path": "p", "key": "k"}},
                    }],
                }),
                "couldn't find key k in env file \"p\" of volume \"v\"",
            ),
            (
                json!({"env": [{"name": "V", "valueFrom": {"fieldRef": {"fieldPath": "spec.x"}}}]}),
                "fieldRef.fieldPath \"spec.x\" is not supported",
            ),
        ];
        for (container, expected) in cases {
            assert_eq!(run(container, &[]).unwrap_err().0, expected);
        }
    }
}

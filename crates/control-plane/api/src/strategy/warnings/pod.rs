//! Warnings for Pods and Pod templates, in upstream's order and wording (spec/jobs.md 2.3). Fields
//! that `supported` rejects are not covered.

use std::{collections::BTreeSet, net::IpAddr};

use piecework_json::Value;

use super::{collect_containers, path_overlaps, ports, security};
use crate::{
    meta, names,
    quantity::Quantity,
    validation::meta::fields::{list, text},
};

/// Deprecated node labels.
const DEPRECATED_NODE_LABELS: &[(&str, &str)] = &[
    ("beta.kubernetes.io/arch", "deprecated since v1.14; use \"kubernetes.io/arch\" instead"),
    ("beta.kubernetes.io/os", "deprecated since v1.14; use \"kubernetes.io/os\" instead"),
    (
        "failure-domain.beta.kubernetes.io/region",
        "deprecated since v1.17; use \"topology.kubernetes.io/region\" instead",
    ),
    (
        "failure-domain.beta.kubernetes.io/zone",
        "deprecated since v1.17; use \"topology.kubernetes.io/zone\" instead",
    ),
    (
        "beta.kubernetes.io/instance-type",
        "deprecated since v1.17; use \"node.kubernetes.io/instance-type\" instead",
    ),
    ("app.kubernetes.io/created-by", "deprecated since v1.19"),
    (
        "scheduler.alpha.kubernetes.io/preferAvoidPods",
        "deprecated since v1.22; use Taints and Tolerations instead",
    ),
    ("node-role.kubernetes.io/master", "use \"node-role.kubernetes.io/control-plane\" instead"),
];
/// Annotations that have been replaced by fields.
const DEPRECATED_ANNOTATIONS: &[(&str, &str)] = &[
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        "non-functional in v1.16+; use the \"priorityClassName\" field instead",
    ),
    (
        "security.alpha.kubernetes.io/sysctls",
        "non-functional in v1.11+; use the \"sysctls\" field instead",
    ),
    (
        "security.alpha.kubernetes.io/unsafe-sysctls",
        "non-functional in v1.11+; use the \"sysctls\" field instead",
    ),
];
const SECCOMP_DEPRECATION: &str =
    "non-functional in v1.27+; use the \"seccompProfile\" field instead";
const NO_SELECTOR: &str = "a null labelSelector results in matching no pod";

/// Returns the warnings for a new Pod.
pub fn check_pod(pod: &Value) -> Vec<String> {
    let errors = names::validate_dns_label(meta::name(pod));
    let mut warnings = vec![];
    if !errors.is_empty() {
        let message = errors.join(" ");
        warnings.push(format!(
            "metadata.name: this is used in the Pod's hostname, which can result in surprising \
             behavior; a DNS label is recommended: [{message}]"
        ));
    }
    warnings.extend(check_template(pod, ""));
    warnings
}

/// Returns the warnings for a template. `prefix` is its path with a trailing dot.
pub fn check_template(template: &Value, prefix: &str) -> Vec<String> {
    let annotations = &template["metadata"]["annotations"];
    let spec = &template["spec"];
    let annotations_path = format!("{prefix}metadata.annotations");
    let path = format!("{prefix}spec");
    let mut warnings = vec![];
    check_node_selection(spec, &path, &mut warnings);
    if spec["resourceClaims"].as_array().is_some_and(|claims| !claims.is_empty()) {
        warnings.push(format!(
            "{path}.resourceClaims: piecework does not allocate devices by claims, so the Pod will \
             not start; request a resource such as nvidia.com/gpu instead"
        ));
    }
    warnings.extend(security::collect(template, prefix));
    for (key, message) in
        DEPRECATED_ANNOTATIONS.iter().filter(|(key, _)| !annotations[*key].is_null())
    {
        warnings.push(format!("{annotations_path}[{key}]: {message}"));
    }
    warnings.extend(path_overlaps::check_volumes(spec));
    check_duplicates(spec, &path, &mut warnings);
    let check_seccomp = |context: &Value, key: &str, warnings: &mut Vec<String>| {
        if context["seccompProfile"].is_null() && !annotations[key].is_null() {
            warnings.push(format!("{annotations_path}[{key}]: {SECCOMP_DEPRECATION}"));
        }
    };
    check_seccomp(
        &spec["securityContext"],
        "seccomp.security.alpha.kubernetes.io/pod",
        &mut warnings,
    );
    let all_containers = collect_containers(spec, &path);
    for (container, path) in &all_containers {
        let key =
            format!("container.seccomp.security.alpha.kubernetes.io/{}", text(container, "name"));
        check_seccomp(&container["securityContext"], &key, &mut warnings);
        check_fractional_bytes(container, path, &mut warnings);
        check_env(container, path, &mut warnings);
    }
    ports::check_ports(&all_containers, &mut warnings);
    if spec["terminationGracePeriodSeconds"].as_i64().is_some_and(|seconds| seconds < 0) {
        warnings.push(format!(
            "{path}.terminationGracePeriodSeconds: must be >= 0; \
             negative values are invalid and will be treated as 1"
        ));
    }
    check_pod_affinity(&spec["affinity"], &format!("{path}.affinity"), &mut warnings);
    check_addresses(spec, &path, &mut warnings);
    warnings
}

fn find_label_deprecation(key: &str) -> Option<&'static str> {
    DEPRECATED_NODE_LABELS.iter().find(|(old, _)| *old == key).map(|(_, message)| *message)
}

fn check_node_selection(spec: &Value, path: &str, warnings: &mut Vec<String>) {
    for key in spec["nodeSelector"].as_object().into_iter().flat_map(|map| map.keys()) {
        warnings.extend(
            find_label_deprecation(key)
                .map(|message| format!("{path}.nodeSelector[{key}]: {message}")),
        );
    }
    // In required terms, validation already rejects invalid label values.
    let mut term = |term: &Value, is_required: bool, path: &str| {
        for (index, expression) in list(term, "matchExpressions").iter().enumerate() {
            let key = text(expression, "key");
            let path = format!("{path}.matchExpressions[{index}]");
            warnings.extend(
                find_label_deprecation(key)
                    .map(|message| format!("{path}.key: {key} is {message}")),
            );
            let values = list(expression, "values").iter().filter_map(Value::as_str).enumerate();
            for (value_index, value) in values.filter(|_| !is_required) {
                warnings.extend(names::validate_label_value(value).into_iter().map(|message| {
                    format!("{path}.values[{value_index}]: {value} is invalid, {message}")
                }));
            }
        }
    };
    let (affinity, affinity_path) =
        (&spec["affinity"]["nodeAffinity"], format!("{path}.affinity.nodeAffinity"));
    for (index, required) in
        list(&affinity["requiredDuringSchedulingIgnoredDuringExecution"], "nodeSelectorTerms")
            .iter()
            .enumerate()
    {
        term(
            required,
            true,
            &format!(
                "{affinity_path}.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms[{index}]"
            ),
        );
    }
    for (index, preferred) in
        list(affinity, "preferredDuringSchedulingIgnoredDuringExecution").iter().enumerate()
    {
        term(
            &preferred["preference"],
            false,
            &format!(
                "{affinity_path}.preferredDuringSchedulingIgnoredDuringExecution[{index}].preference"
            ),
        );
    }
    for (index, constraint) in list(spec, "topologySpreadConstraints").iter().enumerate() {
        let key = text(constraint, "topologyKey");
        let path = format!("{path}.topologySpreadConstraints[{index}]");
        warnings.extend(
            find_label_deprecation(key)
                .map(|message| format!("{path}.topologyKey: {key} is {message}")),
        );
        if constraint["labelSelector"].is_null() {
            warnings.push(format!("{path}.labelSelector: {NO_SELECTOR}"));
        }
    }
}

/// Warns about duplicate host aliases and duplicate or empty pull secret names.
fn check_duplicates(spec: &Value, path: &str, warnings: &mut Vec<String>) {
    for (field, key) in [("hostAliases", "ip"), ("imagePullSecrets", "name")] {
        let mut seen = BTreeSet::new();
        for (index, item) in list(spec, field).iter().enumerate() {
            if !seen.insert(text(item, key)) {
                warnings.push(format!(
                    "{path}.{field}[{index}].{key}: duplicate {key} {:?}",
                    text(item, key)
                ));
            }
        }
    }
    for (index, _) in list(spec, "imagePullSecrets")
        .iter()
        .enumerate()
        .filter(|(_, item)| text(item, "name").is_empty())
    {
        warnings.push(format!("{path}.imagePullSecrets[{index}].name: invalid empty name \"\""));
    }
}

/// Warns about fractional byte amounts.
fn check_fractional_bytes(container: &Value, path: &str, warnings: &mut Vec<String>) {
    for resource in ["memory", "ephemeral-storage"] {
        for field in ["limits", "requests"] {
            let amount = text(&container["resources"][field], resource);
            if Quantity::parse(amount).is_ok_and(|quantity| !quantity.is_integer()) {
                warnings.push(format!(
                    "{path}.resources.{field}[{resource}]: fractional byte value \
                         {amount:?} is invalid, must be an integer"
                ));
            }
        }
    }
}

/// Warns about a redefined variable, unless it extends the earlier value.
fn check_env(container: &Value, path: &str, warnings: &mut Vec<String>) {
    let mut seen = BTreeSet::new();
    for (index, variable) in list(container, "env").iter().enumerate() {
        let name = text(variable, "name");
        let value = text(variable, "value");
        let reference = format!("$({name})");
        let extends_previous =
            variable["valueFrom"].is_null() && value != reference && value.contains(&reference);
        if !seen.insert(name) && !extends_previous {
            warnings.push(format!(
                "{path}.env[{index}]: hides previous definition of {name:?}, \
                 which may be dropped when using apply"
            ));
        }
    }
}

fn check_pod_affinity(affinity: &Value, path: &str, warnings: &mut Vec<String>) {
    for kind in ["podAffinity", "podAntiAffinity"] {
        for (field, inner) in [
            ("requiredDuringSchedulingIgnoredDuringExecution", ""),
            ("preferredDuringSchedulingIgnoredDuringExecution", ".podAffinityTerm"),
        ] {
            for (index, term) in list(&affinity[kind], field).iter().enumerate() {
                let term = if inner.is_empty() { term } else { &term["podAffinityTerm"] };
                if term["labelSelector"].is_null() {
                    warnings.push(format!(
                        "{path}.{kind}.{field}[{index}]{inner}.labelSelector: {NO_SELECTOR}"
                    ));
                }
            }
        }
    }
}

/// Warns about non-canonical IP addresses.
fn check_addresses(spec: &Value, path: &str, warnings: &mut Vec<String>) {
    let servers = list(&spec["dnsConfig"], "nameservers").iter().enumerate();
    let servers = servers.map(|(index, server)| {
        (format!("{path}.dnsConfig.nameservers[{index}]"), server.as_str().unwrap_or(""))
    });
    let aliases = list(spec, "hostAliases").iter().enumerate();
    let aliases = aliases
        .map(|(index, alias)| (format!("{path}.hostAliases[{index}].ip"), text(alias, "ip")));
    for (path, input) in servers.chain(aliases) {
        let Ok(IpAddr::V6(address)) = input.parse::<IpAddr>() else { continue };
        if let Some(mapped) = address.to_ipv4_mapped() {
            warnings.push(format!(
                "{path}: non-standard IP address {input:?} will be considered invalid in a future \
                 Kubernetes release: use \"{mapped}\""
            ));
        } else if address.to_string() != input {
            warnings.push(format!(
                "{path}: IPv6 address {input:?} should be in RFC 5952 canonical \
                 format (\"{address}\")"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    #[test]
    fn warns_about_pod_spec() {
        let container = |fields: Value| json!({"containers": [fields]});
        let rows = [
            (json!({}), vec![]),
            (
                json!({"nodeSelector": {"beta.kubernetes.io/os": "linux", "a": "b"}}),
                vec![
                    "t.spec.nodeSelector[beta.kubernetes.io/os]: deprecated since v1.14; \
                     use \"kubernetes.io/os\" instead",
                ],
            ),
            (
                json!({
                    "topologySpreadConstraints": [{
                        "topologyKey": "failure-domain.beta.kubernetes.io/zone",
                    }],
                }),
                vec![
                    "t.spec.topologySpreadConstraints[0].topologyKey: \
                     failure-domain.beta.kubernetes.io/zone is deprecated since v1.17; \
                     use \"topology.kubernetes.io/zone\" instead",
                    "t.spec.topologySpreadConstraints[0].labelSelector: a null labelSelector \
                     results in matching no pod",
                ],
            ),
            (
                json!({
                    "affinity": {
                        "podAntiAffinity": {
                            "preferredDuringSchedulingIgnoredDuringExecution": [{
                                "weight": 1,
                                "podAffinityTerm": {},
                            }],
                        },
                    },
                }),
                vec![
                    "t.spec.affinity.podAntiAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].podAffinityTerm.labelSelector: a null labelSelector results in matching no pod",
                ],
            ),
            (
                json!({
                    "affinity": {
                        "nodeAffinity": {
                            "preferredDuringSchedulingIgnoredDuringExecution": [{
                                "weight": 1,
                                "preference": {
                                    "matchExpressions": [{
                                        "key": "a",
                                        "operator": "In",
                                        "values": ["b", "."],
                                    }],
                                },
                            }],
                        },
                    },
                }),
                vec![
                    "t.spec.affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].preference.matchExpressions[0].values[1]: . is invalid, a valid label",
                ],
            ),
            (
                json!({
                    "hostAliases": [{"ip": "1.2.3.4"}, {"ip": "1.2.3.4"}],
                    "imagePullSecrets": [{"name": "a"}, {"name": "a"}, {}],
                }),
                vec![
                    "t.spec.hostAliases[1].ip: duplicate ip \"1.2.3.4\"",
                    "t.spec.imagePullSecrets[1].name: duplicate name \"a\"",
                    "t.spec.imagePullSecrets[2].name: invalid empty name \"\"",
                ],
            ),
            (
                json!({"terminationGracePeriodSeconds": -1}),
                vec![
                    "t.spec.terminationGracePeriodSeconds: must be >= 0; \
                     negative values are invalid and will be treated as 1",
                ],
            ),
            (
                json!({
                    "volumes": [{
                        "name": "v",
                        "configMap": {
                            "name": "c",
                            "items": [{"path": "a/"}, {"path": "ab"}, {"path": "a/b"}],
                        },
                    }],
                }),
                vec![r#"volume "v" (ConfigMap "c"): overlapping paths: "a/b" with "a""#],
            ),
            (
                json!({
                    "volumes": [{
                        "name": "v",
                        "projected": {
                            "sources": [
                                {"secret": {"name": "s", "items": [{"path": "token"}]}},
                                {"serviceAccountToken": {"path": "token"}}
                            ],
                        },
                    }],
                }),
                vec![
                    "volume \"v\" (Projected): overlapping paths: \"token\" (ServiceAccountToken) \
                     with \"token\" (Secret \"s\")",
                ],
            ),
            (
                container(json!({"resources": {"limits": {"memory": "100m", "cpu": "100m"}}})),
                vec![
                    "t.spec.containers[0].resources.limits[memory]: fractional byte value \
                     \"100m\" is invalid, must be an integer",
                ],
            ),
            (
                container(json!({
                    "env": [
                        {"name": "A", "value": "1"},
                        {"name": "A", "value": "$(A)2"},
                        {"name": "A", "value": "$(A)"}
                    ],
                })),
                vec![
                    "t.spec.containers[0].env[2]: hides previous definition of \"A\", which may \
                     be dropped when using apply",
                ],
            ),
            (
                json!({
                    "dnsConfig": {"nameservers": ["1.2.3.4", "2001:db8:0:0::2"]},
                    "hostAliases": [{"ip": "::ffff:1.2.3.4"}],
                }),
                vec![
                    "t.spec.dnsConfig.nameservers[1]: IPv6 address \"2001:db8:0:0::2\" should be \
                     in RFC 5952 canonical format (\"2001:db8::2\")",
                    "t.spec.hostAliases[0].ip: non-standard IP address \"::ffff:1.2.3.4\" will be \
                     considered invalid in a future Kubernetes release: use \"1.2.3.4\"",
                ],
            ),
        ];
        for (spec, expected) in rows {
            let actual = check_template(&json!({"spec": spec}), "t.");
            let matches = actual.len() == expected.len()
                && actual.iter().zip(&expected).all(|(actual, start)| actual.starts_with(start));
            assert!(matches, "{spec}\nfound {actual:#?}");
        }
    }

    #[test]
    fn names_and_annotations() {
        let metadata = json!({
            "name": "a.b",
            "annotations": {
                "security.alpha.kubernetes.io/sysctls": "x",
                "container.seccomp.security.alpha.kubernetes.io/c": "unconfined",
            },
        });
        assert_eq!(
            check_pod(&json!({"metadata": metadata, "spec": {"containers": [{"name": "c"}]}})),
            [
                "metadata.name: this is used in the Pod's hostname, which can result in \
                 surprising behavior; a DNS label is recommended: [must not contain dots]",
                "metadata.annotations[security.alpha.kubernetes.io/sysctls]: non-functional in \
                 v1.11+; use the \"sysctls\" field instead",
                "metadata.annotations[container.seccomp.security.alpha.kubernetes.io/c]: \
                 non-functional in v1.27+; use the \"seccompProfile\" field instead",
            ]
        );
    }
}

//! Evaluates Pods against the Pod Security Standards selected by namespace labels.
//!
//! Violations use upstream's wording. The API server rejects or warns depending on the mode. Only
//! the latest version of the standards is implemented, and it also applies to namespaces that pin
//! an older one.

mod baseline;
mod restricted;

use std::fmt;

use piecework_json::Value;

use crate::{meta, status::FieldError};

/// A Pod Security Standards level, ordered from least to most strict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Allows everything.
    Privileged,
    /// Forbids known container escapes.
    Baseline,
    /// Allows only hardened Pods.
    Restricted,
}

/// A failed Pod security check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// Short reason, such as `host namespaces`.
    pub reason: String,
    /// The offending settings, such as `hostNetwork=true`.
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.reason, self.detail)
    }
}

/// The action taken on a violation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Rejects the Pod.
    Enforce,
    /// Warns the client. Also applies to the Pod templates of Jobs and CronJobs.
    Warn,
}

impl Mode {
    fn label(self) -> &'static str {
        match self {
            Mode::Enforce => "pod-security.kubernetes.io/enforce",
            Mode::Warn => "pod-security.kubernetes.io/warn",
        }
    }
}

impl Level {
    /// Returns the level's label value.
    pub fn name(self) -> &'static str {
        match self {
            Level::Privileged => "privileged",
            Level::Baseline => "baseline",
            Level::Restricted => "restricted",
        }
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        [Level::Privileged, Level::Baseline, Level::Restricted]
            .into_iter()
            .find(|level| level.name() == text)
    }
}

/// The level and version that a namespace selects for one mode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    pub level: Level,
    /// `latest` or `v1.N`.
    pub version: String,
}

impl fmt::Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.level.name(), self.version)
    }
}

/// Returns the namespace's policy for `mode`.
///
/// An unknown level is treated as `restricted` for enforcement and as `privileged` for warnings.
/// The warn level defaults to the enforced level, so that authors of Pod templates also see
/// violations.
pub fn resolve_policy(namespace: &Value, mode: Mode) -> Policy {
    let label = |name: &str| namespace["metadata"]["labels"][name].as_str();
    let version = |mode: Mode| {
        label(&format!("{}-version", mode.label()))
            .map(|text| if is_version(text) { text } else { LATEST })
    };
    let enforced = label(Mode::Enforce.label());
    let (level, version) = match (mode, label(mode.label())) {
        (Mode::Enforce, text) => (
            text.map_or(Level::Privileged, |text| Level::parse(text).unwrap_or(Level::Restricted)),
            version(mode),
        ),
        (Mode::Warn, Some(text)) => {
            (Level::parse(text).unwrap_or(Level::Privileged), version(mode))
        }
        (Mode::Warn, None) => {
            let level = enforced.and_then(Level::parse).unwrap_or(Level::Privileged);
            (
                level,
                version(mode)
                    .or_else(|| version(Mode::Enforce).filter(|_| level > Level::Privileged)),
            )
        }
    };
    Policy { level, version: version.unwrap_or(LATEST).to_owned() }
}

const LATEST: &str = "latest";

fn is_version(text: &str) -> bool {
    let minor = text.strip_prefix("v1.").unwrap_or_default();
    let is_number = !minor.is_empty()
        && minor.bytes().all(|byte| byte.is_ascii_digit())
        && (minor == "0" || !minor.starts_with('0'));
    text == LATEST || is_number
}

/// Validates the levels and versions in a namespace's Pod security labels.
pub fn validate_labels(namespace: &Value) -> Vec<FieldError> {
    let labels = meta::labels(namespace);
    let mut errors = Vec::new();
    for mode in ["enforce", "audit", "warn"] {
        for (name, is_valid, message) in [
            (
                format!("pod-security.kubernetes.io/{mode}"),
                (|text| Level::parse(text).is_some()) as fn(&str) -> bool,
                "must be one of privileged, baseline, restricted",
            ),
            (
                format!("pod-security.kubernetes.io/{mode}-version"),
                is_version,
                "must be \"latest\" or \"v1.x\"",
            ),
        ] {
            let value = labels.and_then(|labels| labels.get(&name)).and_then(Value::as_str);
            if let Some(value) = value.filter(|value| !is_valid(value)) {
                errors.push(FieldError::invalid(
                    format!("metadata.labels[{name}]"),
                    value,
                    message,
                ));
            }
        }
    }
    errors
}

/// Returns the Pod's violations of `level`, or an empty list if it complies.
pub fn find_violations(level: Level, metadata: &Value, spec: &Value) -> Vec<Violation> {
    let mut violations = Vec::new();
    if level >= Level::Baseline {
        violations.extend(baseline::find_violations(metadata, spec, level));
    }
    if level == Level::Restricted {
        violations.extend(restricted::find_violations(spec));
    }
    violations
}

/// Formats violations as a comma-separated list of `reason (detail)`. Returns `None` if there are
/// none.
pub fn format_violations(violations: &[Violation]) -> Option<String> {
    (!violations.is_empty())
        .then(|| violations.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))
}

/// Builds the warnings returned when existing Pods violate a namespace's new enforce level. `pods`
/// holds each Pod's name and violations.
pub fn build_existing_pod_warnings(
    namespace: &str,
    policy: &Policy,
    pods: &[(&str, Vec<Violation>)],
) -> Vec<String> {
    let mut by_reasons: std::collections::BTreeMap<String, Vec<&str>> =
        std::collections::BTreeMap::new();
    for (name, violations) in pods.iter().filter(|(_, violations)| !violations.is_empty()) {
        let reasons: Vec<&str> =
            violations.iter().map(|violation| violation.reason.as_str()).collect();
        by_reasons.entry(reasons.join(", ")).or_default().push(name);
    }
    let mut warnings: Vec<String> = by_reasons
        .into_iter()
        .map(|(reasons, names)| {
            let first = names.iter().min().copied().unwrap_or_default();
            match names.len() {
                1 => format!("{first}: {reasons}"),
                2 => format!("{first} (and 1 other pod): {reasons}"),
                count => format!("{first} (and {} other pods): {reasons}", count - 1),
            }
        })
        .collect();
    warnings.sort();
    if !warnings.is_empty() {
        let text = policy.to_string();
        warnings.insert(
            0,
            format!(
                "existing pods in namespace {namespace:?} violate the new \
             PodSecurity enforce level {text:?}"
            ),
        );
    }
    warnings
}

/// Iterates over all containers and their names, in the order used in messages.
fn containers(spec: &Value) -> impl Iterator<Item = (&str, &Value)> {
    ["initContainers", "containers", "ephemeralContainers"]
        .into_iter()
        .flat_map(|field| spec[field].as_array().into_iter().flatten())
        .map(|container| (container["name"].as_str().unwrap_or_default(), container))
}

/// Formats a list such as `container "a"` or `containers "a", "b"`.
fn format_names(noun: &str, names: &[&str]) -> String {
    let quoted: Vec<String> = names.iter().map(|name| format!("{name:?}")).collect();
    let plural = if names.len() == 1 { "" } else { "s" };
    format!("{noun}{plural} {}", quoted.join(", "))
}

/// Lists where a forbidden value is set, such as `pod` and `container "a"`.
fn format_offenders(pod: bool, names: &[&str]) -> Vec<String> {
    let containers = (!names.is_empty()).then(|| format_names("container", names));
    pod.then(|| "pod".to_owned()).into_iter().chain(containers).collect()
}

fn violation(reason: &str, detail: impl fmt::Display) -> Violation {
    Violation { reason: reason.to_owned(), detail: detail.to_string() }
}

/// Returns the names of the containers that satisfy `predicate`.
fn find_containers(spec: &Value, predicate: impl Fn(&Value) -> bool) -> Vec<&str> {
    containers(spec).filter(|(_, container)| predicate(container)).map(|(name, _)| name).collect()
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    fn evaluate(level: Level, spec: Value) -> String {
        format_violations(&find_violations(level, &json!({}), &spec)).unwrap_or_default()
    }

    #[test]
    fn baseline() {
        let spec_with_context =
            |context: Value| json!({"containers": [{"name": "a", "securityContext": context}]});
        let rows = [
            (spec_with_context(json!({})), ""),
            (
                spec_with_context(json!({"privileged": true})),
                r#"privileged (container "a" must not set securityContext.privileged=true)"#,
            ),
            (
                json!({"hostNetwork": true, "hostPID": true, "containers": []}),
                "host namespaces (hostNetwork=true, hostPID=true)",
            ),
            (
                json!({
                    "containers": [],
                    "volumes": [
                        {"name": "v", "hostPath": {"path": "/"}},
                        {"name": "w", "hostPath": {"path": "/"}}
                    ],
                }),
                r#"hostPath volumes (volumes "v", "w")"#,
            ),
            (
                json!({
                    "containers": [
                        {"name": "a", "ports": [{"hostPort": 80}, {"hostPort": 0}]},
                        {"name": "b", "ports": [{"hostPort": 443}]}
                    ],
                }),
                r#"hostPort (containers "a", "b" use hostPorts 443, 80)"#,
            ),
            (
                json!({
                    "containers": [{
                        "name": "a",
                        "livenessProbe": {"httpGet": {"host": "db"}},
                        "readinessProbe": {"tcpSocket": {"host": "127.0.0.1"}},
                    }],
                }),
                r#"probe or lifecycle host (container "a" uses probe or lifecycle hosts "127.0.0.1", "db")"#,
            ),
            (
                spec_with_context(json!({"capabilities": {"add": ["NET_ADMIN", "CHOWN"]}})),
                r#"non-default capabilities (container "a" must not include "NET_ADMIN" in securityContext.capabilities.add)"#,
            ),
            (
                spec_with_context(json!({"procMount": "Unmasked"})),
                r#"procMount (container "a" must not set securityContext.procMount to "Unmasked")"#,
            ),
            (
                json!({
                    "securityContext": {"seccompProfile": {"type": "Unconfined"}},
                    "containers": [],
                }),
                r#"seccompProfile (pod must not set securityContext.seccompProfile.type to "Unconfined")"#,
            ),
            (
                json!({
                    "securityContext": {"sysctls": [{"name": "kernel.msgmax"}]},
                    "containers": [],
                }),
                "forbidden sysctls (kernel.msgmax)",
            ),
            (
                json!({
                    "securityContext": {"sysctls": [{"name": "net.ipv4.tcp_syncookies"}]},
                    "containers": [],
                }),
                "",
            ),
            (
                spec_with_context(json!({"seLinuxOptions": {"user": "u", "type": "spc_t"}})),
                r#"seLinuxOptions (container "a" set forbidden securityContext.seLinuxOptions: type "spc_t"; user may not be set)"#,
            ),
        ];
        for (spec, expected) in rows {
            assert_eq!(evaluate(Level::Baseline, spec.clone()), expected, "{spec}");
            assert_eq!(evaluate(Level::Privileged, spec), "");
        }
    }

    #[test]
    fn restricted() {
        let plain = json!({"containers": [{"name": "nginx"}]});
        assert_eq!(
            evaluate(Level::Restricted, plain),
            r#"allowPrivilegeEscalation != false (container "nginx" must set securityContext.allowPrivilegeEscalation=false), unrestricted capabilities (container "nginx" must set securityContext.capabilities.drop=["ALL"]), runAsNonRoot != true (pod or container "nginx" must set securityContext.runAsNonRoot=true), seccompProfile (pod or container "nginx" must set securityContext.seccompProfile.type to "RuntimeDefault" or "Localhost")"#
        );
        let hardened = json!({
            "securityContext": {
                "runAsNonRoot": true,
                "seccompProfile": {"type": "RuntimeDefault"},
            },
            "volumes": [{"name": "v", "emptyDir": {}}],
            "containers": [{
                "name": "a",
                "securityContext": {
                    "allowPrivilegeEscalation": false,
                    "capabilities": {"drop": ["ALL"], "add": ["NET_BIND_SERVICE"]},
                },
            }],
        });
        assert_eq!(evaluate(Level::Restricted, hardened.clone()), "");
        let mut root = hardened.clone();
        root["securityContext"]["runAsUser"] = json!(0);
        assert_eq!(evaluate(Level::Restricted, root), "runAsUser=0 (pod must not set runAsUser=0)");
        let mut host = hardened;
        host["volumes"][0] = json!({"name": "v", "hostPath": {"path": "/"}});
        assert_eq!(
            evaluate(Level::Restricted, host),
            r#"restricted volume types (volume "v" uses restricted volume type "hostPath")"#
        );
    }

    #[test]
    fn reports_each_offender_once() {
        let off = json!({
            "appArmorProfile": {"type": "Unconfined"},
            "runAsNonRoot": false,
            "seccompProfile": {"type": "Unconfined"},
        });
        let strict = json!({"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}});
        let spec = json!({
            "securityContext": off,
            "containers": [{"name": "a", "securityContext": strict}],
        });
        let expected = "forbidden AppArmor profile (pod must not set AppArmor profile type to \
             \"Unconfined\"), runAsNonRoot != true (pod must not set \
             securityContext.runAsNonRoot=false), seccompProfile (pod must not set \
             securityContext.seccompProfile.type to \"Unconfined\")";
        assert_eq!(evaluate(Level::Restricted, spec.clone()), expected);
        let mut both = spec;
        both["containers"][0]["securityContext"]["runAsNonRoot"] = json!(false);
        let expected = r#"runAsNonRoot != true (pod and container "a" must not set securityContext.runAsNonRoot=false)"#;
        assert!(
            evaluate(Level::Restricted, both.clone()).contains(expected),
            "{}",
            evaluate(Level::Restricted, both)
        );
    }

    fn namespace(labels: &[(&str, &str)]) -> Value {
        let labels: piecework_json::Map = labels
            .iter()
            .map(|(name, value)| (format!("pod-security.kubernetes.io/{name}"), json!(value)))
            .collect();
        json!({"metadata": {"name": "n", "labels": labels}})
    }

    #[test]
    fn labels() {
        // (labels, enforce policy, warn policy, error count)
        type Row<'a> = (&'a [(&'a str, &'a str)], &'a str, &'a str, usize);
        let rows: [Row<'_>; 7] = [
            (&[], "privileged:latest", "privileged:latest", 0),
            (
                &[("enforce", "baseline"), ("enforce-version", "v1.30")],
                "baseline:v1.30",
                "baseline:v1.30",
                0,
            ),
            (
                &[("enforce", "baseline"), ("enforce-version", "v1.30"), ("warn-version", "v1.31")],
                "baseline:v1.30",
                "baseline:v1.31",
                0,
            ),
            (
                &[("enforce", "restricted"), ("warn", "baseline")],
                "restricted:latest",
                "baseline:latest",
                0,
            ),
            (&[("enforce", "odd")], "restricted:latest", "privileged:latest", 1),
            (
                &[("enforce", "baseline"), ("warn", "odd")],
                "baseline:latest",
                "privileged:latest",
                1,
            ),
            (
                &[("enforce-version", "1.30"), ("audit", "x"), ("audit-version", "v1.01")],
                "privileged:latest",
                "privileged:latest",
                3,
            ),
        ];
        for (labels, enforced, warned, errors) in rows {
            let namespace = namespace(labels);
            let policy_for = |mode| resolve_policy(&namespace, mode).to_string();
            assert_eq!(
                (policy_for(Mode::Enforce).as_str(), policy_for(Mode::Warn).as_str()),
                (enforced, warned),
                "{labels:?}"
            );
            assert_eq!(validate_labels(&namespace).len(), errors, "{labels:?}");
        }
        let error = validate_labels(&namespace(&[("enforce", "odd")])).remove(0).to_string();
        let expected = "metadata.labels[pod-security.kubernetes.io/enforce]: Invalid value: \
             \"odd\": must be one of privileged, baseline, restricted";
        assert_eq!(error, expected);
    }

    #[test]
    fn groups_existing_pods_by_violation() {
        let check = |spec: Value| find_violations(Level::Baseline, &json!({}), &spec);
        let host = || check(json!({"hostPID": true, "containers": []}));
        let pods = [
            ("b", host()),
            ("a", host()),
            ("c", host()),
            ("fine", vec![]),
            ("d", check(json!({"containers": [{"securityContext": {"privileged": true}}]}))),
        ];
        let policy = resolve_policy(&namespace(&[("enforce", "baseline")]), Mode::Enforce);
        let expected = [
            "existing pods in namespace \"n\" violate the new PodSecurity enforce level \
             \"baseline:latest\"",
            "a (and 2 other pods): host namespaces",
            "d: privileged",
        ];
        assert_eq!(build_existing_pod_warnings("n", &policy, &pods), expected);
        assert!(build_existing_pod_warnings("n", &policy, &[("fine", vec![])]).is_empty());
    }
}

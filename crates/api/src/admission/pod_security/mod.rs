//! The Pod Security Standards: what a namespace's labels let a Pod ask for.
//!
//! In: the labels of a namespace, a Pod's metadata and spec. Out: what is violated, in upstream's words. Never: a refusal; the API server
//! decides by the mode. Source: the standards' page, levels `baseline` and `restricted`. One version is known, the latest: a pinned older
//! version is judged by it too.

mod baseline;
mod restricted;

use std::fmt;

use piecework_json::Value;

use crate::{meta, status::FieldError};

/// `privileged` allows everything, `baseline` nothing known to lead out of the container, `restricted` only what a hardened Pod needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Privileged,
    Baseline,
    Restricted,
}

/// What a check found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// `host namespaces`
    pub reason: String,
    /// `hostNetwork=true`
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.reason, self.detail)
    }
}

/// What happens on a violation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// The Pod is refused.
    Enforce,
    /// The client is warned, also about templates of Jobs and CronJobs.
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
    /// As labels spell it.
    pub fn name(self) -> &'static str {
        match self {
            Level::Privileged => "privileged",
            Level::Baseline => "baseline",
            Level::Restricted => "restricted",
        }
    }

    fn parse(text: &str) -> Option<Self> {
        [Level::Privileged, Level::Baseline, Level::Restricted].into_iter().find(|level| level.name() == text)
    }
}

/// What a namespace's labels ask for in one mode.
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

/// The policy of a mode. An enforced level that nobody knows is taken for the strictest, a level to warn of for none; without a word, one
/// is warned of what is enforced, so that those who write templates learn of it too.
pub fn policy(namespace: &Value, mode: Mode) -> Policy {
    let label = |name: &str| namespace["metadata"]["labels"][name].as_str();
    let version = |mode: Mode| label(&format!("{}-version", mode.label())).map(|text| if is_version(text) { text } else { LATEST });
    let enforced = label(Mode::Enforce.label());
    let (level, version) = match (mode, label(mode.label())) {
        (Mode::Enforce, text) => (text.map_or(Level::Privileged, |text| Level::parse(text).unwrap_or(Level::Restricted)), version(mode)),
        (Mode::Warn, Some(text)) => (Level::parse(text).unwrap_or(Level::Privileged), version(mode)),
        (Mode::Warn, None) => {
            let level = enforced.and_then(Level::parse).unwrap_or(Level::Privileged);
            (level, version(mode).or_else(|| version(Mode::Enforce).filter(|_| level > Level::Privileged)))
        }
    };
    Policy { level, version: version.unwrap_or(LATEST).to_owned() }
}

const LATEST: &str = "latest";

fn is_version(text: &str) -> bool {
    let minor = text.strip_prefix("v1.").unwrap_or_default();
    let number = !minor.is_empty() && minor.bytes().all(|byte| byte.is_ascii_digit()) && (minor == "0" || !minor.starts_with('0'));
    text == LATEST || number
}

/// Labels of a namespace that say no level or version.
pub fn label_errors(namespace: &Value) -> Vec<FieldError> {
    let labels = meta::labels(namespace);
    let mut errors = Vec::new();
    for mode in ["enforce", "audit", "warn"] {
        for (name, is_valid, why) in [
            (
                format!("pod-security.kubernetes.io/{mode}"),
                (|text| Level::parse(text).is_some()) as fn(&str) -> bool,
                "must be one of privileged, baseline, restricted",
            ),
            (format!("pod-security.kubernetes.io/{mode}-version"), is_version, "must be \"latest\" or \"v1.x\""),
        ] {
            let value = labels.and_then(|labels| labels.get(&name)).and_then(Value::as_str);
            if let Some(value) = value.filter(|value| !is_valid(value)) {
                errors.push(FieldError::invalid(format!("metadata.labels[{name}]"), value, why));
            }
        }
    }
    errors
}

/// What the Pod violates; empty when all is well.
pub fn violations(level: Level, metadata: &Value, spec: &Value) -> Vec<Violation> {
    let mut found = Vec::new();
    if level >= Level::Baseline {
        found.extend(baseline::violations(metadata, spec, level));
    }
    if level == Level::Restricted {
        found.extend(restricted::violations(spec));
    }
    found
}

/// `check (who must not do what), …`; None when there is nothing to say.
pub fn told(found: &[Violation]) -> Option<String> {
    (!found.is_empty()).then(|| found.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))
}

/// What clients are told who make a namespace stricter than Pods in it are: (name, what it violates) of each.
pub fn existing(namespace: &str, policy: &Policy, pods: &[(&str, Vec<Violation>)]) -> Vec<String> {
    let mut by_reasons: std::collections::BTreeMap<String, Vec<&str>> = std::collections::BTreeMap::new();
    for (name, found) in pods.iter().filter(|(_, found)| !found.is_empty()) {
        let reasons: Vec<&str> = found.iter().map(|violation| violation.reason.as_str()).collect();
        by_reasons.entry(reasons.join(", ")).or_default().push(name);
    }
    let mut each: Vec<String> = by_reasons
        .into_iter()
        .map(|(reasons, names)| {
            let first = names.iter().min().copied().unwrap_or_default();
            match names.len() {
                1 => format!("{first}: {reasons}"),
                2 => format!("{first} (and 1 other pod): {reasons}"),
                many => format!("{first} (and {} other pods): {reasons}", many - 1),
            }
        })
        .collect();
    each.sort();
    if !each.is_empty() {
        let text = policy.to_string();
        each.insert(0, format!("existing pods in namespace {namespace:?} violate the new PodSecurity enforce level {text:?}"));
    }
    each
}

/// All containers of a Pod with their names, in the order in which checks name them.
fn containers(spec: &Value) -> impl Iterator<Item = (&str, &Value)> {
    ["initContainers", "containers", "ephemeralContainers"]
        .into_iter()
        .flat_map(|field| spec[field].as_array().into_iter().flatten())
        .map(|container| (container["name"].as_str().unwrap_or_default(), container))
}

/// `container "a"`, `containers "a", "b"`.
fn named(what: &str, names: &[&str]) -> String {
    let quoted: Vec<String> = names.iter().map(|name| format!("{name:?}")).collect();
    let plural = if names.len() == 1 { "" } else { "s" };
    format!("{what}{plural} {}", quoted.join(", "))
}

/// Who sets something: `pod`, `container "a"`.
fn setters(pod: bool, names: &[&str]) -> Vec<String> {
    let containers = (!names.is_empty()).then(|| named("container", names));
    pod.then(|| "pod".to_owned()).into_iter().chain(containers).collect()
}

fn violation(reason: &str, detail: impl fmt::Display) -> Violation {
    Violation { reason: reason.to_owned(), detail: detail.to_string() }
}

/// Names of containers for which something is wrong.
fn bad(spec: &Value, wrong: impl Fn(&Value) -> bool) -> Vec<&str> {
    containers(spec).filter(|(_, container)| wrong(container)).map(|(name, _)| name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use piecework_json::json;

    fn found(level: Level, spec: Value) -> String {
        told(&violations(level, &json!({}), &spec)).unwrap_or_default()
    }

    #[test]
    fn baseline() {
        let one = |context: Value| json!({"containers": [{"name": "a", "securityContext": context}]});
        let rows = [
            (one(json!({})), ""),
            (one(json!({"privileged": true})), r#"privileged (container "a" must not set securityContext.privileged=true)"#),
            (json!({"hostNetwork": true, "hostPID": true, "containers": []}), "host namespaces (hostNetwork=true, hostPID=true)"),
            (
                json!({"containers": [], "volumes": [{"name": "v", "hostPath": {"path": "/"}}, {"name": "w", "hostPath": {"path": "/"}}]}),
                r#"hostPath volumes (volumes "v", "w")"#,
            ),
            (
                json!({"containers": [{"name": "a", "ports": [{"hostPort": 80}, {"hostPort": 0}]}, {"name": "b", "ports": [{"hostPort": 443}]}]}),
                r#"hostPort (containers "a", "b" use hostPorts 443, 80)"#,
            ),
            (
                json!({"containers": [{"name": "a", "livenessProbe": {"httpGet": {"host": "db"}}, "readinessProbe": {"tcpSocket": {"host": "127.0.0.1"}}}]}),
                r#"probe or lifecycle host (container "a" uses probe or lifecycle hosts "127.0.0.1", "db")"#,
            ),
            (
                one(json!({"capabilities": {"add": ["NET_ADMIN", "CHOWN"]}})),
                r#"non-default capabilities (container "a" must not include "NET_ADMIN" in securityContext.capabilities.add)"#,
            ),
            (one(json!({"procMount": "Unmasked"})), r#"procMount (container "a" must not set securityContext.procMount to "Unmasked")"#),
            (
                json!({"securityContext": {"seccompProfile": {"type": "Unconfined"}}, "containers": []}),
                r#"seccompProfile (pod must not set securityContext.seccompProfile.type to "Unconfined")"#,
            ),
            (json!({"securityContext": {"sysctls": [{"name": "kernel.msgmax"}]}, "containers": []}), "forbidden sysctls (kernel.msgmax)"),
            (json!({"securityContext": {"sysctls": [{"name": "net.ipv4.tcp_syncookies"}]}, "containers": []}), ""),
            (
                one(json!({"seLinuxOptions": {"user": "u", "type": "spc_t"}})),
                r#"seLinuxOptions (container "a" set forbidden securityContext.seLinuxOptions: type "spc_t"; user may not be set)"#,
            ),
        ];
        for (spec, expected) in rows {
            assert_eq!(found(Level::Baseline, spec.clone()), expected, "{spec}");
            assert_eq!(found(Level::Privileged, spec), "");
        }
    }

    #[test]
    fn restricted() {
        let plain = json!({"containers": [{"name": "nginx"}]});
        assert_eq!(
            found(Level::Restricted, plain),
            r#"allowPrivilegeEscalation != false (container "nginx" must set securityContext.allowPrivilegeEscalation=false), unrestricted capabilities (container "nginx" must set securityContext.capabilities.drop=["ALL"]), runAsNonRoot != true (pod or container "nginx" must set securityContext.runAsNonRoot=true), seccompProfile (pod or container "nginx" must set securityContext.seccompProfile.type to "RuntimeDefault" or "Localhost")"#
        );
        let hardened = json!({
            "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
            "volumes": [{"name": "v", "emptyDir": {}}],
            "containers": [{"name": "a", "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"], "add": ["NET_BIND_SERVICE"]}}}]});
        assert_eq!(found(Level::Restricted, hardened.clone()), "");
        let mut root = hardened.clone();
        root["securityContext"]["runAsUser"] = json!(0);
        assert_eq!(found(Level::Restricted, root), "runAsUser=0 (pod must not set runAsUser=0)");
        let mut host = hardened;
        host["volumes"][0] = json!({"name": "v", "hostPath": {"path": "/"}});
        assert_eq!(found(Level::Restricted, host), r#"restricted volume types (volume "v" uses restricted volume type "hostPath")"#);
    }

    #[test]
    fn who_asks_for_too_much_is_named_once() {
        let off = json!({"appArmorProfile": {"type": "Unconfined"}, "runAsNonRoot": false, "seccompProfile": {"type": "Unconfined"}});
        let strict = json!({"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}});
        let spec = json!({"securityContext": off, "containers": [{"name": "a", "securityContext": strict}]});
        let expected = "forbidden AppArmor profile (pod must not set AppArmor profile type to \"Unconfined\"), \
                        runAsNonRoot != true (pod must not set securityContext.runAsNonRoot=false), \
                        seccompProfile (pod must not set securityContext.seccompProfile.type to \"Unconfined\")";
        assert_eq!(found(Level::Restricted, spec.clone()), expected);
        let mut both = spec;
        both["containers"][0]["securityContext"]["runAsNonRoot"] = json!(false);
        let expected = r#"runAsNonRoot != true (pod and container "a" must not set securityContext.runAsNonRoot=false)"#;
        assert!(found(Level::Restricted, both.clone()).contains(expected), "{}", found(Level::Restricted, both));
    }

    fn namespace(labels: &[(&str, &str)]) -> Value {
        let labels: piecework_json::Map =
            labels.iter().map(|(name, value)| (format!("pod-security.kubernetes.io/{name}"), json!(value))).collect();
        json!({"metadata": {"name": "n", "labels": labels}})
    }

    #[test]
    fn labels() {
        // labels, enforced, warned of, errors
        type Row<'a> = (&'a [(&'a str, &'a str)], &'a str, &'a str, usize);
        let rows: [Row<'_>; 7] = [
            (&[], "privileged:latest", "privileged:latest", 0),
            (&[("enforce", "baseline"), ("enforce-version", "v1.30")], "baseline:v1.30", "baseline:v1.30", 0),
            (&[("enforce", "baseline"), ("enforce-version", "v1.30"), ("warn-version", "v1.31")], "baseline:v1.30", "baseline:v1.31", 0),
            (&[("enforce", "restricted"), ("warn", "baseline")], "restricted:latest", "baseline:latest", 0),
            (&[("enforce", "odd")], "restricted:latest", "privileged:latest", 1),
            (&[("enforce", "baseline"), ("warn", "odd")], "baseline:latest", "privileged:latest", 1),
            (&[("enforce-version", "1.30"), ("audit", "x"), ("audit-version", "v1.01")], "privileged:latest", "privileged:latest", 3),
        ];
        for (labels, enforced, warned, errors) in rows {
            let namespace = namespace(labels);
            let of = |mode| policy(&namespace, mode).to_string();
            assert_eq!((of(Mode::Enforce).as_str(), of(Mode::Warn).as_str()), (enforced, warned), "{labels:?}");
            assert_eq!(label_errors(&namespace).len(), errors, "{labels:?}");
        }
        let error = label_errors(&namespace(&[("enforce", "odd")])).remove(0).to_string();
        let expected =
            "metadata.labels[pod-security.kubernetes.io/enforce]: Invalid value: \"odd\": must be one of privileged, baseline, restricted";
        assert_eq!(error, expected);
    }

    #[test]
    fn pods_that_are_there_already_are_named_by_what_is_wrong() {
        let of = |spec: Value| violations(Level::Baseline, &json!({}), &spec);
        let host = || of(json!({"hostPID": true, "containers": []}));
        let pods = [
            ("b", host()),
            ("a", host()),
            ("c", host()),
            ("fine", vec![]),
            ("d", of(json!({"containers": [{"securityContext": {"privileged": true}}]}))),
        ];
        let policy = policy(&namespace(&[("enforce", "baseline")]), Mode::Enforce);
        let expected = [
            "existing pods in namespace \"n\" violate the new PodSecurity enforce level \"baseline:latest\"",
            "a (and 2 other pods): host namespaces",
            "d: privileged",
        ];
        assert_eq!(existing("n", &policy, &pods), expected);
        assert!(existing("n", &policy, &[("fine", vec![])]).is_empty());
    }
}

//! Checks for the `baseline` level, which forbids known container escapes.
//!
//! Violations are ordered by check name. At the `restricted` level, checks that have a stricter
//! counterpart are skipped.

use piecework_json::Value;

use super::{
    Level, Violation, containers, find_containers, format_names, format_offenders, violation,
};
use crate::supported::SAFE_SYSCTLS;

/// Capabilities that container runtimes grant by default.
const CAPABILITIES: &[&str] = &[
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];
const SELINUX_TYPES: &[&str] =
    &["", "container_t", "container_init_t", "container_kvm_t", "container_engine_t"];

pub(super) fn find_violations(metadata: &Value, spec: &Value, level: Level) -> Vec<Violation> {
    // The restricted level has stricter capability, volume and seccomp checks.
    let superseded = level == Level::Restricted;
    [
        check_app_armor(metadata, spec),
        check_capabilities(spec).filter(|_| !superseded),
        check_host_image(spec),
        check_host_namespaces(spec),
        check_host_paths(spec).filter(|_| !superseded),
        check_host_ports(spec),
        check_probe_hosts(spec),
        check_privileged(spec),
        check_proc_mount(spec),
        check_selinux(spec),
        check_seccomp(spec).filter(|_| !superseded),
        check_sysctls(spec),
        check_host_process(spec),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// Forbids the host image, which exposes the host's root filesystem like a hostPath volume.
fn check_host_image(spec: &Value) -> Option<Violation> {
    const NAME: &str = "piecework.dev/host";
    let names = find_containers(spec, |container| {
        let image = container["image"].as_str().and_then(|image| image.strip_prefix(NAME));
        image.is_some_and(|rest| rest.is_empty() || rest.starts_with([':', '@']))
    });
    (!names.is_empty()).then(|| {
        violation(
            "host image",
            format!("{} must not use the image {NAME}", format_names("container", &names)),
        )
    })
}

fn check_app_armor(metadata: &Value, spec: &Value) -> Option<Violation> {
    const PREFIX: &str = crate::pod::APP_ARMOR_ANNOTATION_PREFIX;
    let forbidden = |context: &Value| {
        let kind = context["appArmorProfile"]["type"].as_str();
        kind.filter(|kind| !matches!(*kind, "RuntimeDefault" | "Localhost")).map(str::to_owned)
    };
    let pod = forbidden(&spec["securityContext"]);
    let names =
        find_containers(spec, |container| forbidden(&container["securityContext"]).is_some());
    let mut kinds: Vec<String> = containers(spec)
        .filter_map(|(_, container)| forbidden(&container["securityContext"]))
        .collect();
    let mut offenders = format_offenders(pod.is_some(), &names);
    kinds.extend(pod);
    kinds.sort();
    kinds.dedup();
    let annotations = metadata["annotations"].as_object().into_iter().flatten();
    let mut values: Vec<String> = annotations
        .filter(|(key, _)| key.starts_with(PREFIX))
        .filter_map(|(key, value)| Some((key, value.as_str()?)))
        .filter(|(_, value)| {
            !(value.is_empty() || *value == "runtime/default" || value.starts_with("localhost/"))
        })
        .map(|(key, value)| format!("{key}={value:?}"))
        .collect();
    values.sort();
    if !values.is_empty() {
        offenders.push(if values.len() == 1 { "annotation" } else { "annotations" }.to_owned());
        kinds.extend(values);
    }
    let title =
        if kinds.len() == 1 { "forbidden AppArmor profile" } else { "forbidden AppArmor profiles" };
    // Upstream quotes without escaping.
    let detail = format!(
        "{} must not set AppArmor profile type to \"{}\"",
        offenders.join(" and "),
        kinds.join("\", \"")
    );
    (!offenders.is_empty()).then(|| violation(title, detail))
}

/// Returns the containers that add capabilities outside `allowed`, and those capabilities,
/// deduplicated.
pub(super) fn find_forbidden_capabilities<'a>(
    spec: &'a Value,
    allowed: &[&str],
) -> (Vec<&'a str>, Vec<&'a str>) {
    let mut names = Vec::new();
    let mut capabilities = Vec::new();
    for (name, container) in containers(spec) {
        let forbidden: Vec<&str> = container["securityContext"]["capabilities"]["add"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .filter(|capability| !allowed.contains(capability))
            .collect();
        if !forbidden.is_empty() {
            names.push(name);
        }
        capabilities.extend(forbidden);
    }
    capabilities.sort_unstable();
    capabilities.dedup();
    (names, capabilities)
}

pub(super) fn format_forbidden_capabilities(names: &[&str], capabilities: &[&str]) -> String {
    let list: Vec<String> =
        capabilities.iter().map(|capability| format!("{capability:?}")).collect();
    format!(
        "{} must not include {} in securityContext.capabilities.add",
        format_names("container", names),
        list.join(", ")
    )
}

fn check_capabilities(spec: &Value) -> Option<Violation> {
    let (names, capabilities) = find_forbidden_capabilities(spec, CAPABILITIES);
    (!names.is_empty()).then(|| {
        violation("non-default capabilities", format_forbidden_capabilities(&names, &capabilities))
    })
}

fn check_host_namespaces(spec: &Value) -> Option<Violation> {
    let fields =
        ["hostNetwork", "hostPID", "hostIPC"].into_iter().filter(|field| spec[*field] == true);
    let list: Vec<String> = fields.map(|field| format!("{field}=true")).collect();
    (!list.is_empty()).then(|| violation("host namespaces", list.join(", ")))
}

fn check_host_paths(spec: &Value) -> Option<Violation> {
    let volumes = spec["volumes"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|volume| !volume["hostPath"].is_null());
    let names: Vec<&str> = volumes.filter_map(|volume| volume["name"].as_str()).collect();
    (!names.is_empty()).then(|| violation("hostPath volumes", format_names("volume", &names)))
}

fn check_host_ports(spec: &Value) -> Option<Violation> {
    let host_ports = |container: &Value| -> Vec<i64> {
        let ports = container["ports"].as_array().into_iter().flatten();
        ports.filter_map(|port| port["hostPort"].as_i64()).filter(|port| *port != 0).collect()
    };
    let names = find_containers(spec, |container| !host_ports(container).is_empty());
    let mut ports: Vec<String> = containers(spec)
        .flat_map(|(_, container)| host_ports(container))
        .map(|port| port.to_string())
        .collect();
    // Sorted as strings, so 443 comes before 80.
    ports.sort();
    ports.dedup();
    let verb = if names.len() == 1 { "uses" } else { "use" };
    let plural = if ports.len() == 1 { "" } else { "s" };
    (!names.is_empty()).then(|| {
        violation(
            "hostPort",
            format!(
                "{} {verb} hostPort{plural} {}",
                format_names("container", &names),
                ports.join(", ")
            ),
        )
    })
}

/// Forbids probes and hooks with an explicit host, which could use the node agent as a proxy. This
/// includes loopback, which refers to the node.
fn check_probe_hosts(spec: &Value) -> Option<Violation> {
    let target_hosts = |container: &Value| -> Vec<String> {
        let handlers = ["livenessProbe", "readinessProbe", "startupProbe"]
            .into_iter()
            .map(|field| container[field].clone());
        let hooks =
            ["postStart", "preStop"].into_iter().map(|field| container["lifecycle"][field].clone());
        let hosts = handlers.chain(hooks).flat_map(|handler| {
            [handler["httpGet"]["host"].clone(), handler["tcpSocket"]["host"].clone()]
        });
        hosts
            .filter_map(|host| host.as_str().map(str::to_owned))
            .filter(|host| !host.is_empty())
            .collect()
    };
    let names = find_containers(spec, |container| !target_hosts(container).is_empty());
    let mut hosts: Vec<String> = containers(spec)
        .flat_map(|(_, container)| target_hosts(container))
        .map(|host| format!("{host:?}"))
        .collect();
    hosts.sort();
    hosts.dedup();
    let verb = if names.len() == 1 { "uses" } else { "use" };
    let noun =
        if hosts.len() == 1 { "probe or lifecycle host" } else { "probe or lifecycle hosts" };
    (!names.is_empty()).then(|| {
        violation(
            "probe or lifecycle host",
            format!("{} {verb} {noun} {}", format_names("container", &names), hosts.join(", ")),
        )
    })
}

fn check_privileged(spec: &Value) -> Option<Violation> {
    let names =
        find_containers(spec, |container| container["securityContext"]["privileged"] == true);
    (!names.is_empty()).then(|| {
        violation(
            "privileged",
            format!(
                "{} must not set securityContext.privileged=true",
                format_names("container", &names)
            ),
        )
    })
}

fn check_proc_mount(spec: &Value) -> Option<Violation> {
    let forbidden = |container: &Value| {
        container["securityContext"]["procMount"]
            .as_str()
            .filter(|mount| *mount != "Default")
            .map(str::to_owned)
    };
    let names = find_containers(spec, |container| forbidden(container).is_some());
    let mut mounts: Vec<String> = containers(spec)
        .filter_map(|(_, container)| forbidden(container))
        .map(|mount| format!("{mount:?}"))
        .collect();
    mounts.sort();
    mounts.dedup();
    (!names.is_empty()).then(|| {
        violation(
            "procMount",
            format!(
                "{} must not set securityContext.procMount to {}",
                format_names("container", &names),
                mounts.join(", ")
            ),
        )
    })
}

fn check_selinux(spec: &Value) -> Option<Violation> {
    let options = |context: &Value| context["seLinuxOptions"].clone();
    let is_set =
        |options: &Value, field: &str| options[field].as_str().is_some_and(|text| !text.is_empty());
    let forbidden_type = |options: &Value| {
        options["type"]
            .as_str()
            .filter(|kind| !SELINUX_TYPES.contains(kind))
            .map(|kind| format!("{kind:?}"))
    };
    let is_forbidden = |options: &Value| {
        forbidden_type(options).is_some() || is_set(options, "user") || is_set(options, "role")
    };
    let pod = options(&spec["securityContext"]);
    let names =
        find_containers(spec, |container| is_forbidden(&options(&container["securityContext"])));
    let mut all_options: Vec<Value> =
        containers(spec).map(|(_, container)| options(&container["securityContext"])).collect();
    let offenders = format_offenders(is_forbidden(&pod), &names);
    if offenders.is_empty() {
        return None;
    }
    all_options.push(pod);
    let mut types: Vec<String> = all_options.iter().filter_map(forbidden_type).collect();
    types.sort();
    types.dedup();
    let mut details = Vec::new();
    if !types.is_empty() {
        let plural = if types.len() == 1 { "" } else { "s" };
        details.push(format!("type{plural} {}", types.join(", ")));
    }
    for field in ["user", "role"] {
        if all_options.iter().any(|options| is_set(options, field)) {
            details.push(format!("{field} may not be set"));
        }
    }
    Some(violation(
        "seLinuxOptions",
        format!(
            "{} set forbidden securityContext.seLinuxOptions: {}",
            offenders.join(" and "),
            details.join("; ")
        ),
    ))
}

/// Returns true if the security context disables seccomp filtering.
fn is_unconfined(context: &Value) -> bool {
    context["seccompProfile"]["type"] == "Unconfined"
}

fn check_seccomp(spec: &Value) -> Option<Violation> {
    let names = find_containers(spec, |container| is_unconfined(&container["securityContext"]));
    let offenders = format_offenders(is_unconfined(&spec["securityContext"]), &names);
    let detail = format!(
        "{} must not set securityContext.seccompProfile.type to \"Unconfined\"",
        offenders.join(" and ")
    );
    (!offenders.is_empty()).then(|| violation("seccompProfile", detail))
}

fn check_sysctls(spec: &Value) -> Option<Violation> {
    let names = spec["securityContext"]["sysctls"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|sysctl| sysctl["name"].as_str());
    let forbidden: Vec<&str> = names.filter(|name| !SAFE_SYSCTLS.contains(name)).collect();
    (!forbidden.is_empty()).then(|| violation("forbidden sysctls", forbidden.join(", ")))
}

fn check_host_process(spec: &Value) -> Option<Violation> {
    let is_host_process = |context: &Value| context["windowsOptions"]["hostProcess"] == true;
    let names = find_containers(spec, |container| is_host_process(&container["securityContext"]));
    let offenders = format_offenders(is_host_process(&spec["securityContext"]), &names);
    (!offenders.is_empty()).then(|| {
        violation(
            "hostProcess",
            format!(
                "{} must not set securityContext.windowsOptions.hostProcess=true",
                offenders.join(" and ")
            ),
        )
    })
}

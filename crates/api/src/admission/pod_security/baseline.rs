//! Level `baseline`: nothing that is known to lead out of a container.
//!
//! In: a Pod. Out: violations in the order of the checks' names. Never: checks that a stricter level replaces, when that level is asked
//! for.

use super::{Level, Violation, bad, containers, named, setters, violation};
use crate::supported::SAFE_SYSCTLS;
use piecework_json::Value;

/// Capabilities that a container runtime gives anyway.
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
const SELINUX_TYPES: &[&str] = &["", "container_t", "container_init_t", "container_kvm_t", "container_engine_t"];

pub(super) fn violations(metadata: &Value, spec: &Value, level: Level) -> Vec<Violation> {
    // The restricted level has stricter checks of these three.
    let replaced = level == Level::Restricted;
    [
        app_armor(metadata, spec),
        capabilities(spec).filter(|_| !replaced),
        host_image(spec),
        host_namespaces(spec),
        host_paths(spec).filter(|_| !replaced),
        host_ports(spec),
        probe_hosts(spec),
        privileged(spec),
        proc_mount(spec),
        selinux(spec),
        seccomp(spec).filter(|_| !replaced),
        sysctls(spec),
        host_process(spec),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// The image of the machine's own root filesystem shows its files as a hostPath volume would.
fn host_image(spec: &Value) -> Option<Violation> {
    const NAME: &str = "piecework.dev/host";
    let names = bad(spec, |container| {
        let image = container["image"].as_str().and_then(|image| image.strip_prefix(NAME));
        image.is_some_and(|rest| rest.is_empty() || rest.starts_with([':', '@']))
    });
    (!names.is_empty()).then(|| violation("host image", format!("{} must not use the image {NAME}", named("container", &names))))
}

fn app_armor(metadata: &Value, spec: &Value) -> Option<Violation> {
    const PREFIX: &str = crate::pod::APP_ARMOR_OF_CONTAINER;
    let odd = |context: &Value| {
        let kind = context["appArmorProfile"]["type"].as_str();
        kind.filter(|kind| !matches!(*kind, "RuntimeDefault" | "Localhost")).map(str::to_owned)
    };
    let pod = odd(&spec["securityContext"]);
    let names = bad(spec, |container| odd(&container["securityContext"]).is_some());
    let mut kinds: Vec<String> = containers(spec).filter_map(|(_, container)| odd(&container["securityContext"])).collect();
    let mut who = setters(pod.is_some(), &names);
    kinds.extend(pod);
    kinds.sort();
    kinds.dedup();
    let annotations = metadata["annotations"].as_object().into_iter().flatten();
    let mut values: Vec<String> = annotations
        .filter(|(key, _)| key.starts_with(PREFIX))
        .filter_map(|(key, value)| Some((key, value.as_str()?)))
        .filter(|(_, value)| !(value.is_empty() || *value == "runtime/default" || value.starts_with("localhost/")))
        .map(|(key, value)| format!("{key}={value:?}"))
        .collect();
    values.sort();
    if !values.is_empty() {
        who.push(if values.len() == 1 { "annotation" } else { "annotations" }.to_owned());
        kinds.extend(values);
    }
    let title = if kinds.len() == 1 { "forbidden AppArmor profile" } else { "forbidden AppArmor profiles" };
    // Upstream quotes without escaping.
    let detail = format!("{} must not set AppArmor profile type to \"{}\"", who.join(" and "), kinds.join("\", \""));
    (!who.is_empty()).then(|| violation(title, detail))
}

/// Added capabilities outside `allowed`: (containers, capabilities), each once.
pub(super) fn added<'a>(spec: &'a Value, allowed: &[&str]) -> (Vec<&'a str>, Vec<&'a str>) {
    let (mut names, mut capabilities) = (Vec::new(), Vec::new());
    for (name, container) in containers(spec) {
        let odd: Vec<&str> = container["securityContext"]["capabilities"]["add"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .filter(|capability| !allowed.contains(capability))
            .collect();
        if !odd.is_empty() {
            names.push(name);
        }
        capabilities.extend(odd);
    }
    capabilities.sort_unstable();
    capabilities.dedup();
    (names, capabilities)
}

pub(super) fn must_not_include(names: &[&str], capabilities: &[&str]) -> String {
    let list: Vec<String> = capabilities.iter().map(|capability| format!("{capability:?}")).collect();
    format!("{} must not include {} in securityContext.capabilities.add", named("container", names), list.join(", "))
}

fn capabilities(spec: &Value) -> Option<Violation> {
    let (names, capabilities) = added(spec, CAPABILITIES);
    (!names.is_empty()).then(|| violation("non-default capabilities", must_not_include(&names, &capabilities)))
}

fn host_namespaces(spec: &Value) -> Option<Violation> {
    let fields = ["hostNetwork", "hostPID", "hostIPC"].into_iter().filter(|field| spec[*field] == true);
    let list: Vec<String> = fields.map(|field| format!("{field}=true")).collect();
    (!list.is_empty()).then(|| violation("host namespaces", list.join(", ")))
}

fn host_paths(spec: &Value) -> Option<Violation> {
    let volumes = spec["volumes"].as_array().into_iter().flatten().filter(|volume| !volume["hostPath"].is_null());
    let names: Vec<&str> = volumes.filter_map(|volume| volume["name"].as_str()).collect();
    (!names.is_empty()).then(|| violation("hostPath volumes", named("volume", &names)))
}

fn host_ports(spec: &Value) -> Option<Violation> {
    let of = |container: &Value| -> Vec<i64> {
        let ports = container["ports"].as_array().into_iter().flatten();
        ports.filter_map(|port| port["hostPort"].as_i64()).filter(|port| *port != 0).collect()
    };
    let names = bad(spec, |container| !of(container).is_empty());
    let mut ports: Vec<String> = containers(spec).flat_map(|(_, container)| of(container)).map(|port| port.to_string()).collect();
    // As texts: 443 before 80.
    ports.sort();
    ports.dedup();
    let verb = if names.len() == 1 { "uses" } else { "use" };
    let plural = if ports.len() == 1 { "" } else { "s" };
    (!names.is_empty())
        .then(|| violation("hostPort", format!("{} {verb} hostPort{plural} {}", named("container", &names), ports.join(", "))))
}

/// Probes and hooks that reach another host than the Pod: a way to use the node agent as a proxy. Loopback is the node's.
fn probe_hosts(spec: &Value) -> Option<Violation> {
    let places = |container: &Value| -> Vec<String> {
        let handlers = ["livenessProbe", "readinessProbe", "startupProbe"].into_iter().map(|field| container[field].clone());
        let hooks = ["postStart", "preStop"].into_iter().map(|field| container["lifecycle"][field].clone());
        let hosts = handlers.chain(hooks).flat_map(|handler| [handler["httpGet"]["host"].clone(), handler["tcpSocket"]["host"].clone()]);
        hosts.filter_map(|host| host.as_str().map(str::to_owned)).filter(|host| !host.is_empty()).collect()
    };
    let names = bad(spec, |container| !places(container).is_empty());
    let mut hosts: Vec<String> = containers(spec).flat_map(|(_, container)| places(container)).map(|host| format!("{host:?}")).collect();
    hosts.sort();
    hosts.dedup();
    let verb = if names.len() == 1 { "uses" } else { "use" };
    let what = if hosts.len() == 1 { "probe or lifecycle host" } else { "probe or lifecycle hosts" };
    (!names.is_empty())
        .then(|| violation("probe or lifecycle host", format!("{} {verb} {what} {}", named("container", &names), hosts.join(", "))))
}

fn privileged(spec: &Value) -> Option<Violation> {
    let names = bad(spec, |container| container["securityContext"]["privileged"] == true);
    (!names.is_empty())
        .then(|| violation("privileged", format!("{} must not set securityContext.privileged=true", named("container", &names))))
}

fn proc_mount(spec: &Value) -> Option<Violation> {
    let odd = |container: &Value| container["securityContext"]["procMount"].as_str().filter(|mount| *mount != "Default").map(str::to_owned);
    let names = bad(spec, |container| odd(container).is_some());
    let mut mounts: Vec<String> = containers(spec).filter_map(|(_, container)| odd(container)).map(|mount| format!("{mount:?}")).collect();
    mounts.sort();
    mounts.dedup();
    (!names.is_empty()).then(|| {
        violation("procMount", format!("{} must not set securityContext.procMount to {}", named("container", &names), mounts.join(", ")))
    })
}

fn selinux(spec: &Value) -> Option<Violation> {
    let options = |context: &Value| context["seLinuxOptions"].clone();
    let set = |options: &Value, field: &str| options[field].as_str().is_some_and(|text| !text.is_empty());
    let odd_type = |options: &Value| options["type"].as_str().filter(|kind| !SELINUX_TYPES.contains(kind)).map(|kind| format!("{kind:?}"));
    let wrong = |options: &Value| odd_type(options).is_some() || set(options, "user") || set(options, "role");
    let pod = options(&spec["securityContext"]);
    let names = bad(spec, |container| wrong(&options(&container["securityContext"])));
    let mut all: Vec<Value> = containers(spec).map(|(_, container)| options(&container["securityContext"])).collect();
    let who = setters(wrong(&pod), &names);
    if who.is_empty() {
        return None;
    }
    all.push(pod);
    let mut types: Vec<String> = all.iter().filter_map(odd_type).collect();
    types.sort();
    types.dedup();
    let mut what = Vec::new();
    if !types.is_empty() {
        let plural = if types.len() == 1 { "" } else { "s" };
        what.push(format!("type{plural} {}", types.join(", ")));
    }
    for field in ["user", "role"] {
        if all.iter().any(|options| set(options, field)) {
            what.push(format!("{field} may not be set"));
        }
    }
    Some(violation("seLinuxOptions", format!("{} set forbidden securityContext.seLinuxOptions: {}", who.join(" and "), what.join("; "))))
}

/// Whether a context asks for no filter at all.
fn unconfined(context: &Value) -> bool {
    context["seccompProfile"]["type"] == "Unconfined"
}

fn seccomp(spec: &Value) -> Option<Violation> {
    let names = bad(spec, |container| unconfined(&container["securityContext"]));
    let who = setters(unconfined(&spec["securityContext"]), &names);
    let detail = format!("{} must not set securityContext.seccompProfile.type to \"Unconfined\"", who.join(" and "));
    (!who.is_empty()).then(|| violation("seccompProfile", detail))
}

fn sysctls(spec: &Value) -> Option<Violation> {
    let names = spec["securityContext"]["sysctls"].as_array().into_iter().flatten().filter_map(|sysctl| sysctl["name"].as_str());
    let odd: Vec<&str> = names.filter(|name| !SAFE_SYSCTLS.contains(name)).collect();
    (!odd.is_empty()).then(|| violation("forbidden sysctls", odd.join(", ")))
}

fn host_process(spec: &Value) -> Option<Violation> {
    let asks = |context: &Value| context["windowsOptions"]["hostProcess"] == true;
    let names = bad(spec, |container| asks(&container["securityContext"]));
    let who = setters(asks(&spec["securityContext"]), &names);
    (!who.is_empty())
        .then(|| violation("hostProcess", format!("{} must not set securityContext.windowsOptions.hostProcess=true", who.join(" and "))))
}

//! Level `restricted`, on top of `baseline`: a Pod that gives up what it does not need.
//!
//! In: a Pod. Out: violations in the order of the checks' names. Never: what `baseline` has said already.

use super::{
    Violation, bad,
    baseline::{added, must_not_include},
    containers, named, setters, violation,
};
use piecework_json::Value;

const VOLUMES: &[&str] =
    &["configMap", "csi", "downwardAPI", "emptyDir", "ephemeral", "image", "persistentVolumeClaim", "projected", "secret"];

pub(super) fn violations(spec: &Value) -> Vec<Violation> {
    [escalation(spec), capabilities(spec), volumes(spec), non_root(spec), user(spec), seccomp(spec)].into_iter().flatten().collect()
}

fn escalation(spec: &Value) -> Option<Violation> {
    let names = bad(spec, |container| container["securityContext"]["allowPrivilegeEscalation"] != false);
    (!names.is_empty()).then(|| {
        let detail = format!("{} must set securityContext.allowPrivilegeEscalation=false", named("container", &names));
        violation("allowPrivilegeEscalation != false", detail)
    })
}

fn capabilities(spec: &Value) -> Option<Violation> {
    let drops = |container: &Value| {
        let list = container["securityContext"]["capabilities"]["drop"].as_array();
        list.is_some_and(|list| list.iter().any(|capability| capability == "ALL"))
    };
    let keeping = bad(spec, |container| !drops(container));
    let (adding, capabilities) = added(spec, &["NET_BIND_SERVICE"]);
    let mut found = Vec::new();
    if !keeping.is_empty() {
        found.push(format!("{} must set securityContext.capabilities.drop=[\"ALL\"]", named("container", &keeping)));
    }
    if !adding.is_empty() {
        found.push(must_not_include(&adding, &capabilities));
    }
    (!found.is_empty()).then(|| violation("unrestricted capabilities", found.join("; ")))
}

fn volumes(spec: &Value) -> Option<Violation> {
    let mut found: Vec<(&str, &str)> = Vec::new();
    for volume in spec["volumes"].as_array().into_iter().flatten() {
        let kinds = volume.as_object().into_iter().flatten().filter(|(field, source)| *field != "name" && !source.is_null());
        for (field, _) in kinds.filter(|(field, _)| !VOLUMES.contains(&field.as_str())) {
            found.push((volume["name"].as_str().unwrap_or_default(), field));
        }
    }
    if found.is_empty() {
        return None;
    }
    let names: Vec<&str> = found.iter().map(|(name, _)| *name).collect();
    let mut kinds: Vec<String> = found.iter().map(|(_, kind)| format!("{kind:?}")).collect();
    kinds.sort();
    kinds.dedup();
    let verb = if names.len() == 1 { "uses" } else { "use" };
    let plural = if kinds.len() == 1 { "" } else { "s" };
    Some(violation(
        "restricted volume types",
        format!("{} {verb} restricted volume type{plural} {}", named("volume", &names), kinds.join(", ")),
    ))
}

fn non_root(spec: &Value) -> Option<Violation> {
    let of = |context: &Value| context["runAsNonRoot"].as_bool();
    let pod = of(&spec["securityContext"]);
    let who = setters(pod == Some(false), &bad(spec, |container| of(&container["securityContext"]) == Some(false)));
    let silent = bad(spec, |container| of(&container["securityContext"]).is_none());
    let detail = if !who.is_empty() {
        format!("{} must not set securityContext.runAsNonRoot=false", who.join(" and "))
    } else if pod.is_none() && !silent.is_empty() {
        format!("pod or {} must set securityContext.runAsNonRoot=true", named("container", &silent))
    } else {
        return None;
    };
    Some(violation("runAsNonRoot != true", detail))
}

fn user(spec: &Value) -> Option<Violation> {
    let root = |context: &Value| context["runAsUser"] == 0;
    let who = setters(root(&spec["securityContext"]), &bad(spec, |container| root(&container["securityContext"])));
    (!who.is_empty()).then(|| violation("runAsUser=0", format!("{} must not set runAsUser=0", who.join(" and "))))
}

fn seccomp(spec: &Value) -> Option<Violation> {
    let of = |context: &Value| context["seccompProfile"]["type"].as_str().map(str::to_owned);
    let odd = |context: &Value| of(context).filter(|kind| !matches!(kind.as_str(), "RuntimeDefault" | "Localhost"));
    let pod = odd(&spec["securityContext"]);
    let who = setters(pod.is_some(), &bad(spec, |container| odd(&container["securityContext"]).is_some()));
    let silent = bad(spec, |container| of(&container["securityContext"]).is_none());
    let detail = if !who.is_empty() {
        let each = containers(spec).filter_map(|(_, container)| odd(&container["securityContext"]));
        let mut kinds: Vec<String> = each.chain(pod).map(|kind| format!("{kind:?}")).collect();
        kinds.sort();
        kinds.dedup();
        format!("{} must not set securityContext.seccompProfile.type to {}", who.join(" and "), kinds.join(", "))
    } else if of(&spec["securityContext"]).is_none() && !silent.is_empty() {
        let who = named("container", &silent);
        format!("pod or {who} must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\"")
    } else {
        return None;
    };
    Some(violation("seccompProfile", detail))
}

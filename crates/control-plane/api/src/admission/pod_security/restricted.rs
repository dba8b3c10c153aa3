//! Checks that the `restricted` level adds to `baseline`.
//!
//! Violations are ordered by check name and do not repeat those of `baseline`.

use piecework_json::Value;

use super::{
    Violation,
    baseline::{find_forbidden_capabilities, format_forbidden_capabilities},
    containers, find_containers, format_names, format_offenders, violation,
};

const ALLOWED_VOLUME_TYPES: &[&str] = &[
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "image",
    "persistentVolumeClaim",
    "projected",
    "secret",
];

pub(super) fn find_violations(spec: &Value) -> Vec<Violation> {
    [
        check_privilege_escalation(spec),
        check_capabilities(spec),
        check_volumes(spec),
        check_run_as_non_root(spec),
        check_run_as_user(spec),
        check_seccomp(spec),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn check_privilege_escalation(spec: &Value) -> Option<Violation> {
    let names = find_containers(spec, |container| {
        container["securityContext"]["allowPrivilegeEscalation"] != false
    });
    (!names.is_empty()).then(|| {
        let detail = format!(
            "{} must set securityContext.allowPrivilegeEscalation=false",
            format_names("container", &names)
        );
        violation("allowPrivilegeEscalation != false", detail)
    })
}

fn check_capabilities(spec: &Value) -> Option<Violation> {
    let drops_all = |container: &Value| {
        let list = container["securityContext"]["capabilities"]["drop"].as_array();
        list.is_some_and(|list| list.iter().any(|capability| capability == "ALL"))
    };
    let missing_drop = find_containers(spec, |container| !drops_all(container));
    let (adding, capabilities) = find_forbidden_capabilities(spec, &["NET_BIND_SERVICE"]);
    let mut details = Vec::new();
    if !missing_drop.is_empty() {
        details.push(format!(
            "{} must set securityContext.capabilities.drop=[\"ALL\"]",
            format_names("container", &missing_drop)
        ));
    }
    if !adding.is_empty() {
        details.push(format_forbidden_capabilities(&adding, &capabilities));
    }
    (!details.is_empty()).then(|| violation("unrestricted capabilities", details.join("; ")))
}

fn check_volumes(spec: &Value) -> Option<Violation> {
    let mut restricted: Vec<(&str, &str)> = Vec::new();
    for volume in spec["volumes"].as_array().into_iter().flatten() {
        let kinds = volume
            .as_object()
            .into_iter()
            .flatten()
            .filter(|(field, source)| *field != "name" && !source.is_null());
        for (field, _) in kinds.filter(|(field, _)| !ALLOWED_VOLUME_TYPES.contains(&field.as_str()))
        {
            restricted.push((volume["name"].as_str().unwrap_or_default(), field));
        }
    }
    if restricted.is_empty() {
        return None;
    }
    let names: Vec<&str> = restricted.iter().map(|(name, _)| *name).collect();
    let mut kinds: Vec<String> = restricted.iter().map(|(_, kind)| format!("{kind:?}")).collect();
    kinds.sort();
    kinds.dedup();
    let verb = if names.len() == 1 { "uses" } else { "use" };
    let plural = if kinds.len() == 1 { "" } else { "s" };
    Some(violation(
        "restricted volume types",
        format!(
            "{} {verb} restricted volume type{plural} {}",
            format_names("volume", &names),
            kinds.join(", ")
        ),
    ))
}

fn check_run_as_non_root(spec: &Value) -> Option<Violation> {
    let run_as_non_root = |context: &Value| context["runAsNonRoot"].as_bool();
    let pod = run_as_non_root(&spec["securityContext"]);
    let offenders = format_offenders(
        pod == Some(false),
        &find_containers(spec, |container| {
            run_as_non_root(&container["securityContext"]) == Some(false)
        }),
    );
    let unset =
        find_containers(spec, |container| run_as_non_root(&container["securityContext"]).is_none());
    let detail = if !offenders.is_empty() {
        format!("{} must not set securityContext.runAsNonRoot=false", offenders.join(" and "))
    } else if pod.is_none() && !unset.is_empty() {
        format!(
            "pod or {} must set securityContext.runAsNonRoot=true",
            format_names("container", &unset)
        )
    } else {
        return None;
    };
    Some(violation("runAsNonRoot != true", detail))
}

fn check_run_as_user(spec: &Value) -> Option<Violation> {
    let is_root = |context: &Value| context["runAsUser"] == 0;
    let offenders = format_offenders(
        is_root(&spec["securityContext"]),
        &find_containers(spec, |container| is_root(&container["securityContext"])),
    );
    (!offenders.is_empty()).then(|| {
        violation("runAsUser=0", format!("{} must not set runAsUser=0", offenders.join(" and ")))
    })
}

fn check_seccomp(spec: &Value) -> Option<Violation> {
    let profile_type =
        |context: &Value| context["seccompProfile"]["type"].as_str().map(str::to_owned);
    let forbidden = |context: &Value| {
        profile_type(context)
            .filter(|kind| !matches!(kind.as_str(), "RuntimeDefault" | "Localhost"))
    };
    let pod = forbidden(&spec["securityContext"]);
    let offenders = format_offenders(
        pod.is_some(),
        &find_containers(spec, |container| forbidden(&container["securityContext"]).is_some()),
    );
    let unset =
        find_containers(spec, |container| profile_type(&container["securityContext"]).is_none());
    let detail = if !offenders.is_empty() {
        let container_types =
            containers(spec).filter_map(|(_, container)| forbidden(&container["securityContext"]));
        let mut kinds: Vec<String> =
            container_types.chain(pod).map(|kind| format!("{kind:?}")).collect();
        kinds.sort();
        kinds.dedup();
        format!(
            "{} must not set securityContext.seccompProfile.type to {}",
            offenders.join(" and "),
            kinds.join(", ")
        )
    } else if profile_type(&spec["securityContext"]).is_none() && !unset.is_empty() {
        let offenders = format_names("container", &unset);
        format!(
            "pod or {offenders} must set securityContext.seccompProfile.type to \
             \"RuntimeDefault\" or \"Localhost\""
        )
    } else {
        return None;
    };
    Some(violation("seccompProfile", detail))
}

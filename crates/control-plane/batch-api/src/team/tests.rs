//! Tests of the rules for a member's Pods.

#![allow(clippy::unwrap_used)]

use piecework_json::json;

use super::*;
use crate::host_process::IMAGE;

fn find_violations(mut spec: Value) -> String {
    let account = "alice:1001".parse().unwrap();
    confine(&mut spec, &account);
    let pod = json!({"spec": spec});
    [check_confinement(&pod, &account), check_queueing(&pod, "alice")].concat().join("; ")
}

#[test]
fn accounts_need_a_name_and_a_uid() {
    assert_eq!("a@lab:7".parse::<AccountId>().unwrap().to_string(), "a@lab:7");
    for text in ["", "alice", ":7", "alice:", "alice:-1"] {
        assert!(text.parse::<AccountId>().is_err(), "{text}");
    }
}

#[test]
fn allows_what_the_account_can_do() {
    for spec in [
        json!({"volumes": [{"name": "v", "hostPath": {"path": "/"}}]}),
        json!({"containers": [{"securityContext": {"runAsUser": 0}}]}),
        json!({"hostPID": true, "containers": [{"image": IMAGE}]}),
        json!({"tolerations": [{"key": "nvidia.com/gpu", "operator": "Exists"}]}),
    ] {
        assert_eq!(find_violations(spec), "");
    }
}

#[test]
fn names_each_forbidden_field() {
    let debug = |container: Value| json!({"ephemeralContainers": [container]});
    let terms =
        json!({"requiredDuringSchedulingIgnoredDuringExecution": [{"namespaceSelector": {}}]});
    for (spec, field) in [
        (json!({"hostUsers": true}), "hostUsers"),
        (json!({"hostNetwork": true}), "hostNetwork"),
        (json!({"volumes": [{"nfs": {}}]}), "volumes[0].nfs"),
        (json!({"securityContext": {"seccompProfile": {"type": "Localhost"}}}), "seccompProfile"),
        (debug(json!({"securityContext": {"privileged": true}})), "privileged"),
        (debug(json!({"image": "piecework.dev/host"})), "host image"),
        (debug(json!({"volumeMounts": [{"mountPropagation": "HostToContainer"}]})), "Propagation"),
        (debug(json!({"image": IMAGE, "securityContext": {"runAsUser": 0}})), "runAsUser"),
        (json!({"containers": [{"image": IMAGE}, {"image": "a"}]}), "containers[1].image"),
        (json!({"hostUsers": false, "containers": [{"image": IMAGE}]}), "hostUsers"),
        (debug(json!({"image": IMAGE, "lifecycle": {"preStop": {"httpGet": {}}}})), "preStop"),
        (json!({"nodeName": "n"}), "nodeSelector"),
        (json!({"schedulerName": "mine"}), "schedulerName"),
        (json!({"tolerations": [{"operator": "Exists"}]}), "tolerations[0]"),
        (json!({"tolerations": [{"key": "node.kubernetes.io/unschedulable"}]}), "tolerations[0]"),
        (json!({"terminationGracePeriodSeconds": 301}), "terminationGracePeriodSeconds"),
        (json!({"affinity": {"podAntiAffinity": terms}}), "podAntiAffinity"),
    ] {
        let violations = find_violations(spec);
        assert!(violations.contains(field), "{field}: {violations}");
    }
}

#[test]
fn missing_and_tiny_requests_are_raised() {
    for (resources, cpu) in [
        (json!({}), "250m"),
        (json!({"requests": {"cpu": "0"}, "limits": {"cpu": "0"}}), "100m"),
        (json!({"requests": {"cpu": "1m"}, "limits": {"cpu": "8"}}), "100m"),
        (json!({"requests": {"cpu": "1m"}, "limits": {"cpu": "20m"}}), "20m"),
        (json!({"requests": {"cpu": "2"}}), "2"),
    ] {
        let mut spec = json!({"containers": [{"resources": resources}]});
        raise_requests(&mut spec);
        default_requests(&mut spec);
        let requests = &spec["containers"][0]["resources"]["requests"];
        assert_eq!(*requests, json!({"cpu": cpu, "memory": "256Mi"}));
    }
}

#[test]
fn exceptions_replace_only_the_entries_that_they_set() {
    let quota = |name: &str, members: Option<&str>, spec: Value| {
        let mut quota = json!({"kind": "ResourceQuota", "metadata": {"name": name}, "spec": spec});
        piecework_api::meta::set_annotation(&mut quota, policy::MEMBERS_ANNOTATION, members);
        quota
    };
    let sources = [
        quota("all", None, json!({"hard": {"requests.cpu": "2", "pods": "9"}})),
        quota("more", Some("alice, bob"), json!({"hard": {"cpu": "8"}})),
        quota("short", Some("bob"), json!({"hard": {"pods": "1"}, "scopes": ["Terminating"]})),
    ];
    let list_limits = |account: &str| {
        let copies = policy::build_copies(&sources.each_ref(), account);
        Value::from(copies.iter().map(|copy| copy["spec"]["hard"].clone()).collect::<Vec<_>>())
    };
    assert_eq!(list_limits("ali"), json!([{"requests.cpu": "2", "pods": "9"}]));
    assert_eq!(list_limits("alice"), json!([{"cpu": "8"}, {"pods": "9"}]));
    assert_eq!(list_limits("bob"), json!([{"cpu": "8"}, {"pods": "1"}, {"pods": "9"}]));
}

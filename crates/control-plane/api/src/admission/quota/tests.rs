//! Tests for quota usage, scopes and limits.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::{kinds::by_kind, status::Status};

fn quota(hard: Value, used: Value, spec: Value) -> Value {
    let mut quota =
        json!({"metadata": {"name": "q"}, "spec": spec, "status": {"hard": hard, "used": used}});
    quota["spec"]["hard"] = hard;
    quota
}

fn pod(requests: Value, limits: Value) -> Value {
    json!({
        "metadata": {"name": "p"},
        "spec": {
            "containers": [{"name": "c", "resources": {"requests": requests, "limits": limits}}],
        },
    })
}

fn format_amounts(amounts: &Amounts) -> Vec<String> {
    amounts
        .iter()
        .map(|(name, amount)| format!("{name}={}", format_amount(name, *amount)))
        .collect()
}

#[test]
fn terminal_pod_only_counts_as_object() {
    let kind = by_kind("v1", "Pod").unwrap();
    let mut object = pod(
        json!({"cpu": "500m", "memory": "1Gi", "example.com/gpu": "2"}),
        json!({"memory": "2Gi", "example.com/gpu": "2"}),
    );
    object["spec"]["initContainers"] =
        json!([{"name": "i", "resources": {"requests": {"cpu": "2"}}}]);
    assert_eq!(
        format_amounts(&compute_usage(kind, &object)),
        [
            "count/pods=1",
            "cpu=2",
            "limits.example.com/gpu=2",
            "limits.memory=2Gi",
            "memory=1Gi",
            "pods=1",
            "requests.cpu=2",
            "requests.example.com/gpu=2",
            "requests.memory=1Gi"
        ]
    );
    object["status"] = json!({"phase": "Failed"});
    assert_eq!(format_amounts(&compute_usage(kind, &object)), ["count/pods=1"]);
    let job = by_kind("batch/v1", "Job").unwrap();
    assert_eq!(format_amounts(&compute_usage(job, &json!({}))), ["count/jobs.batch=1"]);
    let secret = by_kind("v1", "Secret").unwrap();
    assert_eq!(
        format_amounts(&compute_usage(secret, &json!({}))),
        ["count/secrets=1", "secrets=1"]
    );
}

#[test]
fn charges_and_releases_usage() {
    let kind = by_kind("v1", "Pod").unwrap();
    let object = pod(json!({"cpu": "1"}), json!({}));
    let mut ended = object.clone();
    ended["status"] = json!({"phase": "Succeeded"});
    let quota_with = |pods: &str, cpu: &str| {
        quota(
            json!({"pods": "2", "requests.cpu": "2"}),
            json!({"pods": pods, "requests.cpu": cpu}),
            json!({}),
        )
    };
    // (used before, old, new, used after)
    let rows = [
        (("0", "0"), None, Some(&object), "pods=1,requests.cpu=1"),
        (("1", "1"), Some(&object), Some(&ended), "pods=0,requests.cpu=0"),
        (("1", "1"), Some(&object), None, "pods=0,requests.cpu=0"),
        (("0", "0"), Some(&object), None, "pods=0,requests.cpu=0"),
    ];
    for ((pods, cpu), old, new, expected) in rows {
        let after = charge(&quota_with(pods, cpu), kind, old, new).unwrap().unwrap();
        assert_eq!(format_amounts(&after).join(","), expected);
    }
    assert_eq!(
        charge(&quota_with("2", "2"), kind, Some(&object), Some(&object)),
        Ok(None),
        "nothing changes"
    );
    assert_eq!(
        charge(&quota_with("2", "2"), kind, Some(&ended), None),
        Ok(None),
        "usage was released when the Pod finished"
    );
    assert_eq!(
        charge(&quota_with("1", "1500m"), kind, None, Some(&object)).unwrap_err().to_string(),
        "exceeded quota: q, requested: requests.cpu=1, used: requests.cpu=1500m, limited: \
         requests.cpu=2"
    );
    assert_eq!(
        charge(&quota_with("2", "2"), kind, None, Some(&object)).unwrap_err().to_string(),
        "exceeded quota: q, requested: pods=1,requests.cpu=1, used: pods=2,requests.cpu=2, \
         limited: pods=2,requests.cpu=2"
    );
    let no_requests = pod(json!({}), json!({}));
    assert_eq!(
        check_required_resources(&quota_with("0", "0"), kind, &no_requests)
            .unwrap_err()
            .to_string(),
        "failed quota: q: must specify requests.cpu for: c"
    );
    let over = quota(json!({"pods": "1"}), json!({"pods": "3"}), json!({}));
    assert_eq!(
        format_amounts(&charge(&over, kind, Some(&object), None).unwrap().unwrap()),
        ["pods=2"],
        "releasing usage always succeeds"
    );
}

/// The replacement for a Pod on a lost node needs that Pod's quota.
#[test]
fn releases_overdue_pod_once() {
    let kind = by_kind("v1", "Pod").unwrap();
    let terminating = |uid: &str, grace: i64, phase: &str| {
        let mut pod = pod(json!({"cpu": "1"}), json!({}));
        pod["metadata"] = json!({
            "name": uid,
            "uid": uid,
            "deletionTimestamp": "2026-01-01T00:00:30Z",
            "deletionGracePeriodSeconds": grace,
        });
        pod["status"] = json!({"phase": phase});
        pod
    };
    let mut active = pod(json!({"cpu": "1"}), json!({}));
    active["metadata"]["uid"] = json!("stays");
    let pods = [
        terminating("a", 30, "Running"),
        terminating("b", 30, "Pending"),
        terminating("slow", 60, "Running"),
        terminating("ended", 30, "Failed"),
        active,
    ];
    let hard = json!({"pods": "5", "count/pods": "9", "requests.cpu": "5"});
    let mut quota =
        quota(hard, json!({"pods": "4", "count/pods": "5", "requests.cpu": "4"}), json!({}));
    // (time, UIDs in the annotation)
    for (now, expected) in
        [("00:01:00", Value::Null), ("00:01:31", json!("a,b,slow")), ("00:01:01", json!("a,b"))]
    {
        release_overdue_pods(&mut quota, &pods, format!("2026-01-01T{now}Z").parse().unwrap());
        assert_eq!(quota["metadata"]["annotations"][RELEASED_PODS_ANNOTATION], expected, "{now}");
    }
    assert_eq!(
        format_amounts(&compute_charged_usage(&quota, kind, Some(&pods[0]))),
        ["count/pods=1"]
    );
    assert_eq!(
        format_amounts(&compute_charged_usage(&quota, kind, Some(&pods[2]))),
        ["count/pods=1", "pods=1", "requests.cpu=1"]
    );
    // When a released Pod finishes or is removed, even with a different grace period, only
    // `count/pods` can change.
    let mut forced = terminating("a", 0, "Running");
    forced["metadata"]["deletionTimestamp"] = json!("2026-01-01T09:00:00Z");
    assert_eq!(
        charge(&quota, kind, Some(&pods[0]), Some(&terminating("a", 30, "Failed"))),
        Ok(None)
    );
    assert_eq!(
        format_amounts(&charge(&quota, kind, Some(&forced), None).unwrap().unwrap()),
        ["count/pods=4", "pods=4", "requests.cpu=4"]
    );
    release_overdue_pods(&mut quota, &pods[3..], "2026-01-01T10:00:00Z".parse().unwrap());
    assert_eq!(quota["metadata"]["annotations"], json!({}));
}

#[test]
fn scopes_select_pods() {
    let kind = by_kind("v1", "Pod").unwrap();
    let plain = pod(json!({}), json!({}));
    let mut urgent = pod(json!({"cpu": "1"}), json!({}));
    urgent["spec"]["priorityClassName"] = json!("high");
    urgent["spec"]["activeDeadlineSeconds"] = json!(5);
    let selector = |operator: &str, values: Value| {
        json!({
            "scopeSelector": {
                "matchExpressions": [{
                    "scopeName": "PriorityClass",
                    "operator": operator,
                    "values": values,
                }],
            },
        })
    };
    // (spec, counts plain, counts urgent)
    let rows = [
        (json!({}), true, true),
        (json!({"scopes": ["Terminating"]}), false, true),
        (json!({"scopes": ["NotTerminating"]}), true, false),
        (json!({"scopes": ["BestEffort"]}), true, false),
        (json!({"scopes": ["NotBestEffort"]}), false, true),
        (json!({"scopes": ["NotBestEffort", "NotTerminating"]}), false, false),
        (json!({"scopes": ["PriorityClass"]}), false, true),
        (json!({"scopes": ["CrossNamespacePodAffinity"]}), false, false),
        (selector("In", json!(["high", "low"])), false, true),
        (selector("NotIn", json!(["high"])), true, false),
        (selector("Exists", json!([])), false, true),
        (selector("DoesNotExist", json!([])), true, false),
    ];
    for (spec, counts_plain, counts_urgent) in rows {
        let quota = quota(json!({"pods": "1"}), json!({}), spec.clone());
        assert_eq!(
            (matches_scopes(&quota, kind, &plain), matches_scopes(&quota, kind, &urgent)),
            (counts_plain, counts_urgent),
            "{spec}"
        );
    }
    let scoped = quota(json!({"count/secrets": "1"}), json!({}), json!({"scopes": ["BestEffort"]}));
    assert!(!matches_scopes(&scoped, by_kind("v1", "Secret").unwrap(), &json!({})));
}

#[test]
fn detects_increased_capacity() {
    let quota_with =
        |hard: &str, used: &str| quota(json!({"pods": hard}), json!({"pods": used}), json!({}));
    let rows = [
        (quota_with("2", "2"), Some(quota_with("2", "1")), true),
        (quota_with("2", "2"), Some(quota_with("3", "2")), true),
        (quota_with("2", "1"), Some(quota_with("2", "2")), false),
        (quota_with("2", "2"), Some(quota_with("2", "2")), false),
        (quota_with("2", "2"), None, true),
        (quota_with("2", "2"), Some(quota(json!({}), json!({}), json!({}))), true),
    ];
    for (before, after, expected) in rows {
        assert_eq!(has_more_capacity(&before, after.as_ref()), expected, "{before} {after:?}");
    }
}

#[test]
fn recorded_usage_requires_every_limit() {
    let hard = json!({"pods": "2", "requests.memory": "1Gi", "piecework.dev/storage": "9Gi"});
    let object = quota(hard, json!({"pods": "1"}), json!({}));
    assert!(!has_recorded_usage(&object));
    let used = Amounts::from([
        ("requests.memory".to_owned(), Quantity::parse("512Mi").unwrap()),
        ("other".to_owned(), unit_quantity()),
    ]);
    let status = build_status(&object, &used);
    assert_eq!(
        status,
        json!({
            "hard": {"pods": "2", "requests.memory": "1Gi"},
            "used": {"pods": "0", "requests.memory": "512Mi"},
        })
    );
    assert!(has_recorded_usage(&json!({"spec": object["spec"], "status": status})));
}

#[test]
fn formats_bytes_with_shortest_suffix() {
    for text in ["1Gi", "600Mi", "1536Mi", "1000Mi", "800M", "3G", "100k", "0", "1023"] {
        assert_eq!(format_amount("requests.memory", Quantity::parse(text).unwrap()), text);
    }
    assert_eq!(format_amount("requests.cpu", Quantity::parse("1024").unwrap()), "1024");
}

#[test]
fn lists_containers_missing_resources_in_order() {
    let quota = quota(
        json!({"limits.cpu": "2", "requests.memory": "1Gi"}),
        json!({"limits.cpu": "0", "requests.memory": "0"}),
        json!({}),
    );
    let mut object = pod(json!({"memory": "1"}), json!({}));
    object["spec"]["initContainers"] = json!([{"name": "b"}, {"name": "a"}]);
    let kind = by_kind("v1", "Pod").unwrap();
    let expected = "failed quota: q: must specify limits.cpu for: a,b,c; requests.memory for: a,b";
    assert_eq!(check_required_resources(&quota, kind, &object).unwrap_err().to_string(), expected);
    let mut scoped = quota.clone();
    scoped["spec"]["scopes"] = json!(["Terminating"]);
    assert_eq!(
        check_required_resources(&scoped, kind, &object),
        Ok(()),
        "a quota that does not count the Pod"
    );
    assert_eq!(
        check_required_resources(&quota, by_kind("batch/v1", "Job").unwrap(), &object),
        Ok(())
    );
}

#[test]
fn exceeded_quota_round_trips_through_a_status() {
    let [quota, requested, used, limited] =
        ["q", "cpu=1,pods=1", "cpu=2,pods=2", "cpu=2,pods=2"].map(String::from);
    let detail = QuotaError::Exceeded { quota, requested, used, limited }.to_string();
    let message = Status::forbidden(by_kind("v1", "Pod").unwrap(), "p", &detail).message;
    assert_eq!(Status::strip_forbidden_prefix(&message), detail);
    assert_eq!(QuotaError::parse_shortage(&message), Some("q, requested: cpu=1,pods=1"));
    assert_eq!(QuotaError::parse_exceeded_quota(&message), Some("q"));

    let other = QuotaError::MissingResources { quota: "q".into(), missing: vec!["cpu".into()] };
    assert_eq!(QuotaError::parse_exceeded_quota(&other.to_string()), None);
}

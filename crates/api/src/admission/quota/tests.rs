//! Tables of what a quota counts, charges and refuses.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::kinds::by_kind;

fn quota(hard: Value, used: Value, spec: Value) -> Value {
    let mut quota = json!({"metadata": {"name": "q"}, "spec": spec, "status": {"hard": hard, "used": used}});
    quota["spec"]["hard"] = hard;
    quota
}

fn pod(requests: Value, limits: Value) -> Value {
    json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "resources": {"requests": requests, "limits": limits}}]}})
}

fn texts(amounts: &Amounts) -> Vec<String> {
    amounts.iter().map(|(name, amount)| format!("{name}={}", print(name, *amount))).collect()
}

#[test]
fn a_running_pod_uses_what_it_asks_for_and_an_ended_one_only_its_name() {
    let kind = by_kind("v1", "Pod").unwrap();
    let mut object = pod(json!({"cpu": "500m", "memory": "1Gi", "example.com/gpu": "2"}), json!({"memory": "2Gi", "example.com/gpu": "2"}));
    object["spec"]["initContainers"] = json!([{"name": "i", "resources": {"requests": {"cpu": "2"}}}]);
    assert_eq!(
        texts(&usage(kind, &object)),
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
    assert_eq!(texts(&usage(kind, &object)), ["count/pods=1"]);
    let job = by_kind("batch/v1", "Job").unwrap();
    assert_eq!(texts(&usage(job, &json!({}))), ["count/jobs.batch=1"]);
    let secret = by_kind("v1", "Secret").unwrap();
    assert_eq!(texts(&usage(secret, &json!({}))), ["count/secrets=1", "secrets=1"]);
}

#[test]
fn room_is_charged_and_given_back() {
    let kind = by_kind("v1", "Pod").unwrap();
    let object = pod(json!({"cpu": "1"}), json!({}));
    let mut ended = object.clone();
    ended["status"] = json!({"phase": "Succeeded"});
    let with =
        |pods: &str, cpu: &str| quota(json!({"pods": "2", "requests.cpu": "2"}), json!({"pods": pods, "requests.cpu": cpu}), json!({}));
    // (used before, old, new, used after)
    let rows = [
        (("0", "0"), None, Some(&object), "pods=1,requests.cpu=1"),
        (("1", "1"), Some(&object), Some(&ended), "pods=0,requests.cpu=0"),
        (("1", "1"), Some(&object), None, "pods=0,requests.cpu=0"),
        (("0", "0"), Some(&object), None, "pods=0,requests.cpu=0"),
    ];
    for ((pods, cpu), old, new, expected) in rows {
        let after = charge(&with(pods, cpu), kind, old, new).unwrap().unwrap();
        assert_eq!(texts(&after).join(","), expected);
    }
    assert_eq!(charge(&with("2", "2"), kind, Some(&object), Some(&object)), Ok(None), "nothing changes");
    assert_eq!(charge(&with("2", "2"), kind, Some(&ended), None), Ok(None), "it gave back its share when it ended");
    assert_eq!(
        charge(&with("1", "1500m"), kind, None, Some(&object)).unwrap_err().to_string(),
        "exceeded quota: q, requested: requests.cpu=1, used: requests.cpu=1500m, limited: requests.cpu=2"
    );
    assert_eq!(
        charge(&with("2", "2"), kind, None, Some(&object)).unwrap_err().to_string(),
        "exceeded quota: q, requested: pods=1,requests.cpu=1, used: pods=2,requests.cpu=2, limited: pods=2,requests.cpu=2"
    );
    let silent = pod(json!({}), json!({}));
    assert_eq!(stated(&with("0", "0"), kind, &silent).unwrap_err().to_string(), "failed quota: q: must specify requests.cpu for: c");
    let over = quota(json!({"pods": "1"}), json!({"pods": "3"}), json!({}));
    assert_eq!(texts(&charge(&over, kind, Some(&object), None).unwrap().unwrap()), ["pods=2"], "giving back is never refused");
}

/// Its node is lost: who replaces it needs the room.
#[test]
fn a_pod_that_should_be_gone_is_written_off_once() {
    let kind = by_kind("v1", "Pod").unwrap();
    let going = |uid: &str, grace: i64, phase: &str| {
        let mut pod = pod(json!({"cpu": "1"}), json!({}));
        pod["metadata"] =
            json!({"name": uid, "uid": uid, "deletionTimestamp": "2026-01-01T00:00:30Z", "deletionGracePeriodSeconds": grace});
        pod["status"] = json!({"phase": phase});
        pod
    };
    let mut stays = pod(json!({"cpu": "1"}), json!({}));
    stays["metadata"]["uid"] = json!("stays");
    let pods = [going("a", 30, "Running"), going("b", 30, "Pending"), going("slow", 60, "Running"), going("ended", 30, "Failed"), stays];
    let hard = json!({"pods": "5", "count/pods": "9", "requests.cpu": "5"});
    let mut quota = quota(hard, json!({"pods": "4", "count/pods": "5", "requests.cpu": "4"}), json!({}));
    // (time, UIDs in the note)
    for (now, noted) in [("00:01:00", Value::Null), ("00:01:31", json!("a,b,slow")), ("00:01:01", json!("a,b"))] {
        write_off(&mut quota, &pods, format!("2026-01-01T{now}Z").parse().unwrap());
        assert_eq!(quota["metadata"]["annotations"][WRITTEN_OFF], noted, "{now}");
    }
    assert_eq!(texts(&share(&quota, kind, Some(&pods[0]))), ["count/pods=1"]);
    assert_eq!(texts(&share(&quota, kind, Some(&pods[2]))), ["count/pods=1", "pods=1", "requests.cpu=1"]);
    // It ends after all, or goes, also with another grace period: only its name becomes free.
    let mut forced = going("a", 0, "Running");
    forced["metadata"]["deletionTimestamp"] = json!("2026-01-01T09:00:00Z");
    assert_eq!(charge(&quota, kind, Some(&pods[0]), Some(&going("a", 30, "Failed"))), Ok(None));
    assert_eq!(texts(&charge(&quota, kind, Some(&forced), None).unwrap().unwrap()), ["count/pods=4", "pods=4", "requests.cpu=4"]);
    write_off(&mut quota, &pods[3..], "2026-01-01T10:00:00Z".parse().unwrap());
    assert_eq!(quota["metadata"]["annotations"], json!({}));
}

#[test]
fn scopes_choose_pods() {
    let kind = by_kind("v1", "Pod").unwrap();
    let plain = pod(json!({}), json!({}));
    let mut urgent = pod(json!({"cpu": "1"}), json!({}));
    urgent["spec"]["priorityClassName"] = json!("high");
    urgent["spec"]["activeDeadlineSeconds"] = json!(5);
    let selector = |operator: &str, values: Value| json!({"scopeSelector": {"matchExpressions": [{"scopeName": "PriorityClass", "operator": operator, "values": values}]}});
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
        assert_eq!((counts(&quota, kind, &plain), counts(&quota, kind, &urgent)), (counts_plain, counts_urgent), "{spec}");
    }
    let scoped = quota(json!({"count/secrets": "1"}), json!({}), json!({"scopes": ["BestEffort"]}));
    assert!(!counts(&scoped, by_kind("v1", "Secret").unwrap(), &json!({})));
}

#[test]
fn more_room_is_seen() {
    let with = |hard: &str, used: &str| quota(json!({"pods": hard}), json!({"pods": used}), json!({}));
    let rows = [
        (with("2", "2"), Some(with("2", "1")), true),
        (with("2", "2"), Some(with("3", "2")), true),
        (with("2", "1"), Some(with("2", "2")), false),
        (with("2", "2"), Some(with("2", "2")), false),
        (with("2", "2"), None, true),
        (with("2", "2"), Some(quota(json!({}), json!({}), json!({}))), true),
    ];
    for (before, after, expected) in rows {
        assert_eq!(has_more_room(&before, after.as_ref()), expected, "{before} {after:?}");
    }
}

#[test]
fn a_quota_is_counted_when_every_limit_has_its_amount() {
    let object = quota(json!({"pods": "2", "requests.memory": "1Gi"}), json!({"pods": "1"}), json!({}));
    assert!(!counted(&object));
    let used = Amounts::from([("requests.memory".to_owned(), Quantity::parse("512Mi").unwrap()), ("other".to_owned(), one())]);
    let status = status(&object, &used);
    assert_eq!(status, json!({"hard": {"pods": "2", "requests.memory": "1Gi"}, "used": {"pods": "0", "requests.memory": "512Mi"}}));
    assert!(counted(&json!({"spec": object["spec"], "status": status})));
}

#[test]
fn bytes_are_written_as_people_write_them() {
    for text in ["1Gi", "600Mi", "1536Mi", "1000Mi", "800M", "3G", "100k", "0", "1023"] {
        assert_eq!(print("requests.memory", Quantity::parse(text).unwrap()), text);
    }
    assert_eq!(print("requests.cpu", Quantity::parse("1024").unwrap()), "1024");
}

#[test]
fn containers_that_do_not_state_an_amount_are_named_in_order() {
    let quota = quota(json!({"limits.cpu": "2", "requests.memory": "1Gi"}), json!({"limits.cpu": "0", "requests.memory": "0"}), json!({}));
    let mut object = pod(json!({"memory": "1"}), json!({}));
    object["spec"]["initContainers"] = json!([{"name": "b"}, {"name": "a"}]);
    let kind = by_kind("v1", "Pod").unwrap();
    let refused = "failed quota: q: must specify limits.cpu for: a,b,c; requests.memory for: a,b";
    assert_eq!(stated(&quota, kind, &object).unwrap_err().to_string(), refused);
    let mut scoped = quota.clone();
    scoped["spec"]["scopes"] = json!(["Terminating"]);
    assert_eq!(stated(&scoped, kind, &object), Ok(()), "a quota that does not count the Pod");
    assert_eq!(stated(&quota, by_kind("batch/v1", "Job").unwrap(), &object), Ok(()));
}

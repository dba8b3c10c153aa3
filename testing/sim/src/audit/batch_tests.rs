//! Checks that the auditors of batches reject wrong histories.

use serde_json::{Value, json};

use super::{Audit, JOBS, PODS, object::TRACKING_FINALIZER};

fn build_job(completed: Option<&str>, failed: i64, retries: &str) -> (&'static str, Value) {
    let retries =
        json!({"type": "piecework.dev/RetryingItems", "status": "True", "message": retries});
    let job = json!({
        "metadata": {"uid": "job", "annotations": {"piecework.dev/batch": "2"}},
        "spec": {"completionMode": "Indexed", "completions": 2, "backoffLimitPerIndex": 2},
        "status": {
            "completedIndexes": completed,
            "succeeded": completed.iter().len(),
            "failed": failed,
            "conditions": [retries],
        },
    });
    (JOBS, job)
}

fn build_pod(progress: &str, finalizers: &[&str]) -> (&'static str, Value) {
    let progress =
        json!({"type": "piecework.dev/BatchProgress", "status": "True", "message": progress});
    let pod = json!({
        "metadata": {
            "uid": "pod",
            "annotations": {"piecework.dev/batch-indexes": "0-1"},
            "finalizers": finalizers,
            "ownerReferences": [{"kind": "Job", "uid": "job", "controller": true}],
        },
        "status": {"phase": "Failed", "conditions": [progress]},
    });
    (PODS, pod)
}

/// Returns the invariant that `writes` violate, after item 0 has succeeded and item 1 has failed.
fn find_violation(writes: &[&(&'static str, Value)]) -> Option<&'static str> {
    let mut audit = Audit::default();
    let start = [build_job(None, 0, ""), build_pod("succeeded=0 failed=1", &[TRACKING_FINALIZER])];
    start.iter().chain(writes.iter().copied()).find_map(|(key, value)| {
        let before = audit.objects.get(*key).map(|(_, value)| value.clone());
        let result = audit.check_change(key, before.as_deref(), Some(value));
        audit.objects.insert((*key).to_owned(), (0, value.clone().into()));
        result.err().map(|violation| violation.invariant)
    })
}

#[test]
fn detects_miscounted_items() {
    let counted = build_job(Some("0"), 1, "failures=1 indexes=1");
    let untracked = build_pod("succeeded=0 failed=1", &[]);
    assert_eq!(find_violation(&[&counted, &untracked]), None);
    for partial in [build_job(Some("0"), 0, ""), build_job(None, 1, "failures=1 indexes=1")] {
        let violation = find_violation(&[&partial, &untracked]);
        assert_eq!(violation, Some("a batch is counted before finalizer removal"));
    }
    for (write, invariant) in [
        (build_pod("succeeded=0", &[]), "a batch's results are permanent"),
        (build_job(Some("1"), 1, ""), "a completed item was reported as succeeded"),
        (build_job(Some("0"), 1, ""), "an item's failure count never decreases"),
        (build_job(Some("0"), 2, "failures=1 indexes=1"), "an attempt of an item is counted once"),
        (
            build_job(Some("0"), 2, "failures=2 indexes=1"),
            "a counted failure of an item was reported",
        ),
    ] {
        assert_eq!(find_violation(&[&counted, &write]), Some(invariant));
    }
}

#[test]
fn detects_released_items_that_are_taken_back() {
    let build = |rest| build_pod(&format!("succeeded=0 failed=1 {rest}"), &[TRACKING_FINALIZER]);
    let released = build("released=2");
    assert_eq!(find_violation(&[&released]), None);
    for rest in ["", "released=2 running=2"] {
        let violation = find_violation(&[&released, &build(rest)]);
        assert_eq!(violation, Some("a batch never takes back a released item"));
    }
}

#[test]
fn reads_evenly_spaced_items() {
    let build = |items| build_pod(&format!("succeeded={items} failed=1"), &[TRACKING_FINALIZER]);
    let spaced = build("0-6:2");
    assert_eq!(find_violation(&[&spaced, &build("0,2,4,6,7")]), None);
    let violation = find_violation(&[&spaced, &build("0,2,6")]);
    assert_eq!(violation, Some("a batch's results are permanent"));
}

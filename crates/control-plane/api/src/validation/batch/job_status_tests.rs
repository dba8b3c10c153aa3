//! Tests for Job status validation.

use piecework_json::{Value, json};

use super::job_tests::kind;
use crate::validation::{
    fixtures::{assert_errors, error_strings, job, with_changes},
    validate_status_update,
};

#[test]
fn status_writes() {
    let start = "2026-11-23T17:00:00Z";
    let condition = |kind: &str| json!({"type": kind, "status": "True"});
    let complete = json!([condition("SuccessCriteriaMet"), condition("Complete")]);
    let failed = json!([condition("FailureTarget"), condition("Failed")]);
    let rows: Vec<(&str, Value, Value, Vec<&str>)> = vec![
        (
            "running",
            json!({}),
            json!({
                "startTime": start,
                "active": 1,
                "ready": 1,
                "terminating": 0,
                "uncountedTerminatedPods": {},
            }),
            vec![],
        ),
        (
            "complete",
            json!({"startTime": start}),
            json!({
                "startTime": start,
                "completionTime": start,
                "succeeded": 1,
                "conditions": complete,
            }),
            vec![],
        ),
        (
            "failed",
            json!({"startTime": start}),
            json!({"startTime": start, "failed": 1, "conditions": failed}),
            vec![],
        ),
        (
            "negative",
            json!({}),
            json!({"active": -1, "ready": -2}),
            vec!["status.active: Invalid value: -1", "status.ready: Invalid value: -2"],
        ),
        (
            "uids",
            json!({}),
            json!({"uncountedTerminatedPods": {"succeeded": ["a", ""], "failed": ["a"]}}),
            vec![
                "status.uncountedTerminatedPods.succeeded[1]: Invalid",
                "status.uncountedTerminatedPods.failed[0]: Duplicate value: \"a\"",
            ],
        ),
        (
            "ready above active",
            json!({}),
            json!({"active": 1, "ready": 2}),
            vec!["status.ready: Invalid value: 2"],
        ),
        (
            "finished with Pods",
            json!({"startTime": start}),
            json!({
                "startTime": start,
                "active": 1,
                "terminating": 1,
                "uncountedTerminatedPods": {"failed": ["a"]},
                "conditions": failed,
            }),
            vec![
                "status.active: Invalid",
                "status.uncountedTerminatedPods: Invalid",
                "status.terminating: Invalid",
            ],
        ),
        (
            "finished without start",
            json!({}),
            json!({"conditions": failed}),
            vec!["status.startTime: Required"],
        ),
        (
            "complete without time",
            json!({}),
            json!({"startTime": start, "conditions": complete}),
            vec!["status.completionTime: Required"],
        ),
        (
            "time without complete",
            json!({}),
            json!({"startTime": start, "completionTime": start}),
            vec!["status.completionTime: Invalid"],
        ),
        (
            "ends before it starts",
            json!({}),
            json!({
                "startTime": start,
                "completionTime": "2026-11-23T16:00:00Z",
                "conditions": complete,
            }),
            vec![
                "status.completionTime: Invalid value: \"2026-11-23T16:00:00Z\": must be equal to \
                 or after `startTime`",
            ],
        ),
        (
            "failed without target",
            json!({}),
            json!({"startTime": start, "conditions": [condition("Failed")]}),
            vec!["status.conditions: Invalid"],
        ),
        (
            "complete without criteria",
            json!({}),
            json!({
                "startTime": start,
                "completionTime": start,
                "conditions": [condition("Complete")],
            }),
            vec!["status.conditions: Invalid"],
        ),
        (
            "both success and failure",
            json!({}),
            json!({
                "startTime": start,
                "conditions": [condition("SuccessCriteriaMet"), condition("FailureTarget")],
            }),
            vec!["status.conditions: Invalid"],
        ),
        (
            "terminal conditions removed",
            json!({"startTime": start, "conditions": failed}),
            json!({"startTime": start, "conditions": []}),
            vec![
                "status.conditions: Invalid value: cannot disable the terminal Failed=True \
                 condition",
                "status.conditions: Invalid value: cannot disable the terminal FailureTarget=True \
                 condition",
            ],
        ),
        (
            "counters shrink",
            json!({"failed": 2, "succeeded": 2}),
            json!({"failed": 1, "succeeded": 1}),
            vec!["status.failed: Invalid value: 1", "status.succeeded: Invalid value: 1"],
        ),
        (
            "start changes",
            json!({"startTime": start}),
            json!({}),
            vec![
                "status.startTime: Invalid value: null: field is immutable for unsuspended job \
                 once set",
            ],
        ),
        (
            "end changes",
            json!({"startTime": start, "completionTime": start, "conditions": complete}),
            json!({
                "startTime": start,
                "completionTime": "2026-11-23T18:00:00Z",
                "conditions": complete,
            }),
            vec![
                "status.completionTime: Invalid value: \"2026-11-23T18:00:00Z\": field is \
                 immutable",
            ],
        ),
        (
            "start changes with the resumption",
            json!({"startTime": start, "conditions": [condition("Suspended")]}),
            json!({
                "startTime": "2026-11-23T18:00:00Z",
                "conditions": [{"type": "Suspended", "status": "False"}],
            }),
            vec![],
        ),
        (
            "indexes of a plain Job",
            json!({}),
            json!({"completedIndexes": "0"}),
            vec!["status.completedIndexes: Invalid"],
        ),
        (
            "malformed indexes",
            json!({}),
            json!({"completedIndexes": "x"}),
            vec!["status.completedIndexes: Invalid", "status.completedIndexes: Invalid"],
        ),
        (
            "failed indexes",
            json!({}),
            json!({"failedIndexes": ""}),
            vec!["status.failedIndexes: Invalid"],
        ),
        (
            "an old inconsistency",
            json!({"active": 1, "ready": 2}),
            json!({"active": 1, "ready": 2, "failed": 1}),
            vec![],
        ),
        (
            "other conditions",
            json!({}),
            json!({"conditions": [{"type": "Mine", "status": "True"}]}),
            vec![],
        ),
    ];
    for (case, before, after, expected) in rows {
        let old = with_changes(job(), &[("/status", before)]);
        let new = with_changes(job(), &[("/status", after)]);
        assert_errors(
            error_strings(validate_status_update(kind(), &new, &old, &[])),
            &expected,
            case,
        );
    }
    /// (case, completions, parallelism, old status, new status, expected error prefixes)
    type Row = (&'static str, i32, i32, Value, Value, Vec<&'static str>);
    let rows: Vec<Row> = vec![
        (
            "scaled down",
            3,
            3,
            json!({"completedIndexes": "0,4", "succeeded": 2}),
            json!({"completedIndexes": "0", "succeeded": 1}),
            vec![],
        ),
        (
            "overlap beyond the present completions",
            2,
            2,
            json!({"completedIndexes": "0,4", "succeeded": 2}),
            json!({"completedIndexes": "0,4", "failedIndexes": "0", "succeeded": 2}),
            vec![
                "status.failedIndexes: Invalid value: \"0\": failedIndexes and completedIndexes \
                 overlap at index: 0",
            ],
        ),
        (
            "scaled down, then less parallelism",
            3,
            1,
            json!({"completedIndexes": "0,4", "succeeded": 2}),
            json!({"completedIndexes": "0", "succeeded": 1}),
            vec![],
        ),
        (
            "not scaled down",
            5,
            1,
            json!({"completedIndexes": "0,4", "succeeded": 2}),
            json!({"completedIndexes": "0", "succeeded": 1}),
            vec!["status.succeeded: Invalid value: 1"],
        ),
        (
            "both completed and failed",
            5,
            1,
            json!({}),
            json!({"completedIndexes": "0-3", "succeeded": 4, "failedIndexes": "3,4"}),
            vec!["status.failedIndexes: Invalid"],
        ),
        ("failed indexes", 5, 1, json!({}), json!({"failedIndexes": ""}), vec![]),
        (
            "above the limit",
            5,
            1,
            json!({}),
            json!({"completedIndexes": "5"}),
            vec!["status.completedIndexes: Invalid"],
        ),
    ];
    for (case, completions, parallelism, before, after, expected) in rows {
        let spec = [
            ("/spec/completionMode", json!("Indexed")),
            ("/spec/completions", json!(completions)),
            ("/spec/parallelism", json!(parallelism)),
            ("/spec/backoffLimitPerIndex", json!(1)),
        ];
        let indexed = with_changes(job(), &spec);
        let old = with_changes(indexed.clone(), &[("/status", before)]);
        let new = with_changes(indexed, &[("/status", after)]);
        assert_errors(
            error_strings(validate_status_update(kind(), &new, &old, &[])),
            &expected,
            case,
        );
    }
    let suspended = with_changes(
        job(),
        &[("/spec/suspend", json!(true)), ("/status", json!({"startTime": start}))],
    );
    assert_errors(
        error_strings(validate_status_update(
            kind(),
            &with_changes(suspended.clone(), &[("/status", json!({}))]),
            &suspended,
            &[],
        )),
        &[],
        "suspend clears startTime",
    );
}

//! Tests for table output.
#![allow(clippy::unwrap_used)]

use piecework_api::kinds::{by_kind, kinds};

use super::*;

fn now() -> Timestamp {
    "2026-11-23T17:00:00Z".parse().unwrap()
}

fn cells(api_version: &str, kind: &str, object: Value) -> Vec<Value> {
    build_row(by_kind(api_version, kind).unwrap(), &object, now()).0
}

#[test]
fn cell_count_matches_columns() {
    for kind in kinds() {
        let columns = build_columns(kind);
        for object in [
            json!({}),
            json!({"metadata": {"name": "x", "creationTimestamp": "2026-11-23T16:58:00Z"}}),
        ] {
            assert_eq!(
                columns.as_array().unwrap().len(),
                build_row(kind, &object, now()).0.len(),
                "{}",
                kind.kind
            );
        }
        let has_name = columns.as_array().unwrap().iter().any(|c| c["name"] == "Name");
        assert!(has_name, "{}", kind.kind);
        let has_descriptions = columns.as_array().unwrap().iter().all(|c| {
            c["description"]
                .as_str()
                .is_some_and(|text| !text.is_empty() && !text.starts_with("io.k8s."))
        });
        assert!(has_descriptions, "{columns}");
    }
}

#[test]
fn column_names() {
    for (api_version, kind, expected) in [
        (
            "batch/v1",
            "Job",
            "Name,Status,Completions,Duration,Age,w:Containers,w:Images,w:Selector",
        ),
        (
            "batch/v1",
            "CronJob",
            "Name,Schedule,Timezone,Suspend,Active,Last \
             Schedule,Age,w:Containers,w:Images,w:Selector",
        ),
        (
            "v1",
            "Pod",
            "Name,Ready,Status,Restarts,Age,w:IP,w:Node,w:Nominated Node,w:Readiness Gates",
        ),
        (
            "v1",
            "Node",
            "Name,Status,Roles,Age,Version,w:Internal-IP,w:External-IP,w:OS-Image,w:Kernel-Version,w:Container-Runtime",
        ),
        (
            "v1",
            "Event",
            "Last Seen,Type,Reason,Object,w:Subobject,w:Source,Message,w:First Seen,w:Count,w:Name",
        ),
        ("v1", "Namespace", "Name,Status,Age"),
        ("v1", "ConfigMap", "Name,Data,Age"),
        ("v1", "PodTemplate", "Name,Containers,Images,Pod Labels"),
        ("v1", "Secret", "Name,Type,Data,Age"),
        ("v1", "ServiceAccount", "Name,Secrets,Age"),
        ("coordination.k8s.io/v1", "Lease", "Name,Holder,Age"),
    ] {
        let columns = build_columns(by_kind(api_version, kind).unwrap());
        let names: Vec<String> = columns
            .as_array()
            .unwrap()
            .iter()
            .map(|c| {
                format!(
                    "{}{}",
                    if c["priority"] == 1 { "w:" } else { "" },
                    c["name"].as_str().unwrap()
                )
            })
            .collect();
        assert_eq!(names.join(","), expected);
    }
    assert_eq!(build_columns(by_kind("v1", "Pod").unwrap())[0]["format"], "name");
}

/// Most columns use the description of the field they show.
#[test]
fn column_descriptions() {
    let descriptions: Value =
        serde_json::from_str(include_str!("../../schema/descriptions.json")).unwrap();
    for (kind, column, definition, field) in [
        ("Job", "Name", "apimachinery.pkg.apis.meta.v1.ObjectMeta", "name"),
        ("Job", "Age", "apimachinery.pkg.apis.meta.v1.ObjectMeta", "creationTimestamp"),
        ("Job", "Completions", "api.batch.v1.JobStatus", "succeeded"),
        ("Job", "Selector", "api.batch.v1.JobSpec", "selector"),
        ("CronJob", "Schedule", "api.batch.v1.CronJobSpec", "schedule"),
        ("CronJob", "Timezone", "api.batch.v1.CronJobSpec", "timeZone"),
        ("CronJob", "Suspend", "api.batch.v1.CronJobSpec", "suspend"),
        ("CronJob", "Active", "api.batch.v1.CronJobStatus", "active"),
        ("CronJob", "Last Schedule", "api.batch.v1.CronJobStatus", "lastScheduleTime"),
    ] {
        let columns = build_columns(by_kind("batch/v1", kind).unwrap());
        let actual =
            columns.as_array().unwrap().iter().find(|actual| actual["name"] == column).unwrap();
        let text =
            descriptions["definitions"][format!("io.k8s.{definition}")][1][field].as_u64().unwrap();
        assert_eq!(actual["description"], descriptions["texts"][text as usize], "{kind} {column}");
    }
}

#[test]
fn only_commands_are_waiting_or_cancelled() {
    let cancelled = json!([{"type": "Failed", "status": "True", "reason": "Cancelled"}]);
    for (status, expected) in [
        (json!({"active": 1, "ready": 0}), ["Waiting", "Running"]),
        (json!({"active": 2, "ready": 1}), ["Running", "Running"]),
        (json!({"conditions": cancelled}), ["Cancelled", "Failed"]),
    ] {
        let actual = ["true", "false"].map(|is_command| {
            let metadata =
                json!({"name": "j", "annotations": {"piecework.dev/command": is_command}});
            cells("batch/v1", "Job", json!({"metadata": metadata, "status": status}))[1].clone()
        });
        assert_eq!(actual, expected);
    }
}

#[test]
fn only_the_duration_of_a_command_ends_with_its_failure() {
    let failure =
        json!({"type": "Failed", "status": "True", "lastTransitionTime": "2026-11-23T16:30:02Z"});
    let status = json!({"startTime": "2026-11-23T16:30:00Z", "conditions": [failure]});
    let durations = ["true", "false"].map(|is_command| {
        let metadata = json!({"name": "j", "annotations": {"piecework.dev/command": is_command}});
        cells("batch/v1", "Job", json!({"metadata": metadata, "status": status}))[3].clone()
    });
    assert_eq!(durations, ["2s", "30m"]);
}

#[test]
fn jobs() {
    let condition = |kind: &str| json!([{"type": kind, "status": "True"}]);
    for (spec, status, expected) in [
        (json!({"completions": 1, "parallelism": 1}), json!({}), ["Running", "0/1", ""]),
        (
            json!({"completions": 5}),
            json!({"succeeded": 3, "startTime": "2026-11-23T16:58:55Z"}),
            ["Running", "3/5", "65s"],
        ),
        (json!({"parallelism": 4}), json!({"succeeded": 1}), ["Running", "1/1 of 4", ""]),
        (json!({"parallelism": 1}), json!({}), ["Running", "0/1", ""]),
        (
            json!({"completions": 1}),
            json!({
                "succeeded": 1,
                "startTime": "2026-11-23T16:00:00Z",
                "completionTime": "2026-11-23T16:04:20Z",
                "conditions": condition("Complete"),
            }),
            ["Complete", "1/1", "4m20s"],
        ),
        (
            json!({"completions": 1}),
            json!({"conditions": condition("Failed")}),
            ["Failed", "0/1", ""],
        ),
        (
            json!({"completions": 1}),
            json!({"conditions": condition("Suspended")}),
            ["Suspended", "0/1", ""],
        ),
        (
            json!({"completions": 1}),
            json!({"conditions": condition("FailureTarget")}),
            ["FailureTarget", "0/1", ""],
        ),
        (
            json!({"completions": 1}),
            json!({"conditions": condition("SuccessCriteriaMet")}),
            ["SuccessCriteriaMet", "0/1", ""],
        ),
        (
            json!({"completions": 1}),
            json!({"conditions": [{"type": "Complete", "status": "False"}]}),
            ["Running", "0/1", ""],
        ),
    ] {
        let actual = cells(
            "batch/v1",
            "Job",
            json!({"metadata": {"name": "j"}, "spec": spec, "status": status}),
        );
        assert_eq!(actual[1..4], expected.map(Value::from), "{status}");
    }
    let full_row = cells(
        "batch/v1",
        "Job",
        json!({
            "metadata": {
                "name": "pi",
                "creationTimestamp": "2026-11-21T17:00:00Z",
                "deletionTimestamp": "2026-11-23T17:00:00Z",
            },
            "spec": {
                "completions": 1,
                "selector": {"matchLabels": {"b": "2", "a": "1"}},
                "template": {
                    "spec": {
                        "containers": [{"name": "x", "image": "i"}, {"name": "y", "image": "j"}],
                    },
                },
            },
        }),
    );
    assert_eq!(
        full_row,
        ["pi", "Terminating", "0/1", "", "2d", "x,y", "i,j", "a=1,b=2"].map(Value::from)
    );
}

#[test]
fn pods() {
    let terminated =
        |reason: &str, code: i64| json!({"terminated": {"exitCode": code, "reason": reason}});
    let statuses_with = |state: Value| json!([{"name": "c", "state": state}]);
    let rows: Vec<(Value, &str, &str, &str)> = vec![
        (json!({"phase": "Pending"}), "0/1", "Pending", "0"),
        (
            json!({
                "phase": "Pending",
                "containerStatuses": statuses_with(
                    json!({"waiting": {"reason": "ContainerCreating"}})
                ),
            }),
            "0/1",
            "ContainerCreating",
            "0",
        ),
        (
            json!({
                "phase": "Running",
                "containerStatuses": [{
                    "name": "c",
                    "ready": true,
                    "restartCount": 2,
                    "state": {"running": {}},
                    "lastState": {"terminated": {"finishedAt": "2026-11-23T16:58:00Z"}},
                }],
            }),
            "1/1",
            "Running",
            "2 (2m ago)",
        ),
        (
            json!({
                "phase": "Succeeded",
                "containerStatuses": statuses_with(terminated("Completed", 0)),
            }),
            "0/1",
            "Completed",
            "0",
        ),
        (
            json!({"phase": "Failed", "containerStatuses": statuses_with(terminated("Error", 1))}),
            "0/1",
            "Error",
            "0",
        ),
        (
            json!({
                "phase": "Failed",
                "containerStatuses": statuses_with(terminated("OOMKilled", 137)),
            }),
            "0/1",
            "OOMKilled",
            "0",
        ),
        (
            json!({"phase": "Failed", "containerStatuses": statuses_with(terminated("", 3))}),
            "0/1",
            "ExitCode:3",
            "0",
        ),
        (
            json!({
                "phase": "Failed",
                "containerStatuses": statuses_with(
                    json!({"terminated": {"exitCode": 137, "signal": 9}})
                ),
            }),
            "0/1",
            "Signal:9",
            "0",
        ),
        (json!({"phase": "Failed", "reason": "DeadlineExceeded"}), "0/1", "DeadlineExceeded", "0"),
        (
            json!({
                "phase": "Pending",
                "conditions": [{
                    "type": "PodScheduled",
                    "status": "False",
                    "reason": "SchedulingGated",
                }],
            }),
            "0/1",
            "SchedulingGated",
            "0",
        ),
        (
            json!({
                "phase": "Running",
                "conditions": [{"type": "Ready", "status": "False"}],
                "containerStatuses": [
                    {"name": "a", "state": terminated("Completed", 0)},
                    {"name": "b", "ready": false, "state": {"running": {}}}
                ],
            }),
            "0/1",
            "NotReady",
            "0",
        ),
        (
            json!({
                "phase": "Pending",
                "initContainerStatuses": [{"name": "i", "state": terminated("Error", 1)}],
            }),
            "0/1",
            "Init:Error",
            "0",
        ),
        // A completed container does not hide a failed one, and finished init containers' restarts
        // are not counted.
        (
            json!({
                "phase": "Failed",
                "initContainerStatuses": [{
                    "name": "i",
                    "restartCount": 4,
                    "state": terminated("Completed", 0),
                }],
                "containerStatuses": [
                    {"name": "a", "state": terminated("Completed", 0)},
                    {"name": "b", "restartCount": 1, "state": terminated("Error", 3)}
                ],
            }),
            "0/1",
            "Error",
            "1",
        ),
        (
            json!({
                "phase": "Pending",
                "initContainerStatuses": [{"name": "i", "state": {"running": {}}}],
            }),
            "0/1",
            "Init:0/1",
            "0",
        ),
    ];
    for (status, ready, reason, restarts) in rows {
        let pod = json!({
            "metadata": {"name": "p"},
            "spec": {"containers": [{"name": "c"}], "initContainers": [{"name": "i"}]},
            "status": status,
        });
        assert_eq!(
            cells("v1", "Pod", pod)[1..4],
            [ready, reason, restarts].map(Value::from),
            "{status}"
        );
    }
    let deleting = |phase: &str, reason: &str| {
        let pod = json!({
            "metadata": {"deletionTimestamp": "2026-11-23T17:00:00Z"},
            "status": {"phase": phase, "reason": reason},
        });
        cells("v1", "Pod", pod)[2].clone()
    };
    assert_eq!(deleting("Running", ""), "Terminating");
    assert_eq!(deleting("Running", "NodeLost"), "Unknown");
    assert_eq!(deleting("Failed", ""), "Failed");
    let wide = cells(
        "v1",
        "Pod",
        json!({
            "metadata": {"name": "p"},
            "spec": {"nodeName": "n"},
            "status": {"podIP": "10.0.0.1"},
        }),
    );
    assert_eq!(wide[5..], ["10.0.0.1", "n", "<none>", "<none>"].map(Value::from));
}

#[test]
fn finished_pods_have_a_row_condition() {
    let pod = by_kind("v1", "Pod").unwrap();
    for (phase, reason) in
        [("Succeeded", Some("Succeeded")), ("Failed", Some("Failed")), ("Running", None)]
    {
        let conditions = build_row(pod, &json!({"status": {"phase": phase}}), now()).1;
        assert_eq!(
            conditions.as_ref().map(|c| (c[0]["type"].as_str(), c[0]["reason"].as_str())),
            reason.map(|r| (Some("Completed"), Some(r)))
        );
    }
}

#[test]
fn other_kinds() {
    assert_eq!(
        cells(
            "v1",
            "Event",
            json!({
                "metadata": {"name": "e"},
                "type": "Normal",
                "reason": "SuccessfulCreate",
                "message": "Created pod: pi-x\n",
                "count": 3,
                "involvedObject": {"kind": "Job", "name": "pi"},
                "source": {"component": "job-controller"},
                "firstTimestamp": "2026-11-23T16:50:00Z",
                "lastTimestamp": "2026-11-23T16:59:30Z",
            })
        ),
        json!([
            "30s",
            "Normal",
            "SuccessfulCreate",
            "job/pi",
            "",
            "job-controller",
            "Created pod: pi-x",
            "10m",
            3,
            "e"
        ])
        .as_array()
        .unwrap()[..]
    );
    assert_eq!(
        cells(
            "v1",
            "Node",
            json!({
                "metadata": {
                    "name": "n",
                    "labels": {"node-role.kubernetes.io/worker": "", "kubernetes.io/role": "a"},
                },
                "spec": {"unschedulable": true},
                "status": {
                    "conditions": [{"type": "Ready", "status": "True"}],
                    "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
                    "nodeInfo": {"kubeletVersion": "v1", "osImage": "Debian"},
                },
            })
        )[1..8],
        [
            "Ready,SchedulingDisabled",
            "a,worker",
            "<unknown>",
            "v1",
            "127.0.0.1",
            "<none>",
            "Debian"
        ]
        .map(Value::from)
    );
    let time = json!("2026-11-23T16:59:00Z");
    for (api_version, kind, object, expected) in [
        ("v1", "Namespace", json!({"status": {"phase": "Active"}}), json!(["x", "Active", "60s"])),
        (
            "v1",
            "ConfigMap",
            json!({"data": {"a": "1"}, "binaryData": {"b": ""}}),
            json!(["x", 2, "60s"]),
        ),
        (
            "v1",
            "Secret",
            json!({"data": {"a": ""}, "type": "Opaque"}),
            json!(["x", "Opaque", 1, "60s"]),
        ),
        ("v1", "ServiceAccount", json!({}), json!(["x", 0, "60s"])),
        (
            "coordination.k8s.io/v1",
            "Lease",
            json!({"spec": {"holderIdentity": "h"}}),
            json!(["x", "h", "60s"]),
        ),
        (
            "v1",
            "PodTemplate",
            json!({
                "template": {
                    "metadata": {"labels": {"b": "2", "a": "1"}},
                    "spec": {"containers": [{"name": "c", "image": "i"}]},
                },
            }),
            json!(["x", "c", "i", "a=1,b=2"]),
        ),
    ] {
        let mut object = object;
        object["metadata"] = json!({"name": "x", "creationTimestamp": time});
        assert_eq!(json!(cells(api_version, kind, object)), expected, "{kind}");
    }
}

#[test]
fn cron_job_cells() {
    let containers = json!([{"name": "a", "image": "x"}, {"name": "b", "image": "y"}]);
    let template = json!({"spec": {"template": {"spec": {"containers": containers}}}});
    for (spec, status, expected) in [
        (
            json!({"schedule": "@daily"}),
            json!({}),
            json!(["c", "@daily", "<none>", "False", 0, "<none>", "<unknown>", "", "", "<none>"]),
        ),
        (
            json!({
                "schedule": "* * * * *",
                "timeZone": "Europe/Paris",
                "suspend": true,
                "jobTemplate": template,
            }),
            json!({
                "active": [{"name": "c-1"}, {"name": "c-2"}],
                "lastScheduleTime": "2026-11-23T16:59:00Z",
            }),
            json!([
                "c",
                "* * * * *",
                "Europe/Paris",
                "True",
                2,
                "60s",
                "<unknown>",
                "a,b",
                "x,y",
                "<none>"
            ]),
        ),
    ] {
        let actual = cells(
            "batch/v1",
            "CronJob",
            json!({"metadata": {"name": "c"}, "spec": spec, "status": status}),
        );
        assert_eq!(json!(actual), expected);
    }
}

#[test]
fn never_panics() {
    let values = json!([null, 0, "", [], {}, [{}], [null, 1], {"a": null}]);
    let pod = json!({"containers": [{"name": "c", "image": "busybox:1"}]});
    let fields = ["spec", "metadata", "status", "data"].map(|field| vec![field]);
    let in_spec = ["template", "containers", "selector", "volumes"].map(|name| vec!["spec", name]);
    for spec in [json!({"template": {"spec": pod}}), pod] {
        for path in fields.iter().chain(&in_spec) {
            for value in values.as_array().unwrap() {
                let mut object = json!({"metadata": {"name": "a"}, "spec": spec});
                *path.iter().fold(&mut object, |at, name| &mut at[*name]) = value.clone();
                for kind in kinds() {
                    build_row(kind, &object, now());
                }
            }
        }
    }
}

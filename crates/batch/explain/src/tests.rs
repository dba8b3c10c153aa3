//! Table-driven tests of [`explain`].
#![allow(clippy::unwrap_used)]

use piecework_batch_api::{
    extensions::COMMAND_ANNOTATION,
    items::{INPUTS_ANNOTATION, PARAMETERS_ANNOTATION},
    sweep::MANIFESTS_ANNOTATION,
};
use piecework_codec::{Codec, from_value};
use piecework_reconcile::cron;
use serde_json::{Value, json};

use super::*;

/// Four seconds before the snapshot.
const EARLIER: &str = "2026-01-01T00:00:00Z";

fn decode_list<T: Codec>(list: &Value) -> Option<Vec<T>> {
    Some(list.as_array()?.iter().map(|object| from_value(object).unwrap()).collect())
}

/// Builds a snapshot from a Job's `spec` and `status`, and lists of related objects.
fn build_snapshot(input: &Value) -> JobSnapshot {
    let metadata = json!({"name": "j", "uid": "j", "creationTimestamp": EARLIER});
    let job = json!({"metadata": metadata, "spec": input["spec"], "status": input["status"]});
    let job = from_value(job).unwrap();
    let pods = decode_list(&input["pods"]).unwrap_or_default();
    let failures: Option<_> = serde_json::from_value(input["failures"].clone()).unwrap();
    JobSnapshot {
        failures: failures.unwrap_or_else(|| group_pod_failures(&job, &pods)),
        job,
        pods,
        is_archived: input["record"].is_object(),
        record: serde_json::from_value(input["record"].clone()).unwrap(),
        events: decode_list(&input["events"]).unwrap_or_default(),
        nodes: decode_list(&input["nodes"]),
        holdings: decode_list(&input["placed"]).map(|pods| {
            let mut builder = queue::QueueBuilder::new(0);
            pods.iter().for_each(|pod| builder.add_pod(pod));
            builder.finish(&[], &[])
        }),
        quotas: decode_list(&input["quotas"]).unwrap_or_default(),
        claims: decode_list(&input["claims"]).unwrap_or_default(),
        storage_classes: decode_list(&input["classes"]),
        dependencies: decode_list(&input["dependencies"]).unwrap_or_default(),
        now: "2026-01-01T00:00:04Z".parse().unwrap(),
        ..JobSnapshot::default()
    }
}

/// Checks that each text contains a phrase, or lacks it if the phrase starts with `!`.
fn check(cases: &[(Value, &str)]) {
    for (input, phrase) in cases {
        let text = explain(&build_snapshot(input)).to_string();
        let is_present = text.contains(phrase.trim_start_matches('!'));
        assert_eq!(is_present, !phrase.starts_with('!'), "{phrase}:\n{text}");
    }
}

fn pod(phase: &str, state: Value) -> Value {
    let container = json!({"name": "c", "image": "sim:1", "state": state});
    let annotations = json!({"batch.kubernetes.io/job-completion-index": "1"});
    json!({
        "metadata": {"name": "p", "uid": "p", "annotations": annotations},
        "spec": {"nodeName": "n", "containers": [{"name": "c"}]},
        "status": {"phase": phase, "containerStatuses": [container]},
    })
}

fn exited(code: i32) -> Value {
    json!({"terminated": {"exitCode": code, "reason": "Error", "finishedAt": EARLIER}})
}

fn waiting(reason: &str, message: &str) -> Value {
    pod("Pending", json!({"waiting": {"reason": reason, "message": message}}))
}

fn warning(uid: &str, reason: &str, message: &str) -> Value {
    json!({"involvedObject": {"uid": uid}, "type": "Warning", "reason": reason, "message": message})
}

fn failed(reason: &str) -> Value {
    json!({"conditions": [{"type": "Failed", "status": "True", "reason": reason, "message": "m"}]})
}

#[test]
fn names_the_container_that_keeps_a_pod_open() {
    let build = |policy: &str, main: Value| {
        let mut pod = pod("Running", main);
        pod["spec"]["restartPolicy"] = policy.into();
        let proxy = json!({"name": "proxy", "state": {"running": {}}});
        pod["status"]["containerStatuses"].as_array_mut().unwrap().push(proxy);
        json!({"pods": [pod]})
    };
    check(&[
        (build("Never", exited(0)), "container proxy keeps pod/p open after c has exited"),
        (build("OnFailure", exited(0)), "initContainers, with restartPolicy: Always"),
        (build("Never", exited(1)), "container proxy keeps pod/p open"),
        (build("OnFailure", exited(1)), "!keeps pod/p open"),
        (build("Never", json!({"running": {}})), "!keeps pod/p open"),
    ]);
}

#[test]
fn tells_an_injected_container_from_those_of_the_template() {
    let build = |phase: &str, main: Value, proxy: Value| {
        let mut pod = pod(phase, main);
        pod["spec"]["containers"].as_array_mut().unwrap().insert(0, json!({"name": "proxy"}));
        let proxy = json!({"name": "proxy", "state": proxy});
        pod["status"]["containerStatuses"].as_array_mut().unwrap().insert(0, proxy);
        let status = if phase == "Failed" { failed("BackoffLimitExceeded") } else { Value::Null };
        let spec = json!({"template": {"spec": {"containers": [{"name": "c"}]}}});
        json!({"spec": spec, "status": status, "pods": [pod]})
    };
    let running = || json!({"running": {}});
    check(&[
        (build("Running", exited(0), running()), "proxy, which the cluster has added, keeps pod/p"),
        (build("Running", running(), exited(0)), "!keeps pod/p open"),
        (build("Failed", exited(0), exited(7)), "exit code 7 in container proxy"),
        (build("Failed", exited(3), exited(7)), "exit code 3"),
    ]);
}

#[test]
fn names_a_missing_storage_class() {
    let message = "0/1 nodes are available: pod has unbound immediate PersistentVolumeClaims.";
    let pod = json!({
        "metadata": {"name": "p"},
        "spec": {
            "containers": [{"name": "c"}],
            "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}],
        },
        "status": {
            "phase": "Pending",
            "conditions": [{"type": "PodScheduled", "status": "False", "message": message}],
        },
    });
    let build = |classes: Value| {
        let claim = json!({"metadata": {"name": "data"}, "spec": {"storageClassName": "standard"}});
        let node = json!({"metadata": {"name": "n"}});
        json!({"pods": [pod], "claims": [claim], "classes": classes, "nodes": [node]})
    };
    let class = |name: &str| json!([{"metadata": {"name": name}, "provisioner": "a.example/b"}]);
    check(&[
        (build(class("local")), "claim data needs the storage class standard, which does not"),
        (build(class("local")), "--storage-class-alias standard"),
        (build(class("local")), "!describe nodes"),
        (build(class("standard")), "!does not exist"),
        (build(class("standard")), "piecework describe pvc data"),
        (build(Value::Null), "!does not exist"),
    ]);
}

#[test]
fn the_changes_against_retries_cover_container_restarts() {
    let list =
        |spec: Value| list_changes_against_retries(&build_snapshot(&json!({"spec": spec})).job);
    let restarting = json!({"spec": {"restartPolicy": "OnFailure", "containers": []}});
    assert_eq!(list(json!({"backoffLimit": 6})), ["spec.backoffLimit=0"]);
    assert_eq!(list(json!({"backoffLimitPerIndex": 1})), ["spec.backoffLimitPerIndex=0"]);
    assert_eq!(list(json!({"backoffLimit": 9, "backoffLimitPerIndex": 0})), [""; 0]);
    assert_eq!(
        list(json!({"backoffLimit": 3, "template": restarting})),
        ["spec.backoffLimit=0", "spec.template.spec.restartPolicy=Never"]
    );
}

#[test]
fn explains_waiting_jobs() {
    let rejected = warning("j", "FailedCreate", "x is forbidden: exceeded quota: q, used: pods=2");
    let usage = json!({"hard": {"pods": "2"}, "used": {"pods": "2"}});
    let quota = json!({"metadata": {"name": "q"}, "status": usage});
    let unmet = json!({"type": "piecework.dev/DependenciesMet", "status": "False", "message": "a"});
    let dependency = json!({"metadata": {"name": "a"}});
    let creating = waiting("ContainerCreating", "");
    let unmounted = warning("p", "FailedMount", "no secret s");
    check(&[
        (json!({}), "NotStarted"),
        (json!({"status": {"startTime": EARLIER, "active": 1, "succeeded": 31}}), "is running"),
        (json!({"status": {"startTime": EARLIER, "active": 1}}), "NoRunningPod"),
        (json!({"spec": {"suspend": true}}), "try: piecework resume j"),
        (json!({"spec": {"managedBy": "a.example/b"}}), "controller a.example/b"),
        (json!({"spec": {"parallelism": 0}}), "spec.parallelism is 0"),
        (json!({"status": {"conditions": [unmet]}, "dependencies": [dependency]}), "why a"),
        (json!({"spec": {}, "events": [rejected], "quotas": [quota]}), "q is at 2 of 2 pods"),
        (json!({"spec": {}, "status": {"active": 1, "ready": 1}, "events": [rejected]}), "!quota"),
        (json!({"pods": [waiting("ErrImagePull", "m")]}), "image sim:1 is not available"),
        (json!({"pods": [waiting("CreateContainerConfigError", "m")]}), "pod/p cannot start: m"),
        (json!({"pods": [creating]}), "pod/p is starting on node n"),
        (json!({"pods": [creating], "events": [unmounted]}), "cannot start: no secret s"),
        (json!({"pods": [pod("Running", json!({"running": {}}))]}), "job.batch/j is running"),
        (
            json!({"spec": {"activeDeadlineSeconds": 9}, "status": {"startTime": EARLIER}}),
            "5s of 9s are left",
        ),
    ]);
}

#[test]
fn explains_unschedulable_pods() {
    let request = |requests: Value| json!({"containers": [{"resources": {"requests": requests}}]});
    let mut placed = request(json!({"cpu": "1500m"}));
    placed["nodeName"] = json!("n");
    let status = json!({
        "allocatable": {"cpu": "2", "memory": "4Gi"},
        "conditions": [{"type": "Ready", "status": "True"}],
    });
    let nodes = |spec: Value| json!([{"metadata": {"name": "n"}, "spec": spec, "status": status}]);
    let plain = nodes(json!({}));
    let tainted = nodes(json!({"taints": [{"key": "k", "value": "v", "effect": "NoSchedule"}]}));
    let claim = json!({"volumes": [{"persistentVolumeClaim": {"claimName": "data"}}]});
    let condition = json!({"type": "PodScheduled", "status": "False", "message": "no volume"});
    for (spec, nodes, phrase) in [
        (request(json!({"memory": "1Ti"})), &plain, "1Ti memory, but the largest node, n, has 4Gi"),
        (request(json!({"cpu": "1"})), &plain, "has 0.5 of 2 free"),
        (request(json!({"cpu": "500m"})), &plain, "!requests"),
        (request(json!({"a.example/gpu": "1"})), &plain, "1 a.example/gpu, but no node has any"),
        (json!({"nodeSelector": {"disk": "ssd"}}), &plain, "no node matches disk=ssd"),
        (json!({"schedulingGates": [{"name": "g"}]}), &plain, "gate g"),
        (claim, &plain, "claim data"),
        (json!({}), &tainted, "k=v:NoSchedule on n"),
        (json!({}), &json!([]), "NoNodes"),
        (json!({}), &Value::Null, "!NoNodes"),
    ] {
        let pod = json!({"spec": spec, "status": {"conditions": [condition]}});
        check(&[(json!({"pods": [pod], "nodes": nodes, "placed": [{"spec": placed}]}), phrase)]);
    }
}

#[test]
fn computes_next_retry() {
    let failure = pod("Failed", exited(1));
    let success = pod("Succeeded", exited(0));
    let indexed = |limit: i32| {
        json!({
            "completionMode": "Indexed",
            "completions": 2,
            "backoffLimitPerIndex": limit,
        })
    };
    let mut looping = waiting("CrashLoopBackOff", "back-off 1m20s restarting failed container");
    looping["status"]["containerStatuses"][0]["lastState"] = exited(1);
    let spec = json!({"backoffLimit": 6});
    check(&[
        (json!({"spec": spec, "pods": [failure, failure]}), "in 16s, at 2026-01-01T00:00:20Z"),
        (json!({"spec": spec, "pods": [failure, success]}), "!next retry"),
        (json!({"spec": indexed(1), "status": {}, "pods": [failure]}), "next retry in 6s"),
        (json!({"spec": indexed(0), "status": {}, "pods": [failure]}), "!next retry"),
        (json!({"pods": [looping]}), "at 2026-01-01T00:01:20Z"),
    ]);
}

#[test]
fn explains_finished_jobs() {
    let spec = json!({"backoffLimit": 2, "activeDeadlineSeconds": 60});
    let ended = |reason: &str| json!({"spec": spec, "status": failed(reason)});
    let indexed = json!({"completionMode": "Indexed", "completions": 2});
    let failure = pod("Failed", exited(3));
    check(&[
        (json!({"status": {"conditions": [{"type": "Complete", "status": "True"}]}}), "complete"),
        (ended("BackoffLimitExceeded"), "backoffLimit is 2"),
        (ended("DeadlineExceeded"), "within 60s"),
        (ended("StartDeadlineExceeded"), "StartDeadlineExceeded: m"),
        (ended("PodFailurePolicy"), "PodFailurePolicy: m"),
        (ended("Cancelled"), "job.batch/j was cancelled"),
        (json!({"record": {"outcome": "Interrupted"}}), "job.batch/j was interrupted"),
        (json!({"record": {"outcome": "Active"}}), "last recorded state"),
        (json!({"record": {"dropped": {"attempts": 7}}}), "dropped 7 attempts"),
        (
            json!({"status": failed("X"), "pods": [failure]}),
            "1 item failed with exit code 3: index 1",
        ),
        (
            json!({"spec": indexed, "status": {"completedIndexes": "1"}, "pods": [failure]}),
            "!exit code",
        ),
    ]);
}

#[test]
fn renders_failures_safely_with_commands() {
    let example = json!({
        "index": 3, "input": "a\rb", "reason": "OOMKilled", "exitCode": 137,
        "memoryLimitBytes": 512 << 20, "peakMemoryBytes": 500 << 20,
    });
    let line = "\x1b[1;38:5:9mred\x1b[m \x1b[2Jmore\x1b[3 \x1b[0m";
    let group = json!({"items": 4, "indexes": [3, 9], "example": example, "lastLines": [line]});
    let mut snapshot = build_snapshot(&json!({"status": failed("X"), "failures": [group]}));
    snapshot.command_arguments = vec!["--data-dir".into(), "my data".into()];
    snapshot.unreadable = vec!["nodes (Forbidden)".into()];
    let expected = [
        "job.batch/j failed: 0 succeeded",
        "  X: m",
        "  4 items failed with OOMKilled (exit code 137, memory limit 512Mi, peak 500Mi): \
         indexes 3 (a\\rb), 9 and 2 more",
        "    | red \\u{1b}[2Jmore\\u{1b}[3",
        "  Could not read nodes (Forbidden).",
        "try: piecework logs job/j --failed --data-dir 'my data'",
        "     piecework rerun j --failed --memory 1Gi --data-dir 'my data'",
    ];
    assert_eq!(explain(&snapshot).to_string().lines().collect::<Vec<_>>(), expected);
}

#[test]
fn suggested_memory_is_above_a_peak_that_passed_the_limit() {
    let example = json!({
        "reason": "OOMKilled", "memoryLimitBytes": 100 << 20, "peakMemoryBytes": 367 << 20,
    });
    let job = json!({"status": failed("X"), "failures": [{"example": example}]});
    let commands = explain(&build_snapshot(&job)).commands;
    assert_eq!(commands, ["piecework rerun j --failed --memory 734Mi"]);
}

#[test]
fn summary_agrees_with_the_history_after_a_resume() {
    let mut status = failed("Cancelled");
    let resumed = json!("2026-01-01T00:00:08Z");
    status["conditions"][0]["lastTransitionTime"] = resumed.clone();
    (status["startTime"], status["failed"]) = (resumed, json!(1));
    let totals = |n: u32| json!({"failedAttempts": n, "startedAt": "2026-01-01T00:00:03Z"});
    let ended = |n: u32| json!({"status": status, "record": {"totals": totals(n)}});
    check(&[(ended(0), "0 succeeded, after 5s"), (ended(1), "1 failed Pod, after 5s")]);
}

#[test]
fn missed_start_suggests_requests_that_fit() {
    let mut status = failed("StartDeadlineExceeded");
    status["conditions"][0]["message"] =
        json!("p: Unschedulable: 1 Insufficient cpu, 1 Insufficient memory. preemption: no");
    let container = json!({"resources": {"limits": {"cpu": "4", "memory": "9Gi"}}});
    let spec = json!({"template": {"spec": {"containers": [container]}}});
    let with_node = |cpu: &str, memory: &str| {
        let ready = json!([{"type": "Ready", "status": "True"}]);
        let node = json!({"allocatable": {"cpu": cpu, "memory": memory}, "conditions": ready});
        json!({"spec": spec, "status": status, "nodes": [{"status": node}]})
    };
    check(&[
        (with_node("2", "4090Mi"), "9Gi memory, but the largest node"),
        (with_node("2", "4090Mi"), "--cpus 2 --memory 3Gi"),
        (with_node("2", "4090Mi"), "!preemption"),
        (with_node("8", "16Gi"), "requested 4 cpu and 9Gi memory"),
        (with_node("8", "16Gi"), "!--memory"),
        (json!({"spec": spec, "status": status, "nodes": []}), "--memory AMOUNT"),
    ]);
}

#[test]
fn shows_the_error_line_and_the_shared_device() {
    let group = json!({"errorLine": "bad", "lastLines": ["bye"], "node": "n", "devices": ["g=1"]});
    let input = json!({"failures": [group]});
    check(&[(input.clone(), "all on g=1 of node n"), (input, "| bad\n    | ...\n    | bye")]);
}

#[test]
fn a_local_run_is_told_to_select_the_working_gpus() {
    let mut group = json!({"node": "n", "devices": ["nvidia.com/gpu=1"]});
    check(&[(json!({"failures": [group]}), "kubectl annotate node n")]);
    group["selectableDevices"] = json!(["nvidia.com/gpu=0", "nvidia.com/gpu=2"]);
    let input = json!({"failures": [group]});
    check(&[(input.clone(), "CUDA_VISIBLE_DEVICES=0,2"), (input, "!kubectl")]);
}

#[test]
fn names_a_lost_node_and_its_items() {
    let single = pod("Running", json!({"running": {}}));
    let mut batch = single.clone();
    batch["metadata"]["annotations"]["piecework.dev/batch-indexes"] = json!("1-4");
    batch["metadata"]["deletionTimestamp"] = json!("2025-12-31T23:00:00Z");
    batch["status"]["conditions"] =
        json!([{"type": "piecework.dev/BatchProgress", "message": "succeeded=1 failed=2"}]);
    let with_node = |ready: &str| {
        let status = json!({"conditions": [{"type": "Ready", "status": ready}]});
        json!({"pods": [single], "nodes": [{"metadata": {"name": "n"}, "status": status}]})
    };
    check(&[
        (with_node("Unknown"), "is waiting"),
        (with_node("Unknown"), "node n is not responding and holds 1 item: 1"),
        (with_node("Unknown"), "try: piecework delete node n"),
        (with_node("True"), "!NodeLost"),
        (json!({"pods": [batch]}), "holds 2 items: 3, 4"),
    ]);
}

#[test]
fn names_what_keeps_a_cron_job_from_running() {
    let rejected =
        |time: &str| json!([{"reason": "FailedCreate", "message": "quota", "lastTimestamp": time}]);
    for (spec, events, reasons) in [
        (json!({"schedule": "@daily"}), json!([]), ""),
        (json!({"schedule": "@hourly", "suspend": true}), json!([]), "Suspended"),
        (json!({"schedule": "0 0 30 2 *"}), json!([]), "InvalidSchedule"),
        (json!({"schedule": "0 1 * * *"}), json!([]), ""),
        (json!({"schedule": "0 1 * * *", "timeZone": "UTC"}), json!([]), "Overdue"),
        (json!({"schedule": "often"}), json!([]), "UnparseableSchedule"),
        (json!({"schedule": "@daily", "timeZone": "Mars"}), json!([]), "UnknownTimeZone"),
        (json!({"schedule": "@hourly", "startingDeadlineSeconds": 9}), json!([]), "MissSchedule"),
        (json!({"schedule": "@hourly"}), rejected("2026-01-01T01:00:00Z"), "FailedCreate"),
        (json!({"schedule": "@hourly"}), rejected(EARLIER), "Overdue"),
    ] {
        let cron_job = json!({"metadata": {"creationTimestamp": EARLIER}, "spec": spec});
        let snapshot = CronJobSnapshot {
            cron_job: from_value(cron_job).unwrap(),
            events: decode_list(&events).unwrap(),
            now: "2026-01-01T01:30:00Z".parse().unwrap(),
            ..CronJobSnapshot::default()
        };
        let causes = snapshot.explain(jiff::tz::TimeZone::UTC, None).causes;
        assert_eq!(String::from_iter(causes.into_iter().map(|cause| cause.reason)), reasons);
    }
}

#[test]
fn after_the_clock_is_set_back_the_next_run_is_the_first_that_the_controller_starts() {
    let cron_job = json!({
        "metadata": {"name": "backup", "creationTimestamp": EARLIER},
        "spec": {"schedule": "* * * * *"},
        "status": {"lastScheduleTime": "2026-01-03T01:30:00Z"},
    });
    let snapshot = CronJobSnapshot {
        cron_job: from_value(cron_job).unwrap(),
        now: "2026-01-01T01:30:00Z".parse().unwrap(),
        ..CronJobSnapshot::default()
    };
    let explanation = snapshot.explain(jiff::tz::TimeZone::UTC, None);
    assert!(explanation.summary.contains("2d in the future"), "{}", explanation.summary);
    assert_eq!(explanation.causes[0].reason, "ClockSetBack");

    let settings = cron::Settings { local_zone: jiff::tz::TimeZone::UTC };
    let starts_run = |now| {
        let plan = cron::reconcile(&snapshot.cron_job, &[], &Default::default(), &settings, now);
        matches!(plan.stages.last(), Some(cron::Stage::Start(_)))
    };
    let next = explanation.next_run.unwrap();
    assert!(starts_run(next));
    assert!(!starts_run(next - jiff::SignedDuration::from_secs(1)));
}

#[test]
fn a_queued_run_is_explained_by_who_holds_the_cpus_and_is_not_to_be_deleted() {
    let request = json!({"containers": [{"resources": {"requests": {"cpu": "1"}}}]});
    let mut holder = json!({"metadata": {"namespace": "lab", "name": "long"}, "spec": request});
    holder["spec"]["nodeName"] = json!("n");
    let message = "0/1 nodes are available: 1 Insufficient cpu.";
    let condition = json!({"type": "PodScheduled", "status": "False", "message": message});
    let ready = json!([{"type": "Ready", "status": "True"}]);
    let mut run = build_snapshot(&json!({
        "pods": [{"spec": request, "status": {"conditions": [condition]}}],
        "nodes": [{"status": {"allocatable": {"cpu": "1", "pods": "9"}, "conditions": ready}}],
        "placed": [holder],
    }));
    run.job.metadata.annotations = Some([("piecework.dev/command".into(), "true".into())].into());
    let cron_job = json!({
        "metadata": {"creationTimestamp": EARLIER},
        "spec": {"schedule": "@hourly", "timeZone": "UTC", "concurrencyPolicy": "Forbid"},
        "status": {"active": [{"name": "j", "uid": "j"}]},
    });
    let snapshot = CronJobSnapshot {
        cron_job: from_value(cron_job).unwrap(),
        jobs: vec![run.job.clone().into()],
        now: "2026-01-01T01:30:00Z".parse().unwrap(),
        ..CronJobSnapshot::default()
    };
    let text = snapshot.explain(jiff::tz::TimeZone::UTC, Some(explain(&run))).to_string();
    assert!(
        text.contains("is held up") && text.contains("CPUs are held by lab/long (1)"),
        "{text}"
    );
    assert!(!text.contains("piecework delete"), "{text}");
}

#[test]
fn names_the_seccomp_filter_only_for_calls_that_it_denies() {
    let fail = |line: &str, context: Value| {
        let container = json!({"name": "c", "securityContext": context});
        json!({
            "spec": {"template": {"spec": {"containers": [container]}}},
            "failures": [{"example": {"container": "c"}, "lastLines": [line]}],
        })
    };
    let denied = "unshare(0x10000000): Operation not permitted";
    check(&[
        (fail(denied, json!({})), "seccomp"),
        (fail(denied, json!({"privileged": true})), "!seccomp"),
        (fail(denied, json!({"seccompProfile": {"type": "Unconfined"}})), "!seccomp"),
        (fail("chown: /data: Operation not permitted", json!({})), "!seccomp"),
        (fail("unshare: not found", json!({})), "!seccomp"),
    ]);
}

#[test]
fn explains_each_stage_of_admission_by_kueue() {
    use kueue::{QueueEntry, WorkloadLookup::*};
    let found = |is_active: bool, conditions: &[(&str, &str)], check: &str| {
        let conditions = Vec::from_iter(conditions.iter().map(|(type_, status)| {
            json!({"type": type_, "status": status, "message": format!("<{type_}>")})
        }));
        let checks = json!([{"name": "budget", "state": check}]);
        let status = json!({"conditions": conditions, "admissionChecks": checks});
        Found { name: "w".into(), is_active, status: serde_json::from_value(status).unwrap() }
    };
    for (workload, phrase) in [
        (NotInstalled, "not installed"),
        (Unreadable("Forbidden".into()), "could not be read (Forbidden)"),
        (Missing, "check that Kueue is running"),
        (found(true, &[], "Pending"), "its turn"),
        (found(true, &[("QuotaReserved", "False")], "Pending"), "<QuotaReserved>"),
        (found(true, &[("QuotaReserved", "True")], "Pending"), "check budget is Pending"),
        (found(true, &[("QuotaReserved", "True")], "Ready"), "has its quota"),
        (found(true, &[("Evicted", "True")], "Ready"), "evicted it: <Evicted>"),
        (found(false, &[], "Ready"), "deactivated"),
    ] {
        let can_resume = matches!(workload, NotInstalled);
        let kueue = Some(QueueEntry { queue: "q".into(), workload });
        let snapshot = JobSnapshot { kueue, ..build_snapshot(&json!({"spec": {"suspend": true}})) };
        let text = explain(&snapshot).to_string();
        assert!(text.contains(phrase), "{phrase}:\n{text}");
        assert_eq!(text.contains("piecework resume"), can_resume, "{text}");
    }
}

#[test]
fn names_a_webhook_that_keeps_pods_from_being_counted() {
    let event = warning("j", "FailedRemoveFinalizer", "failed calling webhook \"a.b.c\": timeout");
    let running = pod("Running", json!({"running": {}}));
    check(&[
        (json!({"events": [event]}), "finished Pods cannot be counted"),
        (json!({"events": [event]}), "Webhook a.b.c"),
        (json!({"events": [event], "pods": [running]}), "!a.b.c"),
    ]);
}

#[test]
fn counts_active_pods_only_once_one_runs() {
    let input = |pod| json!({"pods": [pod], "status": {"startTime": EARLIER, "active": 1}});
    check(&[
        (input(waiting("ContainerCreating", "")), "!1 active"),
        (input(pod("Running", json!({"running": {}}))), "1 active"),
    ]);
}

#[test]
fn names_a_webhook_until_the_status_has_caught_up() {
    let event = warning("j", "FailedUpdateStatus", "failed calling webhook \"a.b.c\": timeout");
    let running = pod("Running", json!({"running": {}}));
    let input = |active: i32| {
        let status = json!({"startTime": EARLIER, "active": active});
        json!({"events": [event], "pods": [running], "status": status})
    };
    check(&[
        (json!({"events": [event]}), "status cannot be updated"),
        (input(2), "Webhook a.b.c"),
        (input(1), "!a.b.c"),
    ]);
}

#[test]
fn tells_webhooks_of_one_name_apart_by_their_service() {
    let message = "failed calling webhook \"a.b.c\": Post \"https://dead.n.svc:443/\": timeout";
    let mut snapshot =
        build_snapshot(&json!({"spec": {}, "events": [warning("j", "FailedCreate", message)]}));
    snapshot.webhooks.extend(["healthy", "dead"].map(|name| WebhookSource {
        name: "a.b.c".into(),
        configuration: format!("mutatingwebhookconfiguration/{name}"),
        service: Some(format!("n/{name}")),
    }));
    let text = explain(&snapshot).to_string();
    assert!(text.contains("Service n/dead") && !text.contains("healthy"), "{text}");
}

#[test]
fn names_a_webhook_whose_configuration_is_unknown() {
    let input = |message| json!({"spec": {}, "events": [warning("j", "FailedCreate", message)]});
    let denial = "admission webhook \"a.b.c\" denied the request: pods \"p\" is forbidden: no";
    check(&[
        (input(denial), "Webhook a.b.c refused it"),
        (input("failed calling webhook \"a.b.c\": timeout"), "can repair its server"),
    ]);
}

#[test]
fn reports_a_wait_to_store_results_only_while_it_lasts() {
    let input = |phase: &str, reason: &str, time: &str| {
        let mut event = warning("p", reason, "no room");
        event["lastTimestamp"] = json!(time);
        json!({"events": [event], "pods": [pod(phase, json!({"running": {}}))]})
    };
    check(&[
        (input("Running", "WaitingToStore", EARLIER), "1 Pod wait to store their results: no room"),
        (input("Running", "FailedTransfer", EARLIER), "wait to store"),
        (input("Running", "FailedTransfer", "2025-12-31T23:59:00Z"), "!wait to store"),
        (input("Pending", "FailedTransfer", EARLIER), "!wait to store"),
        (input("Succeeded", "WaitingToStore", EARLIER), "!wait to store"),
    ]);
}

#[test]
fn a_command_is_explained_by_its_items() {
    let spec = json!({"completionMode": "Indexed", "completions": 3, "backoffLimitPerIndex": 0});
    let mut status = failed("FailedIndexes");
    (status["succeeded"], status["failedIndexes"]) = (json!(1), json!("0,2"));
    let group = json!({"items": 2, "indexes": [0, 2], "example": {"exitCode": 1}});
    let mut snapshot =
        build_snapshot(&json!({"spec": spec, "status": status, "failures": [group]}));
    let annotations = [
        (COMMAND_ANNOTATION, "true"),
        (INPUTS_ANNOTATION, ""),
        (PARAMETERS_ANNOTATION, r#"["file","gamma"]"#),
    ];
    snapshot.job.metadata.annotations =
        Some(annotations.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect());
    let encode = |gamma: &str| json!(["samples/january/first.csv", gamma]).to_string();
    snapshot.inputs = (0..).zip(["scale", "auto", "scale"].map(encode)).collect();
    snapshot.lost_items = "1".parse().unwrap();
    let text = explain(&snapshot).to_string();
    for phrase in [
        "job/j failed: 1 of 3 succeeded, 2 failed\n  the failed items",
        "exit code 1:\n    0 (file=",
        "),\n    2 (file=",
        "All 2 failed items have gamma=scale",
        "the output of 1 successful item is gone: 1\n",
        "piecework rerun j --index 1\n",
    ] {
        assert!(text.contains(phrase), "{phrase}:\n{text}");
    }
    snapshot.inputs.insert(1, encode("scale"));
    assert!(!explain(&snapshot).to_string().contains("All 2"));
}

#[test]
fn an_item_that_awaited_a_retry_is_counted_once() {
    let spec = json!({"completionMode": "Indexed", "completions": 10, "maxFailedIndexes": 1});
    let mut status = failed("MaxFailedIndexesExceeded");
    status["failedIndexes"] = "0,1".into();
    let mut snapshot = build_snapshot(&json!({"spec": spec, "status": status}));
    let group = piecework_batch_api::history::FailureGroup {
        items: 3,
        all_indexes: "0-2".into(),
        ..Default::default()
    };
    snapshot.failures.push(group);
    assert!(explain(&snapshot).to_string().contains("7 items did not start or finish"));
}

fn explain_containers(manifests: Option<&str>, excerpts: Vec<ContainerExcerpt>) -> String {
    let mut snapshot = build_snapshot(&json!({"status": failed("BackoffLimitExceeded")}));
    let annotation = manifests.map(|paths| (MANIFESTS_ANNOTATION.into(), paths.into()));
    snapshot.job.metadata.annotations = Some(annotation.into_iter().collect());
    snapshot.containers = excerpts;
    snapshot.containers.iter_mut().for_each(|one| one.last_lines = vec!["\x1b[1mlast".into()]);
    explain(&snapshot).to_string()
}

fn inspect_service(pod: Value) -> Vec<ContainerExcerpt> {
    Vec::from_iter(ContainerExcerpt::from_service_pod(&from_value(pod).unwrap()))
}

#[test]
fn shows_the_last_lines_only_of_services_that_have_a_problem() {
    let unready = pod("Running", json!({"running": {"startedAt": EARLIER}}));
    let text = explain_containers(Some("[]"), inspect_service(unready.clone()));
    assert!(text.contains("container c of pod/p is not ready\n    | last\n"), "{text}");
    assert!(text.contains("try: piecework logs pod/p -c c\n"), "{text}");

    let mut ready = unready;
    ready["status"]["conditions"] = json!([{"type": "Ready", "status": "True"}]);
    let text = explain_containers(Some("[]"), inspect_service(ready.clone()));
    assert!(text.contains("try: piecework logs pod/p\n") && !text.contains("| last"), "{text}");

    let mut restarted = ready;
    restarted["status"]["containerStatuses"][0]["restartCount"] = json!(1);
    restarted["status"]["containerStatuses"][0]["lastState"] = exited(3);
    let text = explain_containers(Some("[]"), inspect_service(restarted));
    assert!(text.contains("pod/p exited with code 3 (Error)\n    | last\n"), "{text}");
}

#[test]
fn suggests_no_service_log_that_is_missing_after_the_run() {
    let text = explain_containers(Some("[]"), inspect_service(waiting("ErrImagePull", "m")));
    assert!(text.contains("is not ready (ErrImagePull)") && !text.contains("logs pod"), "{text}");
    let on_server = pod("Running", json!({"running": {"startedAt": EARLIER}}));
    let text = explain_containers(None, inspect_service(on_server));
    assert!(text.contains("is not ready") && !text.contains("logs pod"), "{text}");
}

#[test]
fn suggests_a_rerun_only_if_it_can_get_the_other_objects() {
    assert!(explain_containers(Some(r#"["/k8s"]"#), vec![]).contains("piecework rerun j --failed"));
    let text = explain_containers(Some("[]"), vec![]);
    assert!(text.contains("repeat the `piecework run`") && !text.contains("rerun"), "{text}");
}

#[test]
fn names_a_running_init_container_but_no_sidecar() {
    let mut starting = waiting("PodInitializing", "");
    starting["spec"]["initContainers"] = json!([{"name": "wait"}]);
    starting["status"]["initContainerStatuses"] =
        json!([{"name": "wait", "state": {"running": {"startedAt": EARLIER}}}]);
    let mut snapshot = build_snapshot(&json!({"pods": [starting]}));
    snapshot.containers.extend(ContainerExcerpt::from_job_pod(&snapshot.pods[0]));
    let text = explain(&snapshot).to_string();
    assert!(text.contains("init container wait of pod/p is still running after 4s"), "{text}");
    assert!(text.contains("try: piecework logs pod/p -c wait\n"), "{text}");

    starting["spec"]["initContainers"][0]["restartPolicy"] = json!("Always");
    assert!(ContainerExcerpt::from_job_pod(&from_value(starting).unwrap()).is_none());
}

#[test]
fn next_retry_honours_the_cap_of_the_server() {
    let input = json!({"spec": {"backoffLimit": 6}, "pods": [pod("Failed", exited(1))]});
    let backoff_cap = Some(jiff::SignedDuration::from_secs(5));
    let text = explain(&JobSnapshot { backoff_cap, ..build_snapshot(&input) }).to_string();
    assert!(text.contains("next retry in 1s"), "{text}");
}

//! Tests of the views of Jobs, CronJobs and nodes.

use std::{fs, process::Command};

use piecework_fixture::{Kubectl, Server, binary_path, eventually, job, newest_kubectl, text};
use piecework_harness::host_test;
use serde_json::{Value, json};

use super::gateway::{Session, build_command, start_server};

const JOBS: &str = "namespaces/default/jobs";

/// Returns whether `actual` has the fields of `expected`. Arrays must have the same length.
fn includes(actual: &Value, expected: &Value) -> bool {
    match (actual, expected) {
        (_, Value::Object(fields)) => fields.iter().all(|(key, part)| includes(&actual[key], part)),
        (Value::Array(all), Value::Array(parts)) => {
            all.len() == parts.len() && all.iter().zip(parts).all(|(one, part)| includes(one, part))
        }
        _ => actual == expected,
    }
}

/// Polls a view until it includes `expected`.
#[track_caller]
fn wait_for(ui: &Session, path: &str, expected: Value) -> Value {
    eventually(|| {
        let view = ui.get(path).body;
        if includes(&view, &expected) {
            Ok(view)
        } else {
            Err(format!("{path} lacks {expected}: {view}"))
        }
    })
}

fn run(server: &Server, subcommand: &str, arguments: &[&str]) {
    let output = build_command(subcommand, &server.data).args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", text(&output));
}

#[host_test(Root)]
fn shows_item_indexes_of_live_rerun_and_archived_jobs() {
    let mut server = Server::start();
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    let ui = Session::open(&server.data);
    let script = "echo item $0; test $0 != 20";
    let options = ["--name=a", "--image=busybox", "--array=10-30:10"];
    run(&server, "submit", &[&options[..], &["--", "sh", "-c", script, "{}"]].concat());
    k.wait("condition=Failed", "job/a");
    run(&server, "rerun", &["a", "--failed", "--detach"]);
    let mut expected = json!({
        "job": {"state": "Failed", "archived": false, "succeeded": 2, "failed": 1},
        "indexes": {"all": "10,20,30", "states": {"Succeeded": "10,30", "Failed": "20"}},
        "explanation": {"failures": [{"lastLines": ["item 20"]}]},
        "runs": [{"runName": "a"}, {"runName": "a-rerun-1", "state": "Failed"}],
    });
    wait_for(&ui, &format!("{JOBS}/a-rerun-1"), expected.clone());
    let items = json!([{"index": 10}, {"index": 20, "state": "Failed"}, {"index": 30}]);
    wait_for(&ui, &format!("{JOBS}/a-rerun-1/items"), json!({"items": items, "warnings": []}));
    let uid = k.jsonpath(&["job/a"], "{.metadata.uid}");
    // The page of logs has each item once, from the run that decides it.
    let rerun = k.jsonpath(&["job/a-rerun-1"], "{.metadata.uid}");
    let runs = json!([{"runUid": rerun}, {"runUid": uid}, {"runUid": uid}]);
    for (query, attempts) in [
        (String::new(), runs),
        ("index=10".into(), json!([{"runUid": uid, "index": 10}])),
        ("failed=true".into(), json!([{"runUid": rerun, "index": 20}])),
        (format!("failed=true&run={uid}"), json!([{"runUid": uid, "index": 20}])),
    ] {
        wait_for(&ui, &format!("{JOBS}/a/attempts?{query}"), json!({"attempts": attempts}));
    }
    wait_for(&ui, &format!("{JOBS}/{uid}"), expected.clone());

    // A new Job takes the name. It has no backoffLimitPerIndex.
    ui.post(&format!("jobs/{uid}/delete"), json!({}), 200);
    assert_eq!(k.jsonpath(&["jobs"], "{.items[*].metadata.name}"), "");
    let spec = "  completionMode: Indexed\n  completions: 100000\n  parallelism: 2\n";
    k.apply(&job("a", spec, "Never", "test $JOB_COMPLETION_INDEX = 0 && sleep 600"));
    expected["job"]["archived"] = json!(true);
    wait_for(&ui, &format!("jobs?search={uid}"), json!({"jobs": [expected["job"]]}));
    wait_for(&ui, &format!("{JOBS}/{uid}"), expected);
    let indexes = json!({"all": "0-99999", "states": {"Running": "0"}, "retrying": "1"});
    wait_for(&ui, &format!("{JOBS}/a"), json!({"indexes": indexes}));
    wait_for(&ui, "nodes", json!({"nodes": [{"ready": true, "pods": 1}], "warnings": []}));
    run(&server, "cancel", &["a"]);
    let states = json!({"Running": null, "Failed": "0,1"});
    wait_for(&ui, &format!("{JOBS}/a"), json!({"indexes": {"states": states}}));
    server.stop();
}

#[host_test]
fn deleted_job_keeps_its_labels_outcome_and_cron_job() {
    let (_directory, mut server, k) = start_server();
    let ui = Session::open(&server.data);
    wait_for(&ui, "jobs", json!({"jobs": [], "warnings": []}));
    k.ok(&["create", "cronjob", "rare", "--image=busybox", "--schedule=0 0 29 2 *"]);
    run(&server, "trigger", &["rare"]);
    k.ok(&["label", "job/rare-run-1", "team=vision"]);
    wait_for(&ui, "jobs?search=team=vis", json!({"counts": {"Waiting": 1}}));
    run(&server, "cancel", &["rare-run-1"]);
    k.wait("condition=Failed", "job/rare-run-1");
    k.ok(&["delete", "job/rare-run-1"]);

    let jobs = json!([{"state": "Cancelled", "archived": true, "cronJob": "rare"}]);
    wait_for(&ui, "jobs?search=team=vis&state=Cancelled", json!({"jobs": jobs}));
    wait_for(&ui, "jobs?archived=false", json!({"jobs": []}));
    wait_for(
        &ui,
        "cronjobs",
        json!({"cronJobs": [{"recentJobs": jobs, "nextRuns": [{}, {}, {}]}]}),
    );

    server.kill();
    for path in ["jobs", "cronjobs", "nodes", &format!("{JOBS}/rare-run-1")] {
        assert_eq!(ui.get(path).body["reason"], "Unreachable", "{path}");
    }
    let ui = Session::open(&server.data);
    wait_for(&ui, "jobs", json!({"jobs": jobs}));
    wait_for(&ui, &format!("{JOBS}/rare-run-1"), json!({"job": jobs[0], "actions": []}));
}

#[host_test]
fn jobs_that_an_operator_recreates_keep_their_owner() {
    let (_directory, server, k) = start_server();
    let ui = Session::open(&server.data);
    k.apply(include_str!("../manifests/cases/definition.yaml"));
    k.apply("apiVersion: example.com/v2\nkind: Palette\nmetadata: {name: warm}");
    let uid = k.jsonpath(&["palette/warm"], "{.metadata.uid}");
    let manifest = format!(
        "apiVersion: batch/v1\nkind: Job\nmetadata:\n  name: a\n  ownerReferences:
  - {{apiVersion: example.com/v2, kind: Palette, name: warm, uid: {uid}, controller: true}}
spec:\n  suspend: true
  template: {{spec: {{restartPolicy: Never, containers: [{{name: c, image: busybox}}]}}}}"
    );
    k.apply(&manifest);
    let first = k.jsonpath(&["job/a"], "{.metadata.uid}");
    k.ok(&["delete", "job/a"]);
    k.apply(&manifest);

    let row = json!({"name": "a", "controller": "Palette/warm"});
    wait_for(&ui, "jobs?search=Palette/warm", json!({"jobs": [row, row]}));
    let held = json!({"waitsFor": "Palette/warm to resume it"});
    wait_for(&ui, "jobs?archived=false", json!({"jobs": [held]}));
    wait_for(&ui, &format!("{JOBS}/{first}"), json!({"job": row, "actions": []}));
    let history = text(&build_command("history", &server.data).output().unwrap());
    assert_eq!(history.matches("Palette/warm").count(), 2, "{history}");
    let rerun = text(&build_command("rerun", &server.data).arg(&first).output().unwrap());
    assert!(rerun.contains("it is part of Palette/warm"), "{rerun}");
}

#[host_test]
fn viewer_gets_warnings_until_access_is_revoked() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start_in(&directory.path().join("data"), &["--no-agent"]);
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    k.apply(&job("a", "  parallelism: 2\n", "Never", "true"));
    k.ok(&["create", "rolebinding", "viewer", "--clusterrole=view", "--user=viewer"]);
    let issued = build_command("kubeconfig", &server.data).arg("--user=viewer").output().unwrap();
    let file = directory.path().join("viewer");
    fs::write(&file, issued.stdout).unwrap();
    let ui = Session::start(
        Command::new(binary_path()).args(["ui", "--print-url"]).env("KUBECONFIG", file),
    );

    let list = wait_for(&ui, "jobs", json!({"jobs": [{"name": "a"}]}));
    let warnings = list["warnings"].to_string();
    assert!(warnings.contains("only default"), "{warnings}");
    let path = format!("{JOBS}/{}", list["jobs"][0]["uid"].as_str().unwrap());
    wait_for(&ui, &path, json!({"job": {"state": "Waiting"}}));
    assert_eq!(ui.get(&format!("{JOBS}/missing")).status, 404);
    let nodes = wait_for(&ui, "nodes", json!({"nodes": [], "waiting": [{"name": "a", "pods": 2}]}));
    assert_eq!(nodes["warnings"][0], "You do not have permission to read nodes.");

    k.ok(&["delete", "rolebinding/viewer"]);
    assert_eq!([ui.get("jobs").status, ui.get(&path).status], [403, 403]);
}

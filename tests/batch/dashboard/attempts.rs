//! Tests of the gateway's attempts, statistics and logs, with real containers.

use std::{
    fs,
    io::{self, BufRead},
    process::Command,
};

use piecework_fixture::{
    Kubectl, Server, binary_path, import_busybox, job, newest_kubectl, with_host_path,
};
use piecework_harness::host_test;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::gateway::{Session, build_command};

const JOB: &str = "namespaces/default/jobs/a";

fn start(arguments: &[&str]) -> (TempDir, Server, Kubectl, Session) {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    import_busybox(&data);
    let server = Server::start_in(&data, arguments);
    let kubectl = Kubectl::new(&newest_kubectl(), &server, "default");
    (directory, server, kubectl, Session::open(&data))
}

fn with_short_back_off(manifest: &str) -> String {
    manifest.replacen(
        "metadata:\n",
        "metadata:\n  annotations: {piecework.dev/backoff-base: 2s}\n",
        1,
    )
}

#[track_caller]
fn get_view(ui: &Session, view: &str) -> Value {
    let reply = ui.get(&format!("{JOB}/{view}"));
    assert_eq!(reply.status, 200, "{view}: {}", reply.body);
    reply.body
}

/// Returns the head of the response and a reader of its body.
fn open_log(ui: &Session, attempt: &Value, query: &str) -> (String, impl BufRead + use<>) {
    ui.open_stream(&format!("{JOB}/log?attempt={}&{query}", attempt["id"].as_str().unwrap()))
}

fn read_log(ui: &Session, attempt: &Value, query: &str) -> String {
    io::read_to_string(open_log(ui, attempt, query).1).unwrap()
}

fn collect<'a>(list: &'a Value, field: &str) -> Vec<&'a Value> {
    list.as_array().unwrap().iter().map(|item| &item[field]).collect()
}

#[host_test(Root)]
fn a_deleted_job_keeps_its_attempts_statistics_and_logs() {
    let (_directory, _server, k, ui) = start(&[]);
    let spec = "  completionMode: Indexed\n  completions: 2\n  backoffLimitPerIndex: 1\n";
    let script = "[ $JOB_COMPLETION_INDEX = 0 ] && exec seq 100000; printf 'a\\nb'; exit 3";
    let manifest = with_short_back_off(&job("a", spec, "Never", script));
    k.apply(&format!("{manifest}        resources: {{requests: {{cpu: 10m}}}}\n"));
    k.wait("condition=Failed", "job/a");
    k.ok(&["delete", "job/a", "--cascade=foreground"]);

    let attempts = &get_view(&ui, "attempts")["attempts"];
    assert_eq!(collect(attempts, "state"), ["Failed", "Failed", "Succeeded"]);
    assert_eq!(collect(&attempts[2]["phases"], "phase"), ["queued", "starting", "running"]);
    assert_eq!(attempts[0]["phases"][0]["phase"], "back-off");
    assert_eq!(attempts[0]["phases"][0]["start"], attempts[1]["phases"][2]["end"]);
    let page = get_view(&ui, "attempts?limit=2");
    assert_eq!((&page["attempts"][0], &page["hasMore"]), (&attempts[0], &json!(true)));
    let pod = format!("pod={}", attempts[1]["pod"].as_str().unwrap());
    for (query, indexes) in [("index=0", &[0][..]), ("failed=true", &[1, 1]), (&pod, &[1])] {
        assert_eq!(
            collect(&get_view(&ui, &format!("attempts?{query}"))["attempts"], "index"),
            indexes
        );
    }

    let container = &get_view(&ui, "statistics")["containers"][0];
    assert_eq!(container["durationSeconds"]["count"], 3, "{container}");
    assert_eq!(container["requests"], json!({"cpuCores": 0.01}));

    assert_eq!(read_log(&ui, &attempts[1], "follow=true"), "a\nb");
    assert_eq!(read_log(&ui, &attempts[2], "").lines().count(), 100_000);
    assert_eq!(read_log(&ui, &attempts[2], "tailLines=2"), "99999\n100000\n");
    assert_eq!(ui.get(&format!("{JOB}/log?attempt=other.main.0")).status, 404);
}

#[host_test(Root)]
fn an_attempt_keeps_its_id_from_the_image_pull_to_the_archive() {
    let (_directory, _server, k, ui) = start(&[]);
    let shared = tempfile::tempdir().unwrap();
    let script = "echo first; until [ -e /shared/go ]; do sleep 0.1; done; echo last";
    let manifest = with_host_path(shared.path(), "/shared", &job("a", "", "Never", script));
    k.apply(&manifest.replace("busybox", "127.0.0.1:1/missing:1"));
    k.watch_until(&["pods"], "{..waiting.reason}", |reason| reason.contains("Pull")).unwrap();
    k.watch_until(&["events"], "{.reason}", |reason| reason == "Pulling").unwrap();
    let attempt = &get_view(&ui, "attempts")["attempts"][0];
    assert_eq!(attempt["state"], "Waiting");
    assert_eq!(collect(&attempt["phases"], "phase").pop().unwrap(), "pulling");
    assert!(open_log(&ui, attempt, "follow=true").0.contains("has not started yet"));

    k.ok(&["set", "image", "pods", "--all", "main=busybox"]);
    k.watch_until(&["pods"], "{.status.phase}", |phase| phase == "Running").unwrap();
    assert_eq!(collect(&get_view(&ui, "attempts")["attempts"], "state"), ["Running"]);
    let mut lines = open_log(&ui, attempt, "follow=true").1.lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "first");
    fs::write(shared.path().join("go"), "").unwrap();
    assert_eq!(lines.collect::<Vec<_>>(), ["last"]);

    k.wait("condition=Complete", "job/a");
    k.ok(&["delete", "job/a", "--cascade=foreground"]);
    assert_eq!(read_log(&ui, attempt, ""), "first\nlast\n");
    assert_eq!(
        collect(&get_view(&ui, "attempts")["attempts"][0]["phases"], "phase"),
        ["queued", "starting", "pulling", "starting", "running"]
    );
}

#[host_test(Root)]
fn pods_stand_in_for_an_unreadable_history() {
    let (directory, server, k, _) = start(&[]);
    let resources = "--resource=jobs,pods,pods/log,events";
    k.ok(&["create", "role", "viewer", "--verb=get,list,watch", resources]);
    k.ok(&["create", "rolebinding", "viewer", "--role=viewer", "--user=viewer"]);
    let issued = build_command("kubeconfig", &server.data).arg("--user=viewer").output().unwrap();
    let file = directory.path().join("viewer");
    fs::write(&file, issued.stdout).unwrap();
    let ui = Session::start(
        Command::new(binary_path()).args(["ui", "--print-url"]).env("KUBECONFIG", file),
    );
    let shared = tempfile::tempdir().unwrap();
    let script = "[ -e /shared/ran ] && exec seq 3; touch /shared/ran; echo failed; exit 1";
    let manifest = job("a", "  completionMode: Indexed\n  completions: 1\n", "OnFailure", script);
    k.apply(&with_host_path(shared.path(), "/shared", &with_short_back_off(&manifest)));
    k.wait("condition=Complete", "job/a");

    let list = get_view(&ui, "attempts?index=0");
    let statistics = get_view(&ui, "statistics");
    assert_eq!(collect(&list["attempts"], "state"), ["Succeeded", "Failed"]);
    assert_eq!(read_log(&ui, &list["attempts"][0], "tailLines=1"), "3\n");
    assert_eq!(read_log(&ui, &list["attempts"][1], ""), "failed\n");
    assert_eq!(statistics["containers"][0]["durationSeconds"]["count"], 2);
    for view in [list, statistics] {
        assert!(view["warnings"].to_string().contains("Without history"), "{view}");
    }
}

#[host_test]
fn logs_say_what_is_missing() {
    let (_directory, _server, k, ui) = start(&["--no-agent"]);
    k.apply(&job("a", "  suspend: true\n", "Never", "true"));
    let uid = k.jsonpath(&["job/a"], "{.metadata.uid}");
    let path = format!("/apis/piecework.dev/v1/namespaces/default/jobrecords/{uid}/attempts");
    // Reading the record waits until it exists.
    k.ok(&["get", "jobrecord/a"]);
    for (pod, output, notice) in
        [("p", "Truncated", "beginning is missing"), ("q", "Dropped", "retention")]
    {
        let time = "2026-01-01T00:00:00Z";
        let report = json!({"items": [{
            "pod": pod, "podUid": pod, "container": "main", "output": output,
            "startedAt": time, "finishedAt": time,
        }]});
        let result = k.run_with_stdin(&["create", "--raw", &path, "-f", "-"], &report.to_string());
        assert!(result.status.success(), "{result:?}");
        let (head, _) = open_log(&ui, &json!({"id": format!("{pod}.main.0")}), "");
        assert!(head.contains(notice), "{head}");
    }
}

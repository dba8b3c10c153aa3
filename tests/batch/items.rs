//! Tests items, dependencies and cancellation with kubectl and plain manifests.

use std::{fs, process::Command};

use piecework_fixture::{
    Kubectl, Server, binary_path, import_busybox, job, newest_kubectl, objects::wait_for_record,
    text,
};
use piecework_harness::{host_test, smoke_test};
use serde_json::json;

const TWO_ITEMS: &str = "  completionMode: Indexed\n  completions: 2\n  parallelism: 2\n";

fn connect(server: &Server) -> Kubectl {
    Kubectl::with_kubeconfig(&newest_kubectl(), &server.kubeconfig(), "default")
}

/// Builds a Job from annotations such as `after-any: a`.
fn annotated(name: &str, annotations: &[&str], spec: &str, script: &str) -> String {
    let lines: String =
        annotations.iter().flat_map(|line| ["    piecework.dev/", *line, "\n"]).collect();
    let metadata = format!("metadata:\n  annotations:\n{lines}");
    job(name, spec, "Never", script).replacen("metadata:\n", &metadata, 1)
}

#[track_caller]
fn assert_fails(k: &Kubectl, name: &str, reason: &str, detail: &str) {
    k.wait("condition=Failed", &format!("job/{name}"));
    let condition = k.jsonpath(&["job", name], r#"{.status.conditions[?(@.type=="Failed")]}"#);
    assert!(condition.contains(reason) && condition.contains(detail), "{name}: {condition}");
}

#[smoke_test(Root)]
fn containers_see_their_item_index_and_input() {
    let server = Server::start();
    let k = connect(&server);
    let script = r#"echo "$JOB_COMPLETION_INDEX `hostname` `cat /pod/index` $STEM""#;
    let manifest = annotated("zip", &["indexes: '3,17'", "inputs: 'in:4,13,1'"], TWO_ITEMS, script)
        + r#"        env:
        - name: STEM
          valueFrom: {fieldRef: {fieldPath: "metadata.annotations['piecework.dev/input-stem']"}}
        volumeMounts: [{name: pod, mountPath: /pod}]
      volumes:
      - name: pod
        downwardAPI:
          items:
          - path: index
            fieldRef:
              fieldPath: metadata.annotations['batch.kubernetes.io/job-completion-index']
"#;
    let chunk = |name: &str, lines: &str| {
        let metadata = json!({"name": name, "labels": {"piecework.dev/inputs": "in"}});
        let fields = format!("metadata: {metadata}\ndata: {}", json!({"lines": lines}));
        format!("apiVersion: v1\nkind: ConfigMap\nimmutable: true\n{fields}\n")
    };
    let manifests = [
        chunk("in-0", "a\nb\nc\ndata/d e.csv\n"),
        chunk("in-2", "$(HOME);*.gz\n"),
        manifest,
        annotated("absent", &["inputs: 'none:2'"], TWO_ITEMS, "true"),
        annotated("malformed", &["inputs: 'in:2'"], TWO_ITEMS, "true"),
    ];
    k.apply(&manifests.join("---\n"));
    k.wait("condition=Complete", "job/zip");
    let logs = k.ok(&["logs", "-l", "job-name=zip"]);
    // kubectl reads the Pods in no particular order.
    let mut lines: Vec<_> = logs.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, ["17 zip-17 17 $(HOME);*", "3 zip-3 3 d e"]);
    assert_fails(&k, "absent", "InputsUnavailable", "none-0");
    assert_fails(&k, "malformed", "InputsUnavailable", "4 lines instead of 2");
}

#[smoke_test(Root)]
fn dependencies_and_cancellation_decide_which_jobs_run() {
    // The controller must not see half of the cycle, however slowly the Jobs are created.
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    import_busybox(&data);
    let mut server = Server::start_in(&data, &["--no-controllers", "--no-agent"]);
    let manifests = [
        job("train", "", "Never", "sleep 1000"),
        annotated("report", &["after-success: train"], "", "true"),
        annotated("cleanup", &["after-failure: train"], "", "true"),
        annotated("waiting", &["after-any: train"], "", "true"),
        annotated("a", &["after-any: b"], "", "true"),
        annotated("b", &["after-any: a"], "", "true"),
        job("suspended", "  suspend: true\n", "Never", "true"),
    ];
    connect(&server).apply(&manifests.join("---\n"));
    server.kill();

    let server = Server::start_in(&data, &[]);
    let k = connect(&server);
    k.wait("jsonpath={.status.ready}=1", "job/train");
    k.wait("condition=piecework.dev/DependenciesMet=False", "job/cleanup");
    assert_eq!(k.jsonpath(&["job", "cleanup"], "{.status.startTime}"), "");
    for name in ["waiting", "suspended", "train"] {
        k.ok(&["annotate", "job", name, "piecework.dev/cancel=true"]);
        assert_fails(&k, name, "Cancelled", "cancelled");
    }
    assert_fails(&k, "report", "DependencyFailed", "train");
    assert_fails(&k, "a", "DependencyCycle", " b ");
    assert_fails(&k, "b", "DependencyCycle", " a ");
    k.wait("condition=Complete", "job/cleanup");

    let misspelled = annotated("typo", &["after-sucess: train"], "", "true");
    let output = text(&k.run_with_stdin(&["apply", "-f", "-"], &misspelled));
    assert!(output.contains("did you mean piecework.dev/after-success?"), "{output}");
}

#[host_test(Root)]
fn dependency_removed_by_ttl_counts_after_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    import_busybox(&data);
    let mut server = Server::start_in(&data, &[]);
    let k = connect(&server);
    k.apply(&job("prepare", "  ttlSecondsAfterFinished: 0\n", "Never", "true"));
    k.wait("delete", "job/prepare");
    wait_for_record(&k, "prepare", "Complete");
    server.kill();

    let server = Server::start_in(&data, &[]);
    let k = connect(&server);
    k.apply(&annotated("train", &["after-success: prepare"], "", "true"));
    k.apply(&annotated("alert", &["after-failure: prepare"], "", "true"));
    k.apply(&annotated("lost", &["after-any: nothing"], "", "true"));
    k.wait("condition=Complete", "job/train");
    assert_fails(&k, "alert", "DependencyFailed", "prepare");
    assert_fails(&k, "lost", "DependencyMissing", "nothing");
}

#[host_test(Root)]
fn kubectl_creates_an_exported_command_that_runs_without_its_launcher() {
    let server = Server::start();
    let k = connect(&server);
    let line = "run --dry-run --name export --image busybox --env PATH=/none --each a=$(HOME) \
        --array 7,10 -- /bin/echo $$ {}";
    let export = Command::new(binary_path()).args(line.split(' ')).output().unwrap();
    assert!(text(&export).contains("piecework-launcher"), "{}", text(&export));
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, export.stdout).unwrap();
    k.ok(&["create", "-f", file.path().to_str().unwrap()]);
    k.wait("condition=Complete", "job/export");
    let logs = k.ok(&["logs", "-l", "job-name=export"]);
    let mut lines: Vec<_> = logs.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, ["$$ $(HOME) 10", "$$ $(HOME) 7"]);
}

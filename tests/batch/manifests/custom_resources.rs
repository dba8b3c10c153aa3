//! Tests manifests with definitions, custom objects and webhooks.

use std::{
    io::ErrorKind,
    net::TcpListener,
    process::{Command, Output},
};

use piecework_fixture::{Server, binary_path, eventually, text};
use piecework_harness::{host_test, smoke_test};

use super::{
    blockers::{MAKER, build, check},
    cases::{Case, assert_blocked, assert_prints},
};

const DEFINITION: &str = include_str!("cases/definition.yaml");
const PALETTE: &str =
    "---\napiVersion: example.com/v1\nkind: Palette\nmetadata: {name: warm}\nspec: {size: 3}\n";

fn build_job() -> String {
    build("Job", "a", [""; 3])
}

fn build_webhook(client_config: &str, resource: &str) -> String {
    format!(
        "---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {{name: policy}}
webhooks:
- name: policy.example.com
  admissionReviewVersions: [v1]
  sideEffects: None
  timeoutSeconds: 1
  clientConfig: {client_config}
  rules:
  - operations: [CREATE, UPDATE]
    apiGroups: ['*']
    apiVersions: ['*']
    resources: ['{resource}']
"
    )
}

/// Runs a command with `manifest` as `m.yaml`.
fn invoke(server: &Server, line: &str, manifest: &str) -> Output {
    let case = Case::new(manifest);
    let mut command = Command::new(binary_path());
    command.args(line.split(' ')).arg("--kubeconfig").arg(server.kubeconfig());
    command.current_dir(case.path()).output().unwrap()
}

#[host_test(Root)]
fn an_object_may_precede_its_definition() {
    let output = Case::new(&[PALETTE, &build_job(), DEFINITION].concat()).run("");
    assert_prints(&output, "palette.example.com/warm created");
    assert_prints(&output, "count as data");
    assert_prints(&output, "ran\n");
}

#[host_test]
fn a_kind_without_a_status_is_work_where_an_operator_may_run() {
    let manifest = [DEFINITION, PALETTE, &build_job()].concat();
    let operator = build("Deployment", "operator", ["", "serviceAccountName: maker", ""]);
    check(&[&manifest, MAKER, &operator], &["piecework with"]);
    let with_database = manifest.clone() + &build("Deployment", "database", [""; 3]);
    assert_prints(&Case::new(&with_database).invoke("--check"), "count as data");

    let directory = tempfile::tempdir().unwrap();
    let server = Server::start_in(&directory.path().join("data"), &["--no-agent"]);
    assert_blocked(&invoke(&server, "run --attach --check m.yaml", &manifest), &["piecework with"]);
}

#[smoke_test]
fn the_check_validates_definitions_and_their_objects() {
    for (old, new, expected) in [
        ("size: 3", "size: 30", "too many colours"),
        ("size: 3", "sise: 3", "did you mean \"size\""),
        ("example.com/v1", "example.com/v3", "not served in example.com/v3"),
        ("scope: Namespaced", "scope: Local", "spec.scope"),
    ] {
        check(&[&[DEFINITION, PALETTE].concat().replace(old, new), &build_job()], &[expected]);
    }
    let webhook = build_webhook("{service: {namespace: default, name: gone}}", "jobs");
    check(&[&webhook, &build_job()], &["Service \"gone\" not found"]);
}

#[host_test]
fn the_check_calls_no_webhook() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let client = format!("{{url: 'https://{}'}}", listener.local_addr().unwrap());
    let conversion =
        format!("Webhook, webhook: {{conversionReviewVersions: [v1], clientConfig: {client}}}");
    let hooks = build_webhook(&client, "*") + &DEFINITION.replace("None", &conversion);
    let output = Case::new(&[hooks.as_str(), PALETTE, &build_job()].concat()).invoke("--check");
    assert_prints(&output, "no blockers");
    assert_prints(&output, "does not call its webhooks");
    assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
    check(&[&hooks.replace("https:", "http:"), &build_job()], &["url", "url"]);
}

#[host_test]
fn work_for_an_operator_is_submitted_but_not_run() {
    let definition = DEFINITION.replace("subresources: {}", "subresources: {status: {}}");
    let work = [PALETTE, &build_job()].concat();
    let all = definition.clone() + &work;
    assert_blocked(&Case::new(&all).invoke("--check --adapt"), &["piecework with"]);
    let alone = Case::new(&(definition + PALETTE)).invoke("");
    assert!(alone.status.code() == Some(2) && text(&alone).contains("piecework with"), "{alone:?}");

    let directory = tempfile::tempdir().unwrap();
    let server = Server::start_in(&directory.path().join("data"), &["--no-agent"]);
    assert_prints(&invoke(&server, "submit m.yaml", &all), "palette.example.com/warm created");
    // The server now has the definition.
    assert_blocked(&invoke(&server, "run --attach --check m.yaml", &work), &["piecework with"]);
    let invalid = work.replace("size: 3", "size: 30");
    assert_blocked(&invoke(&server, "submit m.yaml", &invalid), &["too many colours"]);
}

#[host_test]
fn a_run_removes_its_webhooks_from_the_server() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start_in(&directory.path().join("data"), &["--no-agent"]);
    // The deadline ends the run even if the webhook lets the Job pass.
    let job = build("Job", "a", ["activeDeadlineSeconds: 1", "", ""]);
    let manifest = build_webhook("{url: 'https://127.0.0.1:1'}", "jobs") + &job;
    let report = text(&invoke(&server, "run --attach m.yaml", &manifest));
    assert!(
        report.contains("policy.example.com") && report.contains("/policy deleted"),
        "{report}"
    );
    assert_prints(&invoke(&server, "submit m.yaml", &job), "job.batch/a created");
}

#[host_test]
fn why_names_a_dead_webhook_and_its_configuration() {
    for resource in ["pods", "jobs/status"] {
        let directory = tempfile::tempdir().unwrap();
        let server = Server::start_in(&directory.path().join("data"), &["--no-agent"]);
        let webhook = build_webhook("{service: {namespace: default, name: gone}}", resource);
        assert_prints(&invoke(&server, "submit m.yaml", &(webhook + &build_job())), "created");
        let parts = ["policy.example.com of validatingwebhookconfiguration/policy", "default/gone"];
        eventually(|| {
            let report = text(&invoke(&server, "why a", ""));
            if parts.iter().all(|part| report.contains(part)) { Ok(()) } else { Err(report) }
        });
    }
}

//! Tests for the outcomes, logs, errors and interrupts of `run`.

use std::{future::pending, pin::pin};

use futures::{StreamExt, stream::once};
use nix::sys::signal::SIGINT;
use piecework_batch_api::items::{INPUTS_ANNOTATION, INPUTS_LABEL, Inputs};
use piecework_client::untyped::watcher::{Change, follow};
use piecework_jobs::{limits::CLEANUP_TIMEOUT, submit::request::SubmitRequest};
use piecework_manifests::error::RunError;
use serde_json::{Value, json};

use super::{
    CommandOutput, GAP_POD, INTERRUPTED_OBJECT, LONG_LINE_POD, MALFORMED_JOB, TestServer, long_line,
};
use crate::{
    limits::INTERRUPT_TIMEOUT,
    submission::{ManifestSources, RunRequest, Workload, load_workload, run_with_context},
};

async fn load(file: String) -> Result<Workload, RunError> {
    let sources = ManifestSources { files: vec![file], ..Default::default() };
    load_workload(sources, Default::default(), Default::default()).await
}

fn build_request() -> RunRequest {
    RunRequest {
        submit: SubmitRequest { namespace: "default".into(), ..Default::default() },
        ..RunRequest::default()
    }
}

async fn run(
    harness: &TestServer,
    file: String,
    interrupted: impl Future<Output = ()>,
) -> CommandOutput {
    let workload = match load(file).await {
        Ok(workload) => workload,
        Err(RunError { message, exit_code }) => {
            return CommandOutput { code: exit_code, out: String::new(), err: message };
        }
    };
    let code = run_with_context(
        &harness.context,
        workload,
        build_request(),
        once(interrupted).map(|()| SIGINT),
    )
    .await;
    CommandOutput { code, out: harness.out.take(), err: harness.err.take() }
}

/// Waits for a Job to exist and returns it.
async fn wait_for_job(harness: &TestServer) -> Value {
    let mut changes = pin!(follow(&harness.client, "/apis/batch/v1/jobs"));
    loop {
        match changes.next().await.unwrap().unwrap() {
            Change::Listed(jobs) if !jobs.is_empty() => return jobs[0].clone(),
            Change::Changed(job) => return job,
            _ => {}
        }
    }
}

fn terminated(code: i64) -> Value {
    let timestamp = "2026-01-01T00:00:00Z";
    json!({
        "terminated": {
            "exitCode": code,
            "reason": if code == 0 { "Completed" } else { "Error" },
            "startedAt": timestamp,
            "finishedAt": timestamp,
        },
    })
}

#[tokio::test]
async fn prints_logs_of_completed_job() {
    let harness = TestServer::new().await;
    let controller = async {
        let job = wait_for_job(&harness).await;
        // An unrelated Pod with the same labels.
        let mut other = job.clone();
        other["metadata"]["uid"] = json!("other");
        harness.create_pod(&other, "foreign").await;
        harness.set_pod_status("foreign", "Succeeded", terminated(0)).await;
        harness.create_pod(&job, "pi-1").await;
        harness
            .set_pod_status(
                "pi-1",
                "Running",
                json!({"running": {"startedAt": "2026-01-01T00:00:00Z"}}),
            )
            .await;
        harness.set_pod_status("pi-1", "Succeeded", terminated(0)).await;
        harness.set_job_status("pi", TestServer::completed_status()).await;
    };
    let (output, ()) =
        tokio::join!(run(&harness, harness.write_pi_manifest(), pending()), controller);
    assert_eq!(output.code, 0, "{output:?}");
    // A single Pod's lines are printed once, without a prefix.
    assert_eq!(
        output.out,
        "first line of pi-1\n\
         query container=pi&follow=true&attempt=0&whole=true&format=cri&packed=true\n"
    );
    assert!(
        output.err.contains("job.batch/pi created\n")
            && output.err.contains("1/1 succeeded")
            && output.err.contains("job.batch/pi complete after"),
        "{}",
        output.err
    );
}

#[tokio::test]
async fn waits_through_an_outage_right_after_the_job_is_created() {
    let harness = TestServer::new().await;
    // An input gets its owners once the Job exists.
    let input = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": INTERRUPTED_OBJECT, "labels": {INPUTS_LABEL: "lines"}},
    });
    let manifest = format!("{}\n---\n{input}", include_str!("../../../../../examples/pi.yaml"));
    let controller = async {
        let job = wait_for_job(&harness).await;
        harness.create_pod(&job, "pi-1").await;
        harness.set_pod_status("pi-1", "Succeeded", terminated(0)).await;
        harness.set_job_status("pi", TestServer::completed_status()).await;
    };
    let path = harness.write_manifest("m.yaml", &manifest);
    let (output, ()) = tokio::join!(run(&harness, path, pending()), controller);
    assert_eq!(output.code, 0, "{output:?}");
    assert!(output.out.starts_with("first line of pi-1\n"), "{output:?}");
}

#[tokio::test]
async fn jobs_with_the_same_inputs_all_own_them() {
    let harness = TestServer::new().await;
    let metadata = json!({"name": "lines-0", "labels": {INPUTS_LABEL: "lines"}});
    let input = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata});
    let (inputs, _) = Inputs::split("lines", ["a"]).unwrap();
    for name in ["first", "second"] {
        let annotations = json!({INPUTS_ANNOTATION: inputs.to_string()});
        let pod = json!({"restartPolicy": "Never", "containers": [{"name": "a", "image": "a"}]});
        let job = json!({
            "apiVersion": "batch/v1",
            "kind": "Job",
            "metadata": {"name": name, "annotations": annotations},
            "spec": {"completionMode": "Indexed", "completions": 1, "template": {"spec": pod}},
        });
        let path = harness.write_manifest("m.yaml", &format!("{job}\n---\n{input}"));
        let mut request = build_request();
        request.submit.detach = true;
        let workload = load(path).await.unwrap();
        let code = run_with_context(&harness.context, workload, request, futures::stream::empty());
        assert_eq!(code.await, 0, "{}", harness.err.take());
    }
    let stored = harness.client.get("/api/v1/namespaces/default/configmaps/lines-0").await.unwrap();
    let owners = &stored["metadata"]["ownerReferences"];
    assert_eq!([&owners[0]["name"], &owners[1]["name"]], ["first", "second"]);
}

#[tokio::test]
async fn extends_and_restores_short_ttl() {
    let harness = TestServer::new().await;
    let manifest = include_str!("../../../../../examples/pi.yaml").replacen(
        "\nspec:\n",
        "\nspec:\n  ttlSecondsAfterFinished: 0\n",
        1,
    );
    let controller = async {
        let job = wait_for_job(&harness).await;
        assert_eq!(job["spec"]["ttlSecondsAfterFinished"], 3600);
        harness.create_pod(&job, "pi-1").await;
        harness.set_pod_status("pi-1", "Succeeded", terminated(0)).await;
        harness.set_job_status("pi", TestServer::completed_status()).await;
    };
    let (output, ()) = tokio::join!(
        run(&harness, harness.write_manifest("short.yaml", &manifest), pending()),
        controller
    );
    assert_eq!(
        (output.code, &wait_for_job(&harness).await["spec"]["ttlSecondsAfterFinished"]),
        (0, &json!(0)),
        "{output:?}"
    );
}

#[tokio::test]
async fn does_not_split_long_lines_when_piped() {
    let harness = TestServer::new().await;
    let controller = async {
        let job = wait_for_job(&harness).await;
        harness.create_pod(&job, LONG_LINE_POD).await;
        harness.set_pod_status(LONG_LINE_POD, "Succeeded", terminated(0)).await;
        harness.set_job_status("pi", TestServer::completed_status()).await;
    };
    let (output, ()) =
        tokio::join!(run(&harness, harness.write_pi_manifest(), pending()), controller);
    assert!(
        output.code == 0 && output.out == long_line(),
        "{} lines of {} bytes",
        output.out.lines().count(),
        output.out.len()
    );
}

#[tokio::test]
async fn fails_if_output_is_missing() {
    let harness = TestServer::new().await;
    let controller = async {
        harness.create_pod(&wait_for_job(&harness).await, GAP_POD).await;
        harness.set_pod_status(GAP_POD, "Succeeded", terminated(0)).await;
        harness.set_job_status("pi", TestServer::completed_status()).await;
    };
    let (output, ()) =
        tokio::join!(run(&harness, harness.write_pi_manifest(), pending()), controller);
    assert!(output.code == 1 && output.err.contains("output is incomplete"), "{output:?}");
}

#[tokio::test]
async fn reports_an_undecodable_job_update() {
    let harness = TestServer::new().await;
    let manifest = include_str!("../../../../../examples/pi.yaml")
        .replace("name: pi", &format!("name: {MALFORMED_JOB}"));
    let output = run(&harness, harness.write_manifest("job.yaml", &manifest), pending()).await;
    assert!(output.code == 1 && output.err.contains("sent an invalid object"), "{output:?}");
}

#[tokio::test]
async fn reports_job_failure() {
    let harness = TestServer::new().await;
    let controller = async {
        let job = wait_for_job(&harness).await;
        harness.create_pod(&job, "pi-1").await;
        harness.set_pod_status("pi-1", "Failed", terminated(3)).await;
        harness.set_job_status("pi", TestServer::failed_status()).await;
    };
    let (output, ()) =
        tokio::join!(run(&harness, harness.write_pi_manifest(), pending()), controller);
    assert_eq!(output.code, 1, "{output:?}");
    for part in
        ["job.batch/pi failed", "BackoffLimitExceeded", "exit code 3", "| first line of pi-1\n"]
    {
        assert!(output.err.contains(part), "{part}\n{}", output.err);
    }
}

#[tokio::test]
async fn prefixes_logs_of_retries() {
    let harness = TestServer::new().await;
    let controller = async {
        let job = wait_for_job(&harness).await;
        for (name, code) in [("pi-1", 1), ("pi-2", 0)] {
            harness.create_pod(&job, name).await;
            harness
                .set_pod_status(
                    name,
                    if code == 0 { "Succeeded" } else { "Failed" },
                    terminated(code),
                )
                .await;
        }
        harness.set_job_status("pi", TestServer::completed_status()).await;
    };
    let (output, ()) =
        tokio::join!(run(&harness, harness.write_pi_manifest(), pending()), controller);
    assert_eq!(output.code, 0, "{output:?}");
    assert!(output.out.contains("[pi-2/pi] first line of pi-2\n"), "{}", output.out);
    assert_eq!(output.out.lines().count(), 4, "{}", output.out);
}

#[tokio::test]
async fn reports_image_pull_error_once() {
    let harness = TestServer::new().await;
    let controller = async {
        let job = wait_for_job(&harness).await;
        harness.create_pod(&job, "pi-1").await;
        for reason in ["ErrImagePull", "ImagePullBackOff", "ErrImagePull"] {
            harness.set_pod_status(
                "pi-1",
                "Pending",
                json!({"waiting": {"reason": reason, "message": "the registry cannot be reached"}})
            ).await;
        }
        harness
            .client
            .delete(
                "/apis/batch/v1/namespaces/default/jobs/pi",
                &json!({"propagationPolicy": "Background"}),
            )
            .await
            .unwrap();
    };
    let (output, ()) =
        tokio::join!(run(&harness, harness.write_pi_manifest(), pending()), controller);
    assert_eq!(output.code, 1, "{output:?}");
    assert_eq!(output.err.matches("cannot start").count(), 1, "{}", output.err);
    assert_eq!(output.err.matches("waiting for an image: ").count(), 1, "{}", output.err);
    assert!(
        output.err.contains(": the registry cannot be reached\n")
            && output.err.contains("job.batch/pi was deleted before it finished\n"),
        "{}",
        output.err
    );
}

#[tokio::test]
async fn reports_suspended_job() {
    let harness = TestServer::new().await;
    let manifest = include_str!("../../../../../examples/pi.yaml").replacen(
        "\nspec:\n",
        "\nspec:\n  suspend: true\n",
        1,
    );
    let controller = async {
        let mut stderr = String::new();
        while !stderr.contains("suspended, 0 active") {
            harness.err.wait_for_write().await;
            stderr += &harness.err.take();
        }
        harness
            .client
            .delete(
                "/apis/batch/v1/namespaces/default/jobs/pi",
                &json!({"propagationPolicy": "Background"}),
            )
            .await
            .unwrap();
        stderr
    };
    let (output, stderr) = tokio::join!(
        run(&harness, harness.write_manifest("held.yaml", &manifest), pending()),
        controller
    );
    let stderr = stderr + &output.err;
    assert_eq!(
        (output.code, stderr.matches("job.batch/pi is suspended: waiting until").count()),
        (1, 1),
        "{stderr}"
    );
}

#[tokio::test]
async fn reports_pod_creation_error_once() {
    let harness = TestServer::new().await;
    let controller = async {
        let job = wait_for_job(&harness).await;
        for name in ["a", "b"] {
            let involved_object = json!({
                "kind": "Job",
                "namespace": "etl",
                "name": "pi",
                "uid": job["metadata"]["uid"],
            });
            let event = json!({
                "metadata": {"name": name},
                "involvedObject": involved_object,
                "type": "Warning",
                "reason": "FailedCreate",
                "message": "Error creating: no such account",
            });
            harness.client.post("/api/v1/namespaces/etl/events", &event).await.unwrap();
        }
        let mut stderr = String::new();
        while !stderr.contains("no such account") {
            harness.err.wait_for_write().await;
            stderr += &harness.err.take();
        }
        harness
            .client
            .delete(
                "/apis/batch/v1/namespaces/etl/jobs/pi",
                &json!({"propagationPolicy": "Background"}),
            )
            .await
            .unwrap();
        stderr
    };
    let manifest = include_str!("../../../../../examples/pi.yaml").replacen(
        "name: pi\n",
        "name: pi\n  namespace: etl\n",
        1,
    );
    let workload = load(harness.write_manifest("etl.yaml", &manifest)).await.unwrap();
    let mut request = build_request();
    request.submit.is_ephemeral_server = true;
    let (code, stderr) = tokio::join!(
        run_with_context(&harness.context, workload, request, futures::stream::pending()),
        controller
    );
    let stderr = stderr + &harness.err.take();
    assert_eq!(
        (
            code,
            stderr
                .matches("job.batch/pi cannot create a Pod yet: Error creating: no such account\n")
                .count()
        ),
        (1, 1),
        "{stderr}"
    );
}

#[tokio::test]
async fn rejected_manifest_exits_with_2_and_rolls_back() {
    let harness = TestServer::new().await;
    let bad = "apiVersion: batch/v1\nkind: Job\nmetadata: {name: bad}\n\
         spec: {parallelism: -1, template: {spec: {restartPolicy: Always, containers: [{name: c, \
         image: i}]}}}\n";
    let good = include_str!("../../../../../examples/pi.yaml");
    for (name, text, expected) in [
        (
            "invalid",
            bad.to_string(),
            vec![
                "error: Job.batch \"bad\" is invalid:\n",
                "\n  spec.parallelism: Invalid value",
                "\n  spec.template.spec.restartPolicy",
            ],
        ),
        ("the second is invalid", format!("{good}\n---\n{bad}"), vec!["spec.parallelism"]),
        (
            "the same Job twice",
            format!("{good}\n---\n{good}"),
            vec!["job.batch/pi created", "already exists"],
        ),
        ("unknown field", good.replace("backoffLimit", "backOffLimit"), vec!["backOffLimit"]),
        (
            "no Job",
            "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: c}\n".into(),
            vec!["the manifest contains no Job to run (found ConfigMap)"],
        ),
        ("not YAML", "a: [".into(), vec!["not valid YAML"]),
        (
            "no such namespace",
            good.replacen("name: pi\n", "name: pi\n  namespace: none\n", 1),
            vec!["namespaces \"none\" not found"],
        ),
    ] {
        let path = harness.write_manifest("m.yaml", &text);
        let output = run(&harness, path, pending()).await;
        assert_eq!((output.code, output.out.as_str()), (2, ""), "{name}: {output:?}");
        for part in expected {
            assert!(output.err.contains(part), "{name}: {part}\n{}", output.err);
        }
        // No garbage collector is running, so remove the finalizer of a rolled-back Job.
        for job in harness.run_ok("get jobs -o name").await.lines() {
            let deleting = harness
                .run_ok(&format!(
                    "get {} -o jsonpath={{.metadata.deletionTimestamp}}",
                    job.replace(".batch", "")
                ))
                .await;
            assert!(!deleting.is_empty(), "{name}: {job} was not deleted");
            harness
                .client
                .merge_patch(
                    "/apis/batch/v1/namespaces/default/jobs/pi",
                    &json!({"metadata": {"finalizers": null}}),
                )
                .await
                .unwrap();
        }
    }
    harness.run_ok(&format!("apply -f {}", harness.write_pi_manifest())).await;
    let output = run(&harness, harness.write_pi_manifest(), pending()).await;
    assert!(
        output.code == 2 && output.err.contains("job/pi has not finished; wait with"),
        "{output:?}"
    );
    assert_eq!(
        harness.run_ok("get jobs -o name").await,
        "job.batch/pi\n",
        "the existing Job should be kept"
    );
    let output = run(&harness, "/nonexistent/pi.yaml".into(), pending()).await;
    assert!(
        output.code == 2 && output.err.contains("failed to read manifest /nonexistent/pi.yaml"),
        "{output:?}"
    );
}

#[tokio::test]
async fn interrupt_deletes_job_and_waits_for_pods() {
    let harness = TestServer::new().await;
    let (interrupt, interrupted) = tokio::sync::oneshot::channel::<()>();
    let controller = async {
        let job = wait_for_job(&harness).await;
        harness.create_pod(&job, "pi-1").await;
        harness
            .set_pod_status(
                "pi-1",
                "Running",
                json!({"running": {"startedAt": "2026-01-01T00:00:00Z"}}),
            )
            .await;
        interrupt.send(()).unwrap();
        // Wait for the deletion, then simulate the garbage collector and the node agent.
        let path = "/apis/batch/v1/namespaces/default/jobs";
        let mut changes = pin!(follow(&harness.client, path));
        loop {
            let jobs = match changes.next().await.unwrap().unwrap() {
                Change::Listed(jobs) => jobs,
                Change::Changed(job) => vec![job],
                Change::Deleted(_) => panic!("the Job was deleted before its Pod"),
            };
            if jobs.iter().any(|job| job["metadata"]["deletionTimestamp"].is_string()) {
                break;
            }
        }
        harness
            .client
            .delete("/api/v1/namespaces/default/pods/pi-1", &json!({"gracePeriodSeconds": 0}))
            .await
            .unwrap();
        harness
            .client
            .merge_patch(&format!("{path}/pi"), &json!({"metadata": {"finalizers": null}}))
            .await
            .unwrap();
    };
    let stop = async {
        let _ = interrupted.await;
    };
    let (output, ()) = tokio::join!(run(&harness, harness.write_pi_manifest(), stop), controller);
    assert_eq!(output.code, 130, "{output:?}");
    assert_eq!(harness.run_ok("get jobs,pods -o name").await, "");
    assert!(output.err.ends_with("interrupted\n"), "{}", output.err);
}

#[tokio::test]
async fn second_interrupt_shortens_wait_for_deletion() {
    let harness = TestServer::new().await;
    // Without a garbage collector, the deletion never finishes.
    let interrupts = once(wait_for_job(&harness))
        .map(drop)
        .chain(once(async { tokio::time::pause() }))
        .map(|()| SIGINT);
    let workload = load(harness.write_pi_manifest()).await.unwrap();
    let start = tokio::time::Instant::now();
    assert_eq!(
        run_with_context(&harness.context, workload, build_request(), interrupts).await,
        130
    );
    // With the clock paused, the elapsed time shows which timeout fired.
    assert!(
        (CLEANUP_TIMEOUT..INTERRUPT_TIMEOUT).contains(&start.elapsed()),
        "{:?}",
        start.elapsed()
    );
}

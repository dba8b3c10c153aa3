//! Tests for `wait`, `delete`, `get --watch` and `logs`.

use serde_json::json;

use super::TestServer;

#[tokio::test]
async fn waits_for_condition() {
    let harness = TestServer::new().await;
    harness.run_ok(&format!("apply -f {}", harness.write_pi_manifest())).await;
    let output = harness
        .run_while(
            "wait --for=condition=complete job/pi --timeout=60s",
            harness.set_job_status("pi", TestServer::completed_status()),
        )
        .await;
    assert_eq!(
        (output.code, output.out.as_str()),
        (0, "job.batch/pi condition met\n"),
        "{output:?}"
    );
    assert_eq!(
        harness.run_ok("wait --for=condition=complete jobs --all --timeout=0").await,
        "job.batch/pi condition met\n"
    );
    assert_eq!(
        harness.run_ok("wait --for=jsonpath={.status.succeeded}=1 job/pi").await,
        "job.batch/pi condition met\n"
    );
    for (line, expected) in [
        (
            "wait --for=condition=failed job/pi --timeout=0",
            "error: condition not met for jobs/pi\n",
        ),
        (
            "wait --for=condition=failed job/pi --timeout=50ms",
            "error: timed out waiting for the condition on jobs/pi\n",
        ),
        ("wait --for=condition=complete job/none", "error: jobs.batch \"none\" not found\n"),
        ("wait --for=condition=complete jobs -l a=b", "error: no matching resources found\n"),
    ] {
        let output = harness.run(line).await;
        assert_eq!((output.code, output.err.as_str()), (2, expected), "{line}");
    }
}

#[tokio::test]
async fn wait_for_deletion_and_creation() {
    let harness = TestServer::new().await;
    harness.run_ok(&format!("apply -f {}", harness.write_pi_manifest())).await;
    assert_eq!(harness.run_ok("wait --for=delete job/none").await, "");
    let path = "/apis/batch/v1/namespaces/default/jobs/pi";
    let options = json!({"propagationPolicy": "Background"});
    let delete = async {
        harness.client.delete(path, &options).await.unwrap();
    };
    let output = harness.run_while("wait --for=delete job/pi --timeout=60s", delete).await;
    assert_eq!(
        (output.code, output.out.as_str()),
        (0, "job.batch/pi condition met\n"),
        "{output:?}"
    );
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "c"}});
    let create = async {
        harness.client.post("/api/v1/namespaces/default/configmaps", &map).await.unwrap();
    };
    let output = harness.run_while("wait --for=create configmap/c --timeout=60s", create).await;
    assert_eq!(output.code, 0, "{output:?}");
}

#[tokio::test]
async fn delete_returns_when_the_object_is_gone() {
    let harness = TestServer::new().await;
    let map = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": "c", "finalizers": ["x.example/held"]},
    });
    harness.client.post("/api/v1/namespaces/default/configmaps", &map).await.unwrap();
    let output = harness.run("delete configmap c --timeout=50ms").await;
    assert_eq!(
        (output.code, output.err.as_str()),
        (2, "error: timed out waiting for the deletion of configmap/c\n")
    );
    let release = json!({"metadata": {"finalizers": null}});
    let release = async {
        harness
            .client
            .merge_patch("/api/v1/namespaces/default/configmaps/c", &release)
            .await
            .unwrap();
    };
    let output = harness.run_while("delete configmap c --timeout=60s", release).await;
    assert_eq!(output.code, 0, "{output:?}");
}

#[tokio::test]
async fn get_watches() {
    for line in ["get jobs -w", "get job pi -w"] {
        assert_each_state_printed_once(line).await;
    }
}

async fn assert_each_state_printed_once(line: &str) {
    let harness = TestServer::new().await;
    harness.run_ok(&format!("apply -f {}", harness.write_pi_manifest())).await;
    let watching = harness.run(line);
    tokio::pin!(watching);
    let mut stdout = String::new();
    let mut changed = false;
    let finished = tokio::time::timeout(std::time::Duration::from_secs(30), async {
        while !stdout.contains("Complete") {
            tokio::select! {
                biased;
                _ = &mut watching => panic!("the watch ended"),
                () = harness.out.wait_for_write() => {
                    stdout.push_str(&harness.out.take());
                    if stdout.contains("Running") && !changed {
                        changed = true;
                        harness.set_job_status("pi", TestServer::completed_status()).await;
                    }
                }
            }
        }
    })
    .await;
    assert!(finished.is_ok(), "{stdout}");
    assert_eq!((stdout.matches("NAME").count(), stdout.lines().count()), (1, 3), "{stdout}");
}

#[tokio::test]
async fn prints_pod_and_job_logs() {
    let harness = TestServer::new().await;
    harness.run_ok(&format!("apply -f {}", harness.write_pi_manifest())).await;
    let job = harness.client.get("/apis/batch/v1/namespaces/default/jobs/pi").await.unwrap();
    harness.create_pod(&job, "pi-1").await;
    for line in ["logs pi-1", "logs pi-1 --container=", "logs pi-1 --limit-bytes=0"] {
        assert_eq!(
            harness.run_ok(line).await,
            "first line of pi-1\nquery container=pi\n",
            "{line}"
        );
    }
    let output = harness.run("logs pi-1 --tail=-5").await;
    assert_eq!(
        (output.code, output.err.as_str()),
        (2, "error: --tail must be greater than or equal to -1\n")
    );
    assert_eq!(
        harness.run_ok("logs job/pi --tail=5 --timestamps").await,
        "first line of pi-1\nquery container=pi&tailLines=5&timestamps=true\n"
    );
    assert_eq!(
        harness.run_ok("logs -l job-name=pi --prefix").await,
        "[pod/pi-1/pi] first line of pi-1\n[pod/pi-1/pi] query container=pi&tailLines=10\n"
    );
    harness.create_pod(&job, "pi-2").await;
    harness
        .set_pod_status(
            "pi-2",
            "Running",
            json!({"running": {"startedAt": "2026-01-01T00:00:00Z"}}),
        )
        .await;
    let output = harness.run("logs job/pi").await;
    assert_eq!(
        (output.out.lines().next(), output.err.as_str()),
        (Some("first line of pi-2"), "Found 2 pods, using pod/pi-2\n")
    );
    harness.create_pod(&job, super::LONG_LINE_POD).await;
    assert!(
        harness.run_ok("logs long --prefix").await
            == format!("[pod/long/pi] {}", super::long_line()),
        "a long line should not be split"
    );
    let output = harness.run("logs none").await;
    assert_eq!((output.code, output.err.as_str()), (2, "error: pods \"none\" not found\n"));
}

//! Tests for `apply`, `get`, `describe` and `delete`.

use std::io;

use piecework_manifests::three_way_merge::LAST_APPLIED;
use serde_json::{Value, json};

use super::TestServer;
use crate::terminal::Terminal;

#[tokio::test]
async fn apply_creates_updates_and_skips_unchanged() {
    let harness = TestServer::new().await;
    let pi = harness.write_pi_manifest();
    assert_eq!(harness.run_ok(&format!("apply -f {pi}")).await, "job.batch/pi created\n");
    assert_eq!(harness.run_ok(&format!("apply -f {pi}")).await, "job.batch/pi unchanged\n");
    let changed = harness.write_manifest(
        "changed.yaml",
        &include_str!("../../../../../examples/pi.yaml")
            .replace("backoffLimit: 4", "backoffLimit: 5\n  parallelism: 0"),
    );
    assert_eq!(
        harness.run_ok(&format!("apply -f {changed} --dry-run=server")).await,
        "job.batch/pi configured (server dry run)\n"
    );
    assert_eq!(harness.run_ok("get job pi -o jsonpath={.spec.backoffLimit}").await, "4");
    assert_eq!(harness.run_ok(&format!("apply -f {changed}")).await, "job.batch/pi configured\n");
    assert_eq!(
        harness.run_ok("get job pi -o jsonpath={.spec.backoffLimit}/{.spec.parallelism}").await,
        "5/0"
    );
    // A field removed from the manifest reverts to its default.
    assert_eq!(harness.run_ok(&format!("apply -f {pi}")).await, "job.batch/pi configured\n");
    assert_eq!(
        harness.run_ok("get job pi -o jsonpath={.spec.backoffLimit}/{.spec.parallelism}").await,
        "4/1"
    );
    let annotation = harness.run_ok("get job pi -o jsonpath={.metadata.annotations}").await;
    assert!(
        annotation.contains("last-applied-configuration") && annotation.contains("print bpi(2000)"),
        "{annotation}"
    );
}

#[tokio::test]
async fn apply_preserves_fields_of_other_clients() {
    let harness = TestServer::new().await;
    let map = |data: &str| {
        format!("apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: c\ndata:\n{data}")
    };
    let path = harness.write_manifest("c.yaml", &map("  a: '1'\n  b: '2'\n"));
    harness.run_ok(&format!("apply -f {path}")).await;
    harness
        .client
        .merge_patch(
            "/api/v1/namespaces/default/configmaps/c",
            &json!({"data": {"theirs": "x", "a": "9"}}),
        )
        .await
        .unwrap();
    harness.write_manifest("c.yaml", &map("  a: '1'\n"));
    assert_eq!(harness.run_ok(&format!("apply -f {path}")).await, "configmap/c configured\n");
    let data: Value =
        serde_json::from_str(&harness.run_ok("get configmap c -o jsonpath={.data}").await).unwrap();
    assert_eq!(data, json!({"a": "1", "theirs": "x"}));
}

#[tokio::test]
async fn apply_rejects_bad_annotations_and_stale_versions() {
    let harness = TestServer::new().await;
    let apply = async |metadata: &str| {
        let path = harness.write_manifest(
            "c.yaml",
            &format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: c, {metadata}}}\n"),
        );
        harness.run(&format!("apply -f {path}")).await.err
    };
    assert!(apply("annotations: [a]").await.contains("metadata.annotations must be a map"));
    assert_eq!(apply("annotations: null").await, "");
    let version = harness.run_ok("get configmap c -o jsonpath={.metadata.resourceVersion}").await;
    let change = async |patch: Value| {
        harness.client.merge_patch("/api/v1/namespaces/default/configmaps/c", &patch).await.unwrap()
    };
    change(json!({"metadata": {"labels": {"a": "theirs"}}})).await;
    assert!(
        apply(&format!("resourceVersion: '{version}', labels: {{a: old}}"))
            .await
            .contains("has been modified")
    );
    change(json!({"metadata": {"annotations": {LAST_APPLIED: "[]"}}})).await;
    assert!(apply("labels: {}").await.contains("is not a JSON object"));
}

#[tokio::test]
async fn describe_hides_values_of_applied_secret() {
    let harness = TestServer::new().await;
    let path = harness.write_manifest(
        "s.yaml",
        "apiVersion: v1\nkind: Secret\nmetadata: {name: s, \
             annotations: {a: visible}}\ndata: {key: c2VjcmV0}\n",
    );
    harness.run_ok(&format!("apply -f {path}")).await;
    let text = harness.run_ok("describe secret s").await;
    assert!(
        text.contains("a: visible") && text.contains("6 bytes") && !text.contains("c2VjcmV0"),
        "{text}"
    );
}

#[tokio::test]
async fn apply_reports_errors_and_continues() {
    let harness = TestServer::new().await;
    let path = harness.write_manifest(
        "mixed.yaml",
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n---\napiVersion: v1\n\
         kind: Nonsense\nmetadata: {name: x}\n---\napiVersion: batch/v1\nkind: Job\n\
         metadata: {name: j}\nspec: {parallelism: -1, template: {spec: {restartPolicy: Always, \
         containers: [{name: c, image: i}]}}}\n---\napiVersion: v1\nkind: ConfigMap\n\
         metadata: {name: b}\n",
    );
    let output = harness.run(&format!("apply -f {path}")).await;
    assert_eq!(
        (output.code, output.out.as_str()),
        (2, "configmap/a created\nconfigmap/b created\n")
    );
    assert!(
        output.err.contains("error: no matches for kind \"Nonsense\" in version \"v1\""),
        "{}",
        output.err
    );
    assert!(
        output.err.contains("error: Job.batch \"j\" is invalid")
            && output.err.contains("spec.parallelism"),
        "{}",
        output.err
    );
}

#[tokio::test]
async fn get_supports_all_output_formats() {
    let harness = TestServer::new().await;
    let output = harness.run("get jobs").await;
    assert_eq!(
        (output.code, output.out.as_str(), output.err.as_str()),
        (0, "", "No resources found in default namespace.\n")
    );
    harness.run_ok(&format!("apply -f {}", harness.write_pi_manifest())).await;
    let table = harness.run_ok("get jobs").await;
    let lines: Vec<Vec<&str>> =
        table.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(lines[0], ["NAME", "STATUS", "COMPLETIONS", "DURATION", "AGE"]);
    assert_eq!(lines[1][..3], ["pi", "Running", "0/1"]);
    assert!(harness.run_ok("get job/pi -o wide").await.contains("SELECTOR"));
    assert!(harness.run_ok("get jobs -A").await.starts_with("NAMESPACE"));
    assert!(!harness.run_ok("get jobs --no-headers").await.contains("NAME"));
    assert_eq!(harness.run_ok("get jobs -o name").await, "job.batch/pi\n");
    assert_eq!(harness.run_ok("get jobs,pods -o jsonpath={.items[*].metadata.name}").await, "pi");
    assert!(harness.run_ok("get jobs,serviceaccounts").await.contains("\njob.batch/pi"));
    let yaml = harness.run_ok("get job pi -o yaml").await;
    assert!(
        yaml.starts_with("apiVersion: batch/v1\nkind: Job\nmetadata:\n")
            && yaml.contains("\n        - print bpi(2000)\n"),
        "{yaml}"
    );
    let parsed: Value = serde_saphyr::from_str(&yaml).unwrap();
    let json: Value = serde_json::from_str(&harness.run_ok("get job pi -o json").await).unwrap();
    assert_eq!(parsed, json);
    let list: Value = serde_json::from_str(&harness.run_ok("get jobs -o json").await).unwrap();
    assert_eq!(
        (&list["kind"], &list["items"][0]["kind"], &list["items"][0]["apiVersion"]),
        (&json!("List"), &json!("Job"), &json!("batch/v1"))
    );
    assert_eq!(harness.run_ok("get jobs -l job-name=other -o name").await, "");
    assert_eq!(harness.run_ok("get jobs -l job-name=pi -o name").await, "job.batch/pi\n");
    for (line, expected) in [
        ("get job none", "error: jobs.batch \"none\" not found\n"),
        (
            "get nonsense",
            "error: the server doesn't have a resource type or a Job named \"nonsense\"\n",
        ),
        (
            "get job pi --field-selector status.successful=1",
            "error: selectors and names cannot be combined\n",
        ),
        ("get job pi -A", "error: a resource cannot be retrieved by name across all namespaces\n"),
        (
            "get jobs -o jsonpath={.a",
            "error: jsonpath \"{.a\": an action is not closed at character 4\n",
        ),
        (
            "get jobs -o fancy",
            "error: unknown output format \"fancy\": use json, yaml, name, wide or \
             jsonpath=TEMPLATE\n",
        ),
    ] {
        let output = harness.run(line).await;
        assert_eq!((output.code, output.err.as_str()), (2, expected), "{line}");
    }
    assert_eq!(harness.run_ok("get job none --ignore-not-found").await, "");
}

#[tokio::test]
async fn describe_shows_the_job_and_its_events_only() {
    let harness = TestServer::new().await;
    harness.run_ok(&format!("apply -f {}", harness.write_pi_manifest())).await;
    let job = harness.client.get("/apis/batch/v1/namespaces/default/jobs/pi").await.unwrap();
    for (name, uid) in [("e1", job["metadata"]["uid"].clone()), ("e2", json!("another-uid"))] {
        let event = json!({
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": {"name": name, "namespace": "default"},
            "type": "Normal",
            "reason": "SuccessfulCreate",
            "message": format!("Created pod: {name}"),
            "source": {"component": "job-controller"},
            "count": 1,
            "firstTimestamp": "2026-01-01T00:00:00Z",
            "lastTimestamp": "2026-01-01T00:00:00Z",
            "involvedObject": {
                "kind": "Job",
                "apiVersion": "batch/v1",
                "name": "pi",
                "namespace": "default",
                "uid": uid,
            },
        });
        harness.client.post("/api/v1/namespaces/default/events", &event).await.unwrap();
    }
    let text = harness.run_ok("describe jobs/pi").await;
    for part in [
        "Name:             pi\n",
        "Backoff Limit:    4\n",
        "    Image:      perl\n",
        "      print bpi(2000)\n",
        "Pods Statuses:    0 Active",
        "Created pod: e1",
    ] {
        assert!(text.contains(part), "{part}\n{text}");
    }
    assert!(!text.contains("Created pod: e2"), "{text}");
    // Without an exact match, the name is used as a prefix.
    assert!(harness.run_ok("describe job p").await.contains("Name:             pi\n"));
    let output = harness.run("describe job q").await;
    assert_eq!((output.code, output.err.as_str()), (2, "error: jobs.batch \"q\" not found\n"));
    assert!(harness.run_ok("describe namespace default").await.contains("Kind:         Namespace"));
}

#[tokio::test]
async fn delete_by_name_file_and_label() {
    let harness = TestServer::new().await;
    let pi = harness.write_pi_manifest();
    for (line, expected) in [
        ("delete job pi".to_string(), "job.batch \"pi\" deleted\n"),
        ("delete job/pi --cascade=false".to_string(), "job.batch \"pi\" deleted\n"),
        (format!("delete -f {pi}"), "job.batch \"pi\" deleted\n"),
        ("delete jobs -l job-name=pi".to_string(), "job.batch \"pi\" deleted\n"),
        ("delete jobs --all -o name --wait=false".to_string(), "job.batch/pi\n"),
    ] {
        harness.run_ok(&format!("apply -f {pi}")).await;
        // Orphaning would wait for the garbage collector, which is not running.
        let line =
            if line.contains("cascade=false") { format!("{line} --wait=false") } else { line };
        assert_eq!(harness.run_ok(&line).await, expected, "{line}");
        if line.contains("cascade=false") {
            harness
                .client
                .merge_patch(
                    "/apis/batch/v1/namespaces/default/jobs/pi",
                    &json!({"metadata": {"finalizers": null}}),
                )
                .await
                .unwrap();
        }
        assert_eq!(harness.run_ok("get jobs -o name").await, "", "{line}");
    }
    harness.run_ok(&format!("apply -f {pi}")).await;
    harness.run(&format!("delete -f {pi} -l tier=test")).await;
    assert_eq!(
        harness.run_ok(&format!("delete -f {pi} -l tier!=test")).await,
        "job.batch \"pi\" deleted\n"
    );
    let output = harness.run("delete job pi").await;
    assert_eq!((output.code, output.err.as_str()), (2, "error: jobs.batch \"pi\" not found\n"));
    harness.run_ok("delete job pi --ignore-not-found").await;
    let output = harness.run("delete jobs").await;
    assert!(output.code == 2 && output.err.contains("no name was specified"), "{output:?}");
}

#[tokio::test]
async fn force_delete_warns_with_or_without_grace_period() {
    for line in ["delete job pi --force", "delete job pi --force --grace-period=0"] {
        let harness = TestServer::new().await;
        harness.run_ok(&format!("apply -f {}", harness.write_pi_manifest())).await;
        let output = harness.run(line).await;
        assert_eq!((output.code, output.out.as_str()), (0, "job.batch \"pi\" force deleted\n"));
        assert!(output.err.starts_with("warning: Immediate deletion"), "{output:?}");
    }
}

#[tokio::test]
async fn delete_timeout_covers_all_objects() {
    let harness = TestServer::new().await;
    for name in ["a", "b"] {
        let metadata = json!({"name": name, "finalizers": ["example.com/hold"]});
        let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata});
        harness.client.post("/api/v1/namespaces/default/configmaps", &map).await.unwrap();
    }
    let output = harness.run("delete configmap a b --timeout=10ms").await;
    assert_eq!(output.out, "configmap \"a\" deleted\nconfigmap \"b\" deleted\n");
    assert_eq!((output.code, output.err.matches("timed out").count()), (2, 1), "{output:?}");
}

/// Simulates stdout after a reader such as `head` has exited.
struct BrokenPipe;

impl io::Write for BrokenPipe {
    fn write(&mut self, _: &[u8]) -> io::Result<usize> {
        Err(io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn commands_finish_despite_broken_pipe() {
    let mut harness = TestServer::new().await;
    let maps = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n---\napiVersion: v1\n\
         kind: ConfigMap\nmetadata: {name: b}\n";
    let maps = harness.write_manifest("maps.yaml", maps);
    harness.context.terminal = Terminal::new(BrokenPipe, harness.err.clone());
    for (line, code, expected_count) in [
        (format!("apply -f {maps}"), 0, 2),
        // Only the first object meets the condition.
        ("wait --for=jsonpath={.metadata.name}=a configmap/a configmap/b --timeout=0".into(), 2, 2),
        (format!("delete -f {maps}"), 0, 0),
    ] {
        let output = harness.run(&line).await;
        let list = harness.client.get("/api/v1/namespaces/default/configmaps").await.unwrap();
        assert_eq!(
            (output.code, list["items"].as_array().unwrap().len()),
            (code, expected_count),
            "{line}: {output:?}"
        );
    }
}

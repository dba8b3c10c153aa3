//! Tests `why` and `wait` against a server without history.

use piecework_batch_api::sweep::{RERUN_OF_LABEL, SWEEP_ANNOTATION};
use serde_json::{Deserializer, Value, json};

use super::TestServer;

const JOB: &str = "/apis/batch/v1/namespaces/default/jobs/pi";

async fn start_with_job() -> TestServer {
    let server = TestServer::new().await;
    server.run_ok(&format!("apply -f {}", server.write_pi_manifest())).await;
    server
}

#[tokio::test]
async fn why_falls_back_to_pods_and_their_logs() {
    let server = start_with_job().await;
    server.create_pod(&server.client.get(JOB).await.unwrap(), "pi-a").await;
    server.set_pod_status("pi-a", "Failed", json!({"terminated": {"exitCode": 3}})).await;
    server.set_job_status("pi", TestServer::failed_status()).await;
    let text = server.run_ok("why pi -n default").await;
    for phrase in ["exit code 3", "| first line of pi-a", "rerun pi --failed\n"] {
        assert!(text.contains(phrase), "{text}");
    }
}

#[tokio::test]
async fn wait_exits_with_the_outcome() {
    for (status, code) in [(TestServer::completed_status(), 0), (TestServer::failed_status(), 1)] {
        let server = start_with_job().await;
        let output = server.run_while("wait pi", server.set_job_status("pi", status)).await;
        assert_eq!(output.code, code, "{output:?}");
        for line in ["wait job pi", "wait jobs --all", "wait job/pi --timeout=0"] {
            assert_eq!(server.run(line).await.code, code, "{line}");
        }
    }
}

#[tokio::test]
async fn wait_distinguishes_deleted_from_unknown() {
    let server = start_with_job().await;
    for line in ["wait pi typo", "wait pod/pi", "wait pi --timeout=0", "wait pi --timeout=x"] {
        assert_eq!(server.run(line).await.code, 2, "{line}");
    }
    let delete = async {
        server.client.delete(JOB, &json!({"propagationPolicy": "Background"})).await.unwrap();
    };
    assert_eq!(server.run_while("wait pi", delete).await.code, 1);
}

fn parse_records(text: &str) -> Value {
    Deserializer::from_str(text).into_iter::<Value>().map(Result::unwrap).collect()
}

#[tokio::test]
async fn wait_and_why_print_the_documented_json() {
    let server = start_with_job().await;
    let uid = server.client.get(JOB).await.unwrap()["metadata"]["uid"].take();
    let verdict = json!({"lost": "", "stale": "", "reasons": [], "commands": []});
    let waiting = json!({
        "name": "pi", "namespace": "default", "uid": uid, "state": "Waiting",
        "items": 1, "succeeded": 0, "failed": 0, "command": null, "directory": null,
        "reason": "", "message": "", "verdict": verdict,
    });
    let missing = json!({
        "name": "typo", "namespace": "default", "state": "NotFound",
        "message": "job/typo was not found",
    });
    for (arguments, expected) in
        [("pi --timeout=0", json!([waiting])), ("typo pi", json!([missing, waiting]))]
    {
        let output = server.run(&format!("wait {arguments} -o json")).await;
        assert_eq!((output.code, parse_records(&output.out)), (2, expected));
    }

    server.run_ok("suspend pi").await;
    let expected = json!([{
        "name": "pi", "namespace": "default", "uid": uid, "state": "Suspended",
        "items": 1, "succeeded": 0, "failed": 0, "command": null, "directory": null,
        "summary": "0 of 1 succeeded",
        "causes": [{"reason": "Suspended", "message": "no Pods run until the Job is resumed"}],
        "failures": [], "notes": [], "commands": ["piecework resume pi"], "verdict": verdict,
    }]);
    assert_eq!(parse_records(&server.run_ok("why pi -o json").await), expected);
}

#[tokio::test]
async fn a_name_includes_the_reruns() {
    for (failed, code, summary) in [(0, 0, "pi is complete: 3 of 3"), (1, 1, "pi failed: 3 of 4")] {
        let server = start_with_job().await;
        server.set_job_status("pi", TestServer::failed_status()).await;
        let original = server.client.get(JOB).await.unwrap();
        let uid = &original["metadata"]["uid"];
        let place =
            json!({"name": "pi", "number": 1, "previous": 0, "succeeded": 2, "failed": failed});
        let rerun = json!({
            "apiVersion": "batch/v1",
            "kind": "Job",
            "metadata": {
                "name": "pi-rerun-1",
                "labels": {RERUN_OF_LABEL: uid},
                "annotations": {RERUN_OF_LABEL: uid, SWEEP_ANNOTATION: place.to_string()},
            },
            "spec": {"template": {"spec": original["spec"]["template"]["spec"]}},
        });
        let path = server.write_manifest("rerun.json", &rerun.to_string());
        server.run_ok(&format!("apply -f {path}")).await;

        assert_eq!(server.run_ok("suspend pi").await, "job.batch/pi suspended\n");
        let rerun = server.client.get(&format!("{JOB}-rerun-1")).await.unwrap();
        assert_eq!(rerun["spec"]["suspend"], true);
        server.run_ok("resume pi").await;

        let finish = server.set_job_status("pi-rerun-1", TestServer::completed_status());
        assert_eq!(server.run_while("wait pi", finish).await.code, code);
        let all = server.run("wait jobs --all").await;
        assert_eq!((all.code, all.out.lines().count()), (code, 1), "{all:?}");
        assert!(server.run_ok("why pi").await.contains(summary));
    }
}

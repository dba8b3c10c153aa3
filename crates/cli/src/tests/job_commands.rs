//! Tests `why` and `wait` against a server without history.

use serde_json::json;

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
    for phrase in ["exit code 3", "| first line of pi-a", "rerun pi --failed -n default"] {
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

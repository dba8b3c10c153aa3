//! Checks the status code that each type of caller gets over a real connection (see
//! docs/spec/api.md).

use jiff::ToSpan;

use super::{connections::start_tls_server, *};

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

/// A request, its caller and the expected result.
struct AccessCase {
    label: &'static str,
    caller: rustls::ClientConfig,
    request: Vec<u8>,
    /// The expected status code, or 0 if the connection is rejected.
    code: u16,
}

/// Builds a raw HTTP/1.1 request. Each of `headers` must end with CRLF.
fn raw_request(method: &str, path: &str, headers: &str, body: &str) -> Vec<u8> {
    let length = body.len();
    format!(
        "{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
         {headers}Content-Length: {length}\r\n\r\n{body}"
    )
    .into_bytes()
}

async fn issue_bearer_header(server: &TestServer, namespace: &str, seconds: u32) -> String {
    let accounts = format!("/api/v1/namespaces/{namespace}/serviceaccounts");
    if server.get(&format!("{accounts}/robot")).await.code == 404 {
        server.post(&accounts, &json!({"metadata": {"name": "robot"}})).await.expect(201);
    }
    let token = server
        .post(&format!("{accounts}/robot/token"), &json!({"spec": {"expirationSeconds": seconds}}))
        .await
        .expect(201);
    format!("Authorization: Bearer {}\r\n", token["status"]["token"].as_str().unwrap())
}

#[tokio::test]
#[allow(clippy::too_many_lines)]
async fn status_codes_by_caller() {
    let tls_server = start_tls_server().await;
    let server = &tls_server.server;
    server.post("/api/v1/namespaces", &json!({"metadata": {"name": "other"}})).await.expect(201);
    let expired = issue_bearer_header(server, "default", 600).await;
    {
        let mut now = server.now.lock();
        *now = now.checked_add(20.minutes()).unwrap();
    }
    let robot = issue_bearer_header(server, "default", 3600).await;
    let other_robot = issue_bearer_header(server, "other", 3600).await;
    let rules = json!([{"verbs": ["get", "list"], "apiGroups": ["batch"], "resources": ["jobs"]}]);
    let roles = format!("{RBAC}/namespaces/default");
    server
        .post(&format!("{roles}/roles"), &json!({"metadata": {"name": "reader"}, "rules": rules}))
        .await
        .expect(201);
    let binding = json!({
        "metadata": {"name": "reader"},
        "roleRef": {"kind": "Role", "name": "reader"},
        "subjects": [{"kind": "ServiceAccount", "name": "robot", "namespace": "default"}],
    });
    server.post(&format!("{roles}/rolebindings"), &binding).await.expect(201);
    for name in ["mine", "theirs"] {
        server.post("/api/v1/nodes", &json!({"metadata": {"name": name}})).await.expect(201);
        let mut bound = pod(name);
        bound["spec"]["nodeName"] = json!(name);
        server.post(PODS, &bound).await.expect(201);
    }

    let other_dir = tempfile::tempdir().unwrap();
    let other_ca = Pki::open(other_dir.path()).unwrap();
    let anonymous = || super::tls::anonymous_client_config(&server.pki);
    let user = |name: &str, groups: &[&str]| server.pki.build_client_config(name, groups).unwrap();
    let admin = || user("admin", &["system:masters"]);
    let node = || user("system:node:mine", &["system:nodes"]);
    let forger = || {
        super::tls::client_config_with_certificate(
            &server.pki,
            &other_ca,
            "admin",
            &["system:masters"],
        )
    };
    let get = |path: &str, headers: &str| raw_request("GET", path, headers, "");
    let patch = |path: &str| {
        raw_request(
            "PATCH",
            path,
            "Content-Type: application/merge-patch+json\r\n",
            r#"{"status": {"phase": "Running"}}"#,
        )
    };
    let job = super::job("j").to_string();
    let other_jobs = "/apis/batch/v1/namespaces/other/jobs";
    let reviews = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let row = |label, caller, request, code| AccessCase { label, caller, request, code };
    let mut rows = vec![
        row("anonymous", anonymous(), get("/readyz", ""), 200),
        row("anonymous", anonymous(), get("/version", ""), 200),
        row("anonymous", anonymous(), get(JOBS, ""), 403),
        row("anonymous", anonymous(), get("/metrics", ""), 403),
        row("anonymous", anonymous(), raw_request("POST", JOBS, "", &job), 403),
        row(
            "anonymous with forged headers",
            anonymous(),
            get(JOBS, "Impersonate-User: admin\r\nX-Remote-User: admin\r\n"),
            403,
        ),
        row("administrator", admin(), get(JOBS, ""), 200),
        row("administrator of another CA", forger(), get("/readyz", ""), 0),
        row("a user without permissions", user("eve", &["dev"]), get(JOBS, ""), 403),
        row(
            "self review without permissions",
            user("eve", &["dev"]),
            raw_request("POST", reviews, "", "{}"),
            201,
        ),
        row("a bad token", anonymous(), get(JOBS, "Authorization: Bearer x.y.z\r\n"), 401),
        row("an expired token", anonymous(), get(JOBS, &expired), 401),
        row("a ServiceAccount with permissions", anonymous(), get(JOBS, &robot), 200),
        row("a ServiceAccount outside its namespace", anonymous(), get(other_jobs, &robot), 403),
        row(
            "another namespace's ServiceAccount of that name",
            anonymous(),
            get(JOBS, &other_robot),
            403,
        ),
        row(
            "a ServiceAccount that may only read",
            anonymous(),
            raw_request("POST", JOBS, &robot, &job),
            403,
        ),
        row("a node and its Pod", node(), get(&format!("{PODS}/mine"), ""), 200),
        row("a node and another node's Pod", node(), get(&format!("{PODS}/theirs"), ""), 403),
        row("a node and its Pod's status", node(), patch(&format!("{PODS}/mine/status")), 200),
        row(
            "a node and another node's Pod's status",
            node(),
            patch(&format!("{PODS}/theirs/status")),
            403,
        ),
        row("a node and another Node", node(), patch("/api/v1/nodes/theirs/status"), 403),
        row("permitted impersonation", admin(), get(JOBS, "Impersonate-User: eve\r\n"), 403),
        row(
            "forbidden impersonation",
            user("eve", &[]),
            get(JOBS, "Impersonate-User: admin\r\n"),
            403,
        ),
        row(
            "impersonation of a group alone",
            admin(),
            get(JOBS, "Impersonate-Group: dev\r\n"),
            400,
        ),
        row(
            "headers that are too large",
            admin(),
            get("/readyz", &format!("X-Long: {}\r\n", "a".repeat(100_000))),
            431,
        ),
        row(
            "a body that is too large",
            admin(),
            raw_request("POST", JOBS, "", &" ".repeat(4_000_000)),
            413,
        ),
        row("a malformed request", admin(), b"HELO localhost\r\n\r\n".to_vec(), 400),
        row(
            "conflicting Content-Length headers",
            admin(),
            b"POST /api HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nab"
                .to_vec(),
            400,
        ),
    ];
    // A caller limited to one namespace's Jobs cannot reach anything else, however the path is
    // encoded.
    let tricks = [
        ("/apis/batch/v1/namespaces/default/%6aobs", 200),
        ("/apis/batch/v1/namespaces/default/jobs/", 200),
        ("//apis/batch/v1/namespaces/other/jobs", 403),
        ("/apis//batch/v1/namespaces/other/jobs", 404),
        ("/apis/batch/v1/namespaces/default/../other/jobs", 404),
        ("/apis/batch/v1/namespaces/default/%2e%2e/other/jobs", 404),
        ("/apis/batch/v1/namespaces/default/jobs%2f..%2f..%2fother%2fjobs", 404),
        ("/apis/batch/v1/namespaces/default/jobs/x%00", 404),
        ("/apis/batch/v1/namespaces/%6fther/jobs", 403),
        ("/api/v1/namespaces/default/%73ecrets", 403),
        ("/APIS/batch/v1/namespaces/other/jobs", 403),
        ("/apis/batch/v1/namespaces/default/jobs/../../../../../../metrics", 404),
        ("/version/../metrics", 403),
        ("https://localhost/api/v1/namespaces/default/secrets", 403),
    ];
    rows.extend(tricks.iter().map(|(path, code)| row(path, anonymous(), get(path, &robot), *code)));
    for AccessCase { label, caller, request, code } in rows {
        let brief: String = String::from_utf8_lossy(&request).chars().take(100).collect();
        assert_eq!(tls_server.fetch_status_code(caller, &request).await, code, "{label}: {brief}");
    }
}

//! Who may do what: every kind of caller, over the wire, with the status that each gets (docs/operations.md, "Who gets in").

use jiff::ToSpan;

use super::{connections::served, *};

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

/// One request of one caller.
struct Row {
    who: &'static str,
    caller: rustls::ClientConfig,
    request: Vec<u8>,
    /// 0: the connection is refused.
    code: u16,
}

/// A request as it goes over the wire; `headers` end with line breaks.
fn text(method: &str, path: &str, headers: &str, body: &str) -> Vec<u8> {
    let length = body.len();
    format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}Content-Length: {length}\r\n\r\n{body}")
        .into_bytes()
}

async fn account(server: &Server, namespace: &str, seconds: u32) -> String {
    let accounts = format!("/api/v1/namespaces/{namespace}/serviceaccounts");
    if server.get(&format!("{accounts}/robot")).await.code == 404 {
        server.post(&accounts, &json!({"metadata": {"name": "robot"}})).await.expect(201);
    }
    let token = server.post(&format!("{accounts}/robot/token"), &json!({"spec": {"expirationSeconds": seconds}})).await.expect(201);
    format!("Authorization: Bearer {}\r\n", token["status"]["token"].as_str().unwrap())
}

#[tokio::test]
#[allow(clippy::too_many_lines)]
async fn who_gets_what() {
    let served = served().await;
    let server = &served.server;
    server.post("/api/v1/namespaces", &json!({"metadata": {"name": "other"}})).await.expect(201);
    let expired = account(server, "default", 600).await;
    {
        let mut now = server.now.lock().unwrap();
        *now = now.checked_add(20.minutes()).unwrap();
    }
    let robot = account(server, "default", 3600).await;
    let stranger = account(server, "other", 3600).await;
    let rules = json!([{"verbs": ["get", "list"], "apiGroups": ["batch"], "resources": ["jobs"]}]);
    let roles = format!("{RBAC}/namespaces/default");
    server.post(&format!("{roles}/roles"), &json!({"metadata": {"name": "reader"}, "rules": rules})).await.expect(201);
    let binding = json!({"metadata": {"name": "reader"}, "roleRef": {"kind": "Role", "name": "reader"},
        "subjects": [{"kind": "ServiceAccount", "name": "robot", "namespace": "default"}]});
    server.post(&format!("{roles}/rolebindings"), &binding).await.expect(201);
    for name in ["mine", "theirs"] {
        server.post("/api/v1/nodes", &json!({"metadata": {"name": name}})).await.expect(201);
        let mut bound = pod(name);
        bound["spec"]["nodeName"] = json!(name);
        server.post(PODS, &bound).await.expect(201);
    }

    let elsewhere = tempfile::tempdir().unwrap();
    let other_authority = Pki::open(elsewhere.path()).unwrap();
    let nobody = || super::tls::anonymous(&server.pki);
    let person = |name: &str, groups: &[&str]| server.pki.client_config(name, groups).unwrap();
    let admin = || person("admin", &["system:masters"]);
    let node = || person("system:node:mine", &["system:nodes"]);
    let forger = || super::tls::with_certificate(&server.pki, &other_authority, "admin", &["system:masters"]);
    let get = |path: &str, headers: &str| text("GET", path, headers, "");
    let patch = |path: &str| text("PATCH", path, "Content-Type: application/merge-patch+json\r\n", r#"{"status": {"phase": "Running"}}"#);
    let job = super::job("j").to_string();
    let other_jobs = "/apis/batch/v1/namespaces/other/jobs";
    let reviews = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let row = |who, caller, request, code| Row { who, caller, request, code };
    let mut rows = vec![
        row("anonymous", nobody(), get("/readyz", ""), 200),
        row("anonymous", nobody(), get("/version", ""), 200),
        row("anonymous", nobody(), get(JOBS, ""), 403),
        row("anonymous", nobody(), get("/metrics", ""), 403),
        row("anonymous", nobody(), text("POST", JOBS, "", &job), 403),
        row("anonymous, saying otherwise", nobody(), get(JOBS, "Impersonate-User: admin\r\nX-Remote-User: admin\r\n"), 403),
        row("administrator", admin(), get(JOBS, ""), 200),
        row("another authority's administrator", forger(), get("/readyz", ""), 0),
        row("a person without rights", person("eve", &["dev"]), get(JOBS, ""), 403),
        row("a person without rights, asking who they are", person("eve", &["dev"]), text("POST", reviews, "", "{}"), 201),
        row("a bad token", nobody(), get(JOBS, "Authorization: Bearer x.y.z\r\n"), 401),
        row("an expired token", nobody(), get(JOBS, &expired), 401),
        row("a ServiceAccount with rights", nobody(), get(JOBS, &robot), 200),
        row("a ServiceAccount with rights elsewhere", nobody(), get(other_jobs, &robot), 403),
        row("another namespace's ServiceAccount of that name", nobody(), get(JOBS, &stranger), 403),
        row("a ServiceAccount that may only read", nobody(), text("POST", JOBS, &robot, &job), 403),
        row("a node and its Pod", node(), get(&format!("{PODS}/mine"), ""), 200),
        row("a node and another node's Pod", node(), get(&format!("{PODS}/theirs"), ""), 403),
        row("a node and its Pod's status", node(), patch(&format!("{PODS}/mine/status")), 200),
        row("a node and another node's Pod's status", node(), patch(&format!("{PODS}/theirs/status")), 403),
        row("a node and another Node", node(), patch("/api/v1/nodes/theirs/status"), 403),
        row("impersonation with the right to", admin(), get(JOBS, "Impersonate-User: eve\r\n"), 403),
        row("impersonation without", person("eve", &[]), get(JOBS, "Impersonate-User: admin\r\n"), 403),
        row("impersonation of a group alone", admin(), get(JOBS, "Impersonate-Group: dev\r\n"), 400),
        row("a head that is too large", admin(), get("/readyz", &format!("X-Long: {}\r\n", "a".repeat(100_000))), 431),
        row("a body that is too large", admin(), text("POST", JOBS, "", &" ".repeat(4_000_000)), 413),
        row("a request that is none", admin(), b"HELO localhost\r\n\r\n".to_vec(), 400),
        row("two lengths", admin(), b"POST /api HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nab".to_vec(), 400),
    ];
    // Paths, by somebody who may read Jobs of one namespace only: nothing else comes out, however it is written.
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
    rows.extend(tricks.iter().map(|(path, code)| row(path, nobody(), get(path, &robot), *code)));
    for Row { who, caller, request, code } in rows {
        let brief: String = String::from_utf8_lossy(&request).chars().take(100).collect();
        assert_eq!(served.code(caller, &request).await, code, "{who}: {brief}");
    }
}

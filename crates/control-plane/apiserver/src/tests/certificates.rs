//! Tests of CertificateSigningRequests, bootstrap tokens and Pod CIDR admission.

use base64::{Engine, engine::general_purpose::STANDARD};
use piecework_api::bootstrap_token::{self, Token};
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};

use super::*;

const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
const TOKEN: &str = "abcdef.0123456789abcdef";

fn csr(name: &str, signer: &str, user: &str, group: &str) -> Value {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, group);
    params.distinguished_name.push(DnType::CommonName, user);
    let pem = params.serialize_request(&key).unwrap().pem().unwrap();
    json!({
        "metadata": {"name": name},
        "spec": {
            "request": STANDARD.encode(pem),
            "signerName": signer,
            "usages": ["digital signature", "client auth"],
            "username": "forged",
        },
        "status": {"conditions": [{"type": "Approved", "status": "True"}]},
    })
}

async fn create_token(server: &TestServer, expires: Option<&str>) {
    let secret = bootstrap_token::build_secret(
        &Token::parse(TOKEN).unwrap(),
        expires.map(|time| time.parse().unwrap()),
        &[],
        "",
    );
    server.post("/api/v1/namespaces/kube-system/secrets", &secret).await.expect(201);
}

async fn send_with_token(
    server: &TestServer,
    method: &str,
    path: &str,
    token: &str,
    body: String,
) -> Reply {
    let headers =
        [("authorization", &*format!("Bearer {token}")), ("content-type", "application/json")];
    call(&server.api.anonymous_router(), request(method, path, &headers, body)).await
}

#[tokio::test]
async fn bootstrap_token_requests_certificate_and_approver_approves() {
    let server = server().await;
    create_token(&server, Some("2026-01-01T01:00:00Z")).await;
    let signing_request = csr(
        "node-1",
        "kubernetes.io/kube-apiserver-client-kubelet",
        "system:node:n1",
        "system:nodes",
    );
    let created = send_with_token(&server, "POST", REQUESTS, TOKEN, signing_request.to_string())
        .await
        .expect(201);
    assert_eq!(created["spec"]["username"], "system:bootstrap:abcdef");
    assert_eq!(created["spec"]["groups"], json!(["system:bootstrappers", "system:authenticated"]));
    assert_eq!(created["status"], json!({}), "status is ignored on create");
    // The token may read the request but nothing else.
    send_with_token(&server, "GET", &format!("{REQUESTS}/node-1"), TOKEN, String::new())
        .await
        .expect(200);
    for (method, path) in [
        ("DELETE", format!("{REQUESTS}/node-1")),
        ("GET", "/api/v1/secrets".into()),
        ("GET", "/api/v1/nodes".into()),
    ] {
        assert_eq!(
            send_with_token(&server, method, &path, TOKEN, String::new()).await.code,
            403,
            "{method} {path}"
        );
    }

    // A bootstrap token has no audience, so it is valid only for this server.
    let review = |audiences: &[&str]| json!({"spec": {"token": TOKEN, "audiences": audiences}});
    let reviews = "/apis/authentication.k8s.io/v1/tokenreviews";
    assert_eq!(
        server.post(reviews, &review(&[])).await.expect(201)["status"]["authenticated"],
        true
    );
    assert_eq!(
        server.post(reviews, &review(&["vault"])).await.expect(201)["status"]["error"],
        "invalid bearer token"
    );

    // A user who may update approvals but has no permission for any signer.
    let approver = server.api.in_process_router(Identity::new("ann", &[]));
    let role = |name: &str, rules: Value| json!({"metadata": {"name": name}, "rules": rules});
    let roles = "/apis/rbac.authorization.k8s.io/v1/clusterroles";
    let rules = json!([{
        "apiGroups": ["certificates.k8s.io"],
        "resources": ["certificatesigningrequests/approval"],
        "verbs": ["update"],
    }]);
    server.post(roles, &role("approvals", rules)).await.expect(201);
    let bind = |name: &str, role: &str| {
        json!({
            "metadata": {"name": name},
            "roleRef": {"kind": "ClusterRole", "name": role},
            "subjects": [{"kind": "User", "name": "ann"}],
        })
    };
    let bindings = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
    server.post(bindings, &bind("approvals", "approvals")).await.expect(201);
    let mut approved = created.clone();
    approved["status"]["conditions"] =
        json!([{"type": "Approved", "status": "True", "reason": "r"}]);
    approved["spec"]["username"] = json!("forged");
    let put = || {
        request(
            "PUT",
            &format!("{REQUESTS}/node-1/approval"),
            &[("content-type", "application/json")],
            approved.to_string(),
        )
    };
    let rejected = call(&approver, put()).await;
    assert!(
        rejected.code == 403
            && rejected.text.contains("user not permitted to approve requests with signerName"),
        "{}",
        rejected.text
    );
    let kubelets = "system:certificates.k8s.io:kube-apiserver-client-kubelet-approver";
    server.post(bindings, &bind("kubelets", kubelets)).await.expect(201);
    let decided = call(&approver, put()).await.expect(200);
    assert_eq!(
        (&decided["spec"]["username"], &decided["status"]["conditions"][0]["type"]),
        (&json!("system:bootstrap:abcdef"), &json!("Approved"))
    );
    assert_eq!(decided["status"]["conditions"][0]["lastUpdateTime"], "2026-01-01T00:00:00Z");

    // The decision and the certificate are immutable. Signing uses a separate subresource and
    // permission.
    let mut undone = decided.clone();
    undone["status"]["conditions"] = json!([]);
    server.put(&format!("{REQUESTS}/node-1/approval"), &undone).await.expect(422);
    let mut signed = decided.clone();
    signed["status"]["certificate"] = json!(STANDARD.encode("-----BEGIN CERTIFICATE-----\n"));
    let stored = server.put(&format!("{REQUESTS}/node-1/status"), &signed).await.expect(200);
    assert_eq!(stored["status"]["certificate"], signed["status"]["certificate"]);
    let mut other = stored.clone();
    other["status"]["certificate"] = json!(STANDARD.encode("-----BEGIN CERTIFICATE-----\nother"));
    server.put(&format!("{REQUESTS}/node-1/status"), &other).await.expect(422);

    let table = "application/json;as=Table;v=v1;g=meta.k8s.io";
    let table = server.get_as(REQUESTS, table).await.expect(200);
    assert_eq!(
        table["rows"][0]["cells"],
        json!([
            "node-1",
            "0s",
            "kubernetes.io/kube-apiserver-client-kubelet",
            "system:bootstrap:abcdef",
            "<none>",
            "Approved,Issued"
        ])
    );

    *server.now.lock() = "2026-01-01T01:00:00Z".parse().unwrap();
    assert_eq!(
        send_with_token(&server, "GET", &format!("{REQUESTS}/node-1"), TOKEN, String::new())
            .await
            .code,
        401,
        "expired"
    );
}

#[tokio::test]
async fn rejects_client_certificate_for_system_masters() {
    let server = server().await;
    let masters = csr("m", "kubernetes.io/kube-apiserver-client", "root", "system:masters");
    let rejected = server.post(REQUESTS, &masters).await;
    assert!(rejected.code == 403 && rejected.text.contains("system:masters"), "{}", rejected.text);
    let other = csr("o", "example.com/own", "root", "system:masters");
    server.post(REQUESTS, &other).await.expect(201);
    let mut broken = csr("b", "example.com/own", "root", "x");
    broken["spec"]["request"] = json!(
        STANDARD
            .encode("-----BEGIN CERTIFICATE REQUEST-----\nAAAA\n-----END CERTIFICATE REQUEST-----")
    );
    server.post(REQUESTS, &broken).await.expect(422);
}

#[tokio::test]
async fn requires_single_common_name_matching_the_node() {
    let server = server().await;
    let node = server.api.in_process_router(Identity::new("system:node:a", &["system:nodes"]));
    for (name, code) in [("a", 201), ("b", 403)] {
        let signing_request = csr(
            name,
            "kubernetes.io/kube-apiserver-client-kubelet",
            &format!("system:node:{name}"),
            "system:nodes",
        );
        assert_eq!(
            call(&node, request("POST", REQUESTS, &[], signing_request.to_string())).await.code,
            code,
            "{name}"
        );
    }
    let mut params = CertificateParams::default();
    // Add a second common name by its OID.
    params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 3]), "another");
    let mut duplicate_name = csr("twice", "example.com/own", "", "");
    duplicate_name["spec"]["request"] =
        json!(STANDARD.encode(
            params.serialize_request(&KeyPair::generate().unwrap()).unwrap().pem().unwrap()
        ));
    let rejected = server.post(REQUESTS, &duplicate_name).await;
    assert!(
        rejected.code == 422 && rejected.text.contains("more than one common name"),
        "{}",
        rejected.text
    );
}

#[tokio::test]
async fn rejects_invalid_bootstrap_tokens() {
    let server = server().await;
    for token in ["abcdef.0123456789abcdee", "zzzzzz.0123456789abcdef"] {
        assert_eq!(
            send_with_token(&server, "GET", REQUESTS, token, String::new()).await.code,
            401,
            "{token}"
        );
    }
    create_token(&server, None).await;
    send_with_token(&server, "GET", REQUESTS, TOKEN, String::new()).await.expect(200);
    assert_eq!(
        send_with_token(&server, "GET", REQUESTS, "abcdef.0123456789abcdee", String::new())
            .await
            .code,
        401
    );
    let path = "/api/v1/namespaces/kube-system/secrets/bootstrap-token-abcdef";
    server
        .merge(path, &json!({"data": {"usage-bootstrap-authentication": STANDARD.encode("false")}}))
        .await
        .expect(200);
    assert_eq!(
        send_with_token(&server, "GET", REQUESTS, TOKEN, String::new()).await.code,
        401,
        "not for authentication"
    );
}

#[tokio::test]
async fn cluster_info_is_public() {
    let server = server().await;
    server.api.publish_root_ca(&server.pki.ca_pem).await.unwrap();
    let path = "/api/v1/namespaces/kube-public/configmaps/cluster-info";
    let info = call(&server.api.anonymous_router(), request("GET", path, &[], Body::empty()))
        .await
        .expect(200);
    let kubeconfig = info["data"]["kubeconfig"].as_str().unwrap();
    assert!(
        kubeconfig.contains(&STANDARD.encode(&server.pki.ca_pem))
            && kubeconfig.contains("https://127.0.0.1:6443"),
        "{kubeconfig}"
    );
    let others = "/api/v1/namespaces/kube-public/configmaps";
    assert_eq!(
        call(&server.api.anonymous_router(), request("GET", others, &[], Body::empty())).await.code,
        403
    );
}

#[tokio::test]
async fn only_one_concurrent_claim_of_a_pod_cidr_succeeds() {
    let server = &server().await;
    let spec = &json!({"podCIDR": "10.4.0.0/22", "podCIDRs": ["10.4.0.0/22"]});
    for name in ["b", "d"] {
        server.post("/api/v1/nodes", &json!({"metadata": {"name": name}})).await.expect(201);
    }
    let replies = futures::future::join_all(["a", "b", "c", "d"].map(|name| async move {
        match name {
            "a" | "c" => {
                server
                    .post("/api/v1/nodes", &json!({"metadata": {"name": name}, "spec": spec}))
                    .await
                    .code
            }
            _ => server.merge(&format!("/api/v1/nodes/{name}"), &json!({"spec": spec})).await.code,
        }
    }));
    let codes = replies.await;
    assert_eq!(codes.iter().filter(|code| **code == 422).count(), 3, "{codes:?}");
}

#[tokio::test]
async fn rejects_overlapping_pod_cidrs() {
    let server = server().await;
    let node =
        |name: &str, range: &str| json!({"metadata": {"name": name}, "spec": {"podCIDR": range}});
    let created = server.post("/api/v1/nodes", &node("a", "10.4.0.0/22")).await.expect(201);
    assert_eq!(created["spec"]["podCIDRs"], json!(["10.4.0.0/22"]));
    let rejected = server.post("/api/v1/nodes", &node("b", "10.4.2.0/24")).await;
    assert!(rejected.code == 422 && rejected.text.contains("node \\\"a\\\""), "{}", rejected.text);
    server.post("/api/v1/nodes", &json!({"metadata": {"name": "b"}})).await.expect(201);
    let set = |range: &str| json!({"spec": {"podCIDR": range, "podCIDRs": [range]}});
    server.merge("/api/v1/nodes/b", &set("10.4.0.0/22")).await.expect(422);
    server.merge("/api/v1/nodes/b", &set("10.4.4.0/22")).await.expect(200);
    server.merge("/api/v1/nodes/b", &set("10.4.8.0/22")).await.expect(422);
    server.merge("/api/v1/nodes/b", &set("10.4.8.0/99")).await.expect(422);
    // A Pod CIDR and a node address must not overlap, whichever is set first.
    let with_address = |address: &str| {
        json!({
            "status": {"addresses": [{"type": "InternalIP", "address": address}]},
        })
    };
    server.merge("/api/v1/nodes/a/status", &with_address("10.8.0.7")).await.expect(200);
    server.merge("/api/v1/nodes/a/status", &with_address("10.4.4.7")).await.expect(422);
    server.post("/api/v1/nodes", &node("c", "10.8.0.0/22")).await.expect(422);
    let agent = server.api.in_process_router(Identity::new("system:node:c", &["system:nodes"]));
    for (range, code) in [("192.0.2.10/32", 422), ("10.12.0.0/22", 201)] {
        let headers = [("content-type", "application/json")];
        let reply =
            call(&agent, request("POST", "/api/v1/nodes", &headers, node("c", range).to_string()))
                .await;
        assert_eq!(reply.code, code, "{range}: {}", reply.text);
    }
}

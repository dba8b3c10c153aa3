//! Tests of tokens, authorization and audit logging through the router.

use futures::FutureExt;

use super::*;

const TOKENS: &str = "/api/v1/namespaces/default/serviceaccounts/robot/token";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

/// Starts a server with the ServiceAccount `robot` in the namespaces `default` and `other`.
async fn server_with_accounts() -> TestServer {
    let server = server().await;
    server.post("/api/v1/namespaces", &json!({"metadata": {"name": "other"}})).await.expect(201);
    for namespace in ["default", "other"] {
        server
            .post(
                &format!("/api/v1/namespaces/{namespace}/serviceaccounts"),
                &json!({"metadata": {"name": "robot"}}),
            )
            .await
            .expect(201);
    }
    server
}

async fn issue_token(server: &TestServer, path: &str, spec: Value) -> String {
    let reply = server.post(path, &json!({"spec": spec})).await.expect(201);
    reply["status"]["token"].as_str().unwrap().to_owned()
}

async fn send_with_token(
    server: &TestServer,
    method: &str,
    path: &str,
    token: &str,
    body: &str,
) -> Reply {
    call(
        &server.api.anonymous_router(),
        request(method, path, &[("authorization", &format!("Bearer {token}"))], body.to_owned()),
    )
    .await
}

async fn grant(server: &TestServer, namespace: &str, role: Value, subject: Value) {
    let collection = format!("{RBAC}/namespaces/{namespace}");
    server
        .post(
            &format!("{collection}/roles"),
            &json!({"metadata": {"name": "some"}, "rules": [role]}),
        )
        .await
        .expect(201);
    let binding = json!({
        "metadata": {"name": "some"},
        "roleRef": {"kind": "Role", "name": "some"},
        "subjects": [subject],
    });
    server.post(&format!("{collection}/rolebindings"), &binding).await.expect(201);
}

#[tokio::test]
async fn tokens_identify_their_bearer() {
    let server = server_with_accounts().await;
    let reply = server.post(TOKENS, &json!({"spec": {"expirationSeconds": 600}})).await.expect(201);
    assert_eq!(reply["kind"], "TokenRequest");
    assert_eq!(reply["status"]["expirationTimestamp"], "2026-01-01T00:10:00Z");
    let token = reply["status"]["token"].as_str().unwrap();
    let self_review = send_with_token(
        &server,
        "POST",
        "/apis/authentication.k8s.io/v1/selfsubjectreviews",
        token,
        "{}",
    )
    .await
    .expect(201);
    let user = &self_review["status"]["userInfo"];
    assert_eq!(user["username"], "system:serviceaccount:default:robot");
    assert_eq!(
        user["groups"],
        json!(["system:serviceaccounts", "system:serviceaccounts:default", "system:authenticated"])
    );
    let account = server.get("/api/v1/namespaces/default/serviceaccounts/robot").await.expect(200);
    assert_eq!(user["uid"], account["metadata"]["uid"]);

    // Third parties can verify the token with these documents.
    let keys = send_with_token(&server, "GET", "/openid/v1/jwks", token, "").await.expect(200);
    assert_eq!(
        (keys["keys"][0]["kty"].as_str(), keys["keys"][0]["alg"].as_str()),
        (Some("EC"), Some("ES256"))
    );
    let document = send_with_token(&server, "GET", "/.well-known/openid-configuration", token, "")
        .await
        .expect(200);
    assert_eq!(document["jwks_uri"], "https://127.0.0.1:6443/openid/v1/jwks");

    let review =
        |token: &str, audiences: Value| json!({"spec": {"token": token, "audiences": audiences}});
    let reviews = "/apis/authentication.k8s.io/v1/tokenreviews";
    let good = server.post(reviews, &review(token, Value::Null)).await.expect(201);
    assert_eq!(
        (good["status"]["authenticated"].as_bool(), &good["status"]["user"]["uid"]),
        (Some(true), &account["metadata"]["uid"])
    );
    let other = server.post(reviews, &review(token, json!(["vault"]))).await.expect(201);
    assert_eq!(
        other["status"],
        json!({
            "user": {},
            "error": r#"token audiences ["https://kubernetes.default.svc.cluster.local"] is invalid for the target audiences ["vault"]"#,
        })
    );
    let vault = self::issue_token(&server, TOKENS, json!({"audiences": ["vault"]})).await;
    let matching = server.post(reviews, &review(&vault, json!(["vault", "x"]))).await.expect(201);
    assert_eq!(
        (matching["status"]["authenticated"].as_bool(), &matching["status"]["audiences"]),
        (Some(true), &json!(["vault"]))
    );
    assert_eq!(send_with_token(&server, "GET", JOBS, &vault, "").await.code, 401, "wrong audience");
    server.post(reviews, &review("", Value::Null)).await.expect(400);
}

#[tokio::test]
async fn token_secret_holds_long_lived_token() {
    let server = server_with_accounts().await;
    server.api.publish_root_ca("PEM").await.unwrap();
    let secrets = "/api/v1/namespaces/default/secrets";
    let secret = |account: &str| {
        json!({
            "metadata": {
                "name": "robot-token",
                "annotations": {"kubernetes.io/service-account.name": account},
            },
            "type": "kubernetes.io/service-account-token",
        })
    };
    server.post(secrets, &secret("nobody")).await.expect(403);
    let dry = server.post(&format!("{secrets}?dryRun=All"), &secret("robot")).await.expect(201);
    assert!(dry["data"]["token"].is_null());
    let created = server.post(secrets, &secret("robot")).await.expect(201);
    assert_eq!(
        (&created["data"]["ca.crt"], &created["data"]["namespace"]),
        (&json!("UEVN"), &json!("ZGVmYXVsdA=="))
    );
    let account = server.get("/api/v1/namespaces/default/serviceaccounts/robot").await.expect(200);
    assert_eq!(
        created["metadata"]["annotations"]["kubernetes.io/service-account.uid"],
        account["metadata"]["uid"]
    );
    let token = base64::Engine::decode(
        &base64::engine::general_purpose::STANDARD,
        created["data"]["token"].as_str().unwrap(),
    )
    .unwrap();
    let token = String::from_utf8(token).unwrap();
    *server.now.lock() = "2036-01-01T00:00:00Z".parse().unwrap();
    let whoami = || {
        send_with_token(
            &server,
            "POST",
            "/apis/authentication.k8s.io/v1/selfsubjectreviews",
            &token,
            "{}",
        )
    };
    assert_eq!(
        whoami().await.expect(201)["status"]["userInfo"]["username"],
        "system:serviceaccount:default:robot"
    );
    server.delete(&format!("{secrets}/robot-token"), None).await.expect(200);
    whoami().await.expect(401);

    let create_rule = json!({"verbs": ["create"], "apiGroups": [""], "resources": ["secrets"]});
    grant(&server, "default", create_rule, json!({"kind": "User", "name": "mallory"})).await;
    let mallory = server.api.in_process_router(Identity::new("mallory", &[]));
    let response = call(&mallory, request("POST", secrets, &[], secret("robot").to_string()))
        .await
        .expect(201);
    assert!(
        response["data"]["token"].is_null()
            && server.get(&format!("{secrets}/robot-token")).await.expect(200)["data"]["token"]
                .is_string()
    );
}

#[tokio::test]
async fn validates_token_requests() {
    let server = server_with_accounts().await;
    server.post(PODS, &pod("p")).await.expect(201);
    let bound = |kind: &str, name: &str| {
        json!({
            "boundObjectRef": {"apiVersion": "v1", "kind": kind, "name": name},
        })
    };
    let cases = [
        (json!({}), 201),
        (json!({"expirationSeconds": 599}), 422),
        (json!({"expirationSeconds": 4294967297_i64}), 422),
        (bound("Pod", "none"), 404),
        (bound("Pod", "a/b"), 404),
        (bound("Job", "p"), 400),
        // The Pod runs as another account.
        (bound("Pod", "p"), 400),
    ];
    for (spec, code) in cases {
        assert_eq!(server.post(TOKENS, &json!({"spec": spec})).await.code, code, "{spec}");
    }
    assert_eq!(
        server.post("/api/v1/namespaces/default/serviceaccounts/none/token", &json!({})).await.code,
        404
    );
    let short = server.post(TOKENS, &json!({"spec": {"expirationSeconds": 1}})).await.expect(422);
    assert_eq!(
        short["message"],
        "TokenRequest.authentication.k8s.io \"\" is invalid: spec.expirationSeconds: Invalid \
         value: 1: may not specify a duration less than 10 minutes"
    );
    let uid =
        json!({"boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "other"}});
    let default = "/api/v1/namespaces/default/serviceaccounts/default/token";
    assert_eq!(server.post(default, &json!({"spec": uid})).await.code, 409);
}

#[tokio::test]
async fn automounted_token_is_valid_for_a_year() {
    let server = server_with_accounts().await;
    let mut robot_pod = pod("p");
    robot_pod["spec"]["serviceAccountName"] = json!("robot");
    server.post(PODS, &robot_pod).await.expect(201);
    let token_request = |seconds: i64| {
        json!({
            "spec": {
                "expirationSeconds": seconds,
                "boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": "p"},
            },
        })
    };
    let automounted = server.post(TOKENS, &token_request(3607)).await.expect(201);
    assert_eq!(
        automounted["status"]["expirationTimestamp"], "2026-01-01T01:00:07Z",
        "reports the requested expiry"
    );
    let exact = server.post(TOKENS, &token_request(3608)).await.expect(201);
    *server.now.lock() = "2026-12-31T00:00:00Z".parse().unwrap();
    for (reply, code) in [(&automounted, 201), (&exact, 401)] {
        let token = reply["status"]["token"].as_str().unwrap();
        send_with_token(
            &server,
            "POST",
            "/apis/authentication.k8s.io/v1/selfsubjectreviews",
            token,
            "{}",
        )
        .await
        .expect(code);
    }
    *server.now.lock() = "2027-01-02T00:00:00Z".parse().unwrap();
    let token = automounted["status"]["token"].as_str().unwrap();
    send_with_token(
        &server,
        "POST",
        "/apis/authentication.k8s.io/v1/selfsubjectreviews",
        token,
        "{}",
    )
    .await
    .expect(401);
}

#[tokio::test]
async fn deleting_bound_object_invalidates_token() {
    let server = server_with_accounts().await;
    let mut robot_pod = pod("p");
    robot_pod["spec"]["serviceAccountName"] = json!("robot");
    server.post(PODS, &robot_pod).await.expect(201);
    server.post(SECRETS, &json!({"metadata": {"name": "s"}})).await.expect(201);
    let bound = |kind: &str, name: &str| {
        json!({
            "expirationSeconds": 86400,
            "boundObjectRef": {"apiVersion": "v1", "kind": kind, "name": name},
        })
    };
    let pod_token = issue_token(&server, TOKENS, bound("Pod", "p")).await;
    let secret_token = issue_token(&server, TOKENS, bound("Secret", "s")).await;
    let short = issue_token(&server, TOKENS, json!({"expirationSeconds": 600})).await;
    let long = issue_token(&server, TOKENS, json!({"expirationSeconds": 86400})).await;
    let other_namespace_token = issue_token(
        &server,
        &TOKENS.replace("default", "other"),
        json!({"expirationSeconds": 86400}),
    )
    .await;
    let fetch_code = |token: String| {
        let server = &server;
        async move { send_with_token(server, "GET", "/apis", &token, "").await.code }
    };
    for token in [&pod_token, &secret_token, &short, &long, &other_namespace_token] {
        assert_eq!(fetch_code(token.clone()).await, 200);
    }
    let self_review = send_with_token(
        &server,
        "POST",
        "/apis/authentication.k8s.io/v1/selfsubjectreviews",
        &pod_token,
        "{}",
    )
    .await
    .expect(201);
    assert_eq!(
        self_review["status"]["userInfo"]["extra"]["authentication.kubernetes.io/pod-name"],
        json!(["p"])
    );

    // Go past the one minute of tolerated clock skew.
    *server.now.lock() = "2026-01-01T00:11:01Z".parse().unwrap();
    assert_eq!((fetch_code(short).await, fetch_code(long.clone()).await), (401, 200), "expired");
    server.delete(&format!("{PODS}/p"), Some(json!({"gracePeriodSeconds": 0}))).await.expect(200);
    server.delete(&format!("{SECRETS}/s"), None).await.expect(200);
    assert_eq!(
        (fetch_code(pod_token.clone()).await, fetch_code(secret_token).await),
        (401, 401),
        "the Pod and the Secret are gone"
    );
    server.post(PODS, &robot_pod).await.expect(201);
    assert_eq!(fetch_code(pod_token).await, 401, "recreated Pod");
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    server.delete(&format!("{accounts}/robot"), None).await.expect(200);
    assert_eq!(fetch_code(long.clone()).await, 401, "the account is gone");
    server.post(accounts, &json!({"metadata": {"name": "robot"}})).await.expect(201);
    assert_eq!(
        (fetch_code(long).await, fetch_code(other_namespace_token).await),
        (401, 200),
        "recreated account"
    );
}

#[tokio::test]
async fn rules_apply_immediately_and_only_in_their_namespace() {
    let server = server_with_accounts().await;
    let robot = issue_token(&server, TOKENS, json!({})).await;
    let other_robot = issue_token(&server, &TOKENS.replace("default", "other"), json!({})).await;
    let fetch_code = |method: &'static str, path: &'static str, token: &str| {
        let server = &server;
        let token = token.to_owned();
        async move { send_with_token(server, method, path, &token, "{}").await.code }
    };
    assert_eq!(fetch_code("GET", JOBS, &robot).await, 403);
    let read = json!({"verbs": ["get", "list"], "apiGroups": ["batch"], "resources": ["jobs"]});
    grant(
        &server,
        "default",
        read,
        json!({"kind": "ServiceAccount", "name": "robot", "namespace": "default"}),
    )
    .await;
    let cases = [
        ("GET", JOBS, 200),
        ("GET", "/apis/batch/v1/namespaces/default/jobs/none", 404),
        ("GET", "/apis/batch/v1/namespaces/default/jobs/none/status", 403),
        ("GET", "/apis/batch/v1/namespaces/default/jobs?watch=1", 403),
        ("DELETE", JOBS, 403),
        ("GET", "/apis/batch/v1/namespaces/other/jobs", 403),
        ("GET", "/apis/batch/v1/jobs", 403),
        ("GET", "/apis/batch/v1/namespaces/default/cronjobs", 403),
        ("GET", SECRETS, 403),
        ("GET", "/api/v1", 200),
        ("GET", "/metrics", 403),
    ];
    for (method, path, expected) in cases {
        assert_eq!(fetch_code(method, path, &robot).await, expected, "{method} {path}");
    }
    assert_eq!(
        fetch_code("GET", JOBS, &other_robot).await,
        403,
        "same account name in another namespace"
    );
    server.delete(&format!("{RBAC}/namespaces/default/rolebindings/some"), None).await.expect(200);
    assert_eq!(fetch_code("GET", JOBS, &robot).await, 403, "access is revoked");
}

#[tokio::test]
async fn default_roles_grant_expected_permissions() {
    let server = server().await;
    let bind = |role: &'static str| {
        let server = &server;
        async move {
            let binding = json!({
                "metadata": {"name": role},
                "roleRef": {"kind": "ClusterRole", "name": role},
                "subjects": [{"kind": "User", "name": role}],
            });
            server
                .post(&format!("{RBAC}/namespaces/default/rolebindings"), &binding)
                .await
                .expect(201);
        }
    };
    for role in ["view", "edit", "admin"] {
        bind(role).await;
    }
    // verb, group, resource, view, edit, admin
    let cases = [
        ("list", "batch", "jobs", true, true, true),
        ("create", "batch", "jobs", false, true, true),
        ("get", "", "pods/log", true, true, true),
        ("create", "", "pods/exec", false, true, true),
        ("get", "", "secrets", false, true, true),
        ("get", "piecework.dev", "blobs", false, true, true),
        ("get", "piecework.dev", "jobrecords/log", true, true, true),
        ("create", "", "serviceaccounts/token", false, true, true),
        ("create", "rbac.authorization.k8s.io", "roles", false, false, true),
        ("create", "rbac.authorization.k8s.io", "clusterroles", false, false, false),
        ("get", "", "nodes", false, false, false),
    ];
    for (verb, group, resource, view, edit, admin) in cases {
        let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
        for (user, expected) in [("view", view), ("edit", edit), ("admin", admin)] {
            let mut access_review = json!({
                "spec": {
                    "user": user,
                    "resourceAttributes": {
                        "verb": verb,
                        "group": group,
                        "resource": resource,
                        "subresource": subresource,
                        "namespace": "default",
                    },
                },
            });
            let review = server
                .post("/apis/authorization.k8s.io/v1/subjectaccessreviews", &access_review)
                .await
                .expect(201);
            assert_eq!(
                review["status"]["allowed"], expected,
                "{user} {verb} {resource}/{subresource}"
            );
            access_review["spec"]["resourceAttributes"]["namespace"] = json!("other");
            let review = server
                .post("/apis/authorization.k8s.io/v1/subjectaccessreviews", &access_review)
                .await
                .expect(201);
            assert_eq!(review["status"]["allowed"], false, "{user} in another namespace");
        }
    }
    let local = "/apis/authorization.k8s.io/v1/namespaces/default/localsubjectaccessreviews";
    let access_review = |namespace: &str| {
        json!({
            "spec": {
                "user": "view",
                "resourceAttributes": {"verb": "get", "resource": "pods", "namespace": namespace},
            },
        })
    };
    let review = server.post(local, &access_review("default")).await.expect(201);
    assert_eq!(
        review["status"]["reason"],
        "RBAC: allowed by RoleBinding \"view/default\" of ClusterRole \"view\" to User \"view\""
    );
    server.post(local, &access_review("other")).await.expect(422);
    server
        .post(
            "/apis/authorization.k8s.io/v1/subjectaccessreviews",
            &json!({"spec": {"resourceAttributes": {"verb": "get"}}}),
        )
        .await
        .expect(422);

    // Removed rules are restored at the next startup, unless the role opts out of auto-update.
    let view = format!("{RBAC}/clusterroles/system:discovery");
    server.merge(&view, &json!({"rules": []})).await.expect(200);
    let basic = format!("{RBAC}/clusterroles/system:basic-user");
    let opt_out = json!({
        "rules": [],
        "metadata": {"annotations": {"rbac.authorization.kubernetes.io/autoupdate": "false"}},
    });
    server.merge(&basic, &opt_out).await.expect(200);
    let options = Options {
        store: server.store.clone(),
        advertise: String::new(),
        kubelet_client: server.pki.build_client_config("x", &[]).unwrap(),
        token_key: server.pki.load_token_key().unwrap(),
    };
    ApiServer::new(options).await.unwrap();
    let count_rules = async |path: &str| {
        server.get(path).await.expect(200)["rules"].as_array().map_or(0, Vec::len)
    };
    assert_eq!((count_rules(&view).await, count_rules(&basic).await), (1, 0));
}

#[tokio::test]
async fn prevents_privilege_escalation() {
    let server = server().await;
    let manage_rbac = json!({
        "verbs": ["create", "get", "patch", "update"],
        "apiGroups": ["rbac.authorization.k8s.io"],
        "resources": ["roles", "rolebindings"],
    });
    let read_pods = json!({"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]});
    let roles = format!("{RBAC}/namespaces/default/roles");
    let bindings = format!("{RBAC}/namespaces/default/rolebindings");
    server
        .post(&roles, &json!({"metadata": {"name": "manager"}, "rules": [manage_rbac, read_pods]}))
        .await
        .expect(201);
    let binding = json!({
        "metadata": {"name": "manager"},
        "roleRef": {"kind": "Role", "name": "manager"},
        "subjects": [{"kind": "User", "name": "mallory"}],
    });
    server.post(&bindings, &binding).await.expect(201);
    let mallory = server.api.in_process_router(Identity::new("mallory", &[]));
    let post =
        |path: &str, object: Value| call(&mallory, request("POST", path, &[], object.to_string()));
    let role = |name: &str, verbs: Value, resource: &str| {
        json!({
            "metadata": {"name": name},
            "rules": [{"verbs": verbs, "apiGroups": [""], "resources": [resource]}],
        })
    };
    post(&roles, role("a", json!(["get"]), "pods")).await.expect(201);
    let denied = post(&roles, role("b", json!(["get", "list"]), "secrets")).await.expect(403);
    assert_eq!(
        denied["message"],
        "roles.rbac.authorization.k8s.io \"b\" is forbidden: user \"mallory\" \
         (groups=[\"system:authenticated\"]) is attempting to grant RBAC permissions not \
         currently held:\n{APIGroups:[\"\"], Resources:[\"secrets\"], Verbs:[\"get\" \"list\"]}"
    );
    let wider = call(
        &mallory,
        request(
            "PATCH",
            &format!("{roles}/a"),
            &[("content-type", "application/merge-patch+json")],
            role("a", json!(["*"]), "pods").to_string(),
        ),
    );
    assert_eq!(wider.await.code, 403, "an update cannot escalate either");
    let bind = |name: &str, kind: &str, role: &str| {
        json!({
            "metadata": {"name": name},
            "roleRef": {"kind": kind, "name": role},
            "subjects": [{"kind": "User", "name": "mallory"}],
        })
    };
    post(&bindings, bind("c", "Role", "a")).await.expect(201);
    post(&bindings, bind("d", "ClusterRole", "cluster-admin")).await.expect(403);
    post(&bindings, bind("e", "Role", "none")).await.expect(404);
    // `bind` on one role is enough for that role.
    let permission = json!({
        "verbs": ["bind"],
        "apiGroups": ["rbac.authorization.k8s.io"],
        "resources": ["clusterroles"],
        "resourceNames": ["view"],
    });
    server
        .merge(&format!("{roles}/manager"), &json!({"rules": [manage_rbac_rule(), permission]}))
        .await
        .expect(200);
    post(&bindings, bind("f", "ClusterRole", "view")).await.expect(201);
    post(&bindings, bind("g", "ClusterRole", "edit")).await.expect(403);
    let changed = json!({
        "roleRef": {"kind": "ClusterRole", "name": "edit", "apiGroup": "rbac.authorization.k8s.io"},
    });
    assert_eq!(
        server.merge(&format!("{bindings}/f"), &changed).await.code,
        422,
        "roleRef is immutable"
    );
}

/// An aggregation label grants a role's rules to every holder of the aggregated role.
#[tokio::test]
async fn aggregation_labels_are_checked_for_escalation() {
    let server = server().await;
    let rule = json!({
        "verbs": ["patch"],
        "apiGroups": ["rbac.authorization.k8s.io"],
        "resources": ["clusterroles"],
    });
    server
        .post(
            &format!("{RBAC}/clusterroles"),
            &json!({"metadata": {"name": "own"}, "rules": [rule]}),
        )
        .await
        .expect(201);
    let binding = json!({
        "metadata": {"name": "own"},
        "roleRef": {"kind": "ClusterRole", "name": "own"},
        "subjects": [{"kind": "User", "name": "mallory"}],
    });
    server.post(&format!("{RBAC}/clusterrolebindings"), &binding).await.expect(201);
    let mallory = server.api.in_process_router(Identity::new("mallory", &[]));
    let label = json!({"labels": {"rbac.authorization.k8s.io/aggregate-to-view": "true"}});
    let cases = [
        ("cluster-admin", label.clone(), 403),
        ("cluster-admin", json!({"annotations": {"a": "b"}}), 200),
        ("own", label.clone(), 200),
    ];
    for (role, metadata, code) in cases {
        let path = format!("{RBAC}/clusterroles/{role}");
        let patch = json!({"metadata": metadata}).to_string();
        let reply = call(
            &mallory,
            request(
                "PATCH",
                &path,
                &[("content-type", "application/merge-patch+json")],
                patch.clone(),
            ),
        )
        .await;
        assert_eq!(reply.code, code, "{role} {patch}: {}", reply.text);
    }
    for role in ["admin", "cluster-admin"] {
        let path = format!("{RBAC}/clusterroles/{role}");
        let emptied = json!({"metadata": label, "rules": []}).to_string();
        let reply = call(
            &mallory,
            request("PATCH", &path, &[("content-type", "application/merge-patch+json")], emptied),
        )
        .await;
        assert_eq!(reply.code, 403, "{role} would get its rules back");
    }
}

fn manage_rbac_rule() -> Value {
    json!({
        "verbs": ["create", "get", "patch", "update"],
        "apiGroups": ["rbac.authorization.k8s.io"],
        "resources": ["roles", "rolebindings"],
    })
}

#[tokio::test]
async fn node_can_access_only_its_own_objects() {
    let server = server().await;
    for name in ["mine", "theirs"] {
        server.post(SECRETS, &json!({"metadata": {"name": name}})).await.expect(201);
        server.post("/api/v1/nodes", &json!({"metadata": {"name": name}})).await.expect(201);
        let mut bound = pod(name);
        bound["spec"]["nodeName"] = json!(name);
        bound["spec"]["volumes"] = json!([{"name": "v", "secret": {"secretName": name}}]);
        server.post(PODS, &bound).await.expect(201);
    }
    let node = server.api.in_process_router(Identity::new("system:node:mine", &["system:nodes"]));
    let uid = server.get(&format!("{PODS}/mine")).await.expect(200)["metadata"]["uid"].clone();
    let other_uid =
        server.get(&format!("{PODS}/theirs")).await.expect(200)["metadata"]["uid"].clone();
    let lease = |name: &str| {
        json!({"metadata": {"name": name}, "spec": {"holderIdentity": name}}).to_string()
    };
    let bound = |name: &str, uid: &Value| {
        json!({
            "spec": {
                "boundObjectRef": {"kind": "Pod", "apiVersion": "v1", "name": name, "uid": uid},
            },
        })
        .to_string()
    };
    let for_vault = json!({
        "spec": {
            "audiences": ["vault"],
            "boundObjectRef": {"kind": "Pod", "apiVersion": "v1", "name": "mine", "uid": uid},
        },
    });
    let status = r#"{"status": {"phase": "Running"}}"#.to_owned();
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    let tokens = "/api/v1/namespaces/default/serviceaccounts/default/token";
    let secret = |name: &str| format!("{SECRETS}/{name}");
    let cases: Vec<(&str, String, String, u16)> = vec![
        ("GET", "/api/v1/pods?fieldSelector=spec.nodeName%3Dmine".into(), String::new(), 200),
        ("GET", "/api/v1/pods?fieldSelector=spec.nodeName%3Dtheirs".into(), String::new(), 403),
        ("GET", "/api/v1/pods".into(), String::new(), 403),
        ("GET", format!("{PODS}/mine"), String::new(), 200),
        ("GET", format!("{PODS}/theirs"), String::new(), 403),
        ("PATCH", format!("{PODS}/mine/status"), status.clone(), 200),
        ("PATCH", format!("{PODS}/theirs/status"), status.clone(), 403),
        // A node may learn that a Pod does not exist.
        ("PATCH", format!("{PODS}/none/status"), status, 404),
        ("DELETE", format!("{PODS}/theirs"), String::new(), 403),
        ("POST", PODS.into(), pod("x").to_string(), 403),
        ("GET", secret("mine"), String::new(), 200),
        ("GET", secret("theirs"), String::new(), 403),
        ("GET", SECRETS.into(), String::new(), 403),
        (
            "PATCH",
            "/api/v1/nodes/mine/status".into(),
            r#"{"status": {"phase": "Running"}}"#.into(),
            200,
        ),
        (
            "PATCH",
            "/api/v1/nodes/theirs/status".into(),
            r#"{"status": {"phase": "Running"}}"#.into(),
            403,
        ),
        (
            "PATCH",
            "/api/v1/nodes/mine".into(),
            r#"{"metadata": {"labels": {"a": "b"}}}"#.into(),
            200,
        ),
        (
            "PATCH",
            "/api/v1/nodes/mine".into(),
            r#"{"metadata": {"labels": {"node-restriction.kubernetes.io/a": "b"}}}"#.into(),
            403,
        ),
        ("POST", "/api/v1/nodes".into(), json!({"metadata": {"name": "third"}}).to_string(), 403),
        ("POST", leases.into(), lease("mine"), 201),
        ("POST", leases.into(), lease("theirs"), 403),
        ("GET", format!("{leases}/mine"), String::new(), 200),
        ("GET", format!("{leases}/theirs"), String::new(), 403),
        ("POST", tokens.into(), bound("mine", &uid), 201),
        ("POST", tokens.into(), bound("theirs", &other_uid), 403),
        ("POST", tokens.into(), for_vault.to_string(), 403),
        ("POST", tokens.into(), "{}".into(), 403),
        ("GET", JOBS.into(), String::new(), 403),
        ("GET", "/api".into(), String::new(), 200),
    ];
    for (method, path, body, code) in cases {
        let headers = [(
            "content-type",
            if method == "PATCH" { "application/merge-patch+json" } else { "application/json" },
        )];
        let reply = call(&node, request(method, &path, &headers, body)).await;
        assert_eq!(reply.code, code, "{method} {path}: {}", reply.text);
    }
    // A terminated Pod no longer grants access to its Secrets.
    server
        .merge(&format!("{PODS}/mine/status"), &json!({"status": {"phase": "Succeeded"}}))
        .await
        .expect(200);
    assert_eq!(call(&node, request("GET", &secret("mine"), &[], "")).await.code, 403);
    assert_eq!(call(&node, request("DELETE", &format!("{PODS}/mine"), &[], "")).await.code, 200);
}

/// Covers the requests of `kubectl wait job/pi` and `kubectl get job pi -w`.
#[tokio::test]
async fn resource_name_rule_allows_watching_that_object() {
    let server = server().await;
    let role = json!({
        "verbs": ["get", "list", "watch", "deletecollection"],
        "apiGroups": ["batch"],
        "resources": ["jobs"],
        "resourceNames": ["pi"],
    });
    grant(&server, "default", role, json!({"kind": "User", "name": "bob"})).await;
    let bob = server.api.in_process_router(Identity::new("bob", &[]));
    for (method, query, code) in [
        ("GET", "?fieldSelector=metadata.name%3Dpi", 200),
        ("GET", "?fieldSelector=metadata.name%3Dpi&watch=1&timeoutSeconds=1", 200),
        ("GET", "?fieldSelector=metadata.name%3De", 403),
        ("GET", "?fieldSelector=metadata.name!%3Dpi", 403),
        ("GET", "", 403),
        ("DELETE", "?fieldSelector=metadata.name%3Dpi", 403),
    ] {
        let reply = call(&bob, request(method, &format!("{JOBS}{query}"), &[], "")).await;
        assert_eq!(reply.code, code, "{method} {query}: {}", reply.text);
    }
}

#[tokio::test]
async fn impersonation_requires_permission_for_every_attribute() {
    let server = server_with_accounts().await;
    let rules = json!([
        {
            "verbs": ["impersonate"],
            "apiGroups": [""],
            "resources": ["users"],
            "resourceNames": ["bob"],
        },
        {
            "verbs": ["impersonate"],
            "apiGroups": [""],
            "resources": ["groups"],
            "resourceNames": ["dev"],
        },
        {
            "verbs": ["impersonate"],
            "apiGroups": ["authentication.k8s.io"],
            "resources": ["userextras/scope"],
            "resourceNames": ["a"],
        },
    ]);
    server
        .post(
            &format!("{RBAC}/clusterroles"),
            &json!({"metadata": {"name": "actor"}, "rules": rules}),
        )
        .await
        .expect(201);
    let binding = json!({
        "metadata": {"name": "actor"},
        "roleRef": {"kind": "ClusterRole", "name": "actor"},
        "subjects": [{"kind": "User", "name": "ann"}],
    });
    server.post(&format!("{RBAC}/clusterrolebindings"), &binding).await.expect(201);
    let ann = server.api.in_process_router(Identity::new("ann", &[]));
    let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    type Case<'a> = (&'a [(&'a str, &'a str)], u16);
    let cases: &[Case<'_>] = &[
        (&[("impersonate-user", "bob")], 201),
        (&[("impersonate-user", "bob"), ("impersonate-group", "dev")], 201),
        (&[("impersonate-user", "bob"), ("impersonate-extra-scope", "a")], 201),
        (&[("impersonate-user", "admin")], 403),
        (&[("impersonate-user", "bob"), ("impersonate-group", "system:masters")], 403),
        (
            &[
                ("impersonate-user", "bob"),
                ("impersonate-group", "dev"),
                ("impersonate-group", "system:masters"),
            ],
            403,
        ),
        (&[("impersonate-user", "bob"), ("impersonate-extra-scope", "b")], 403),
        (&[("impersonate-user", "bob"), ("impersonate-uid", "u")], 403),
        (&[("impersonate-user", "system:serviceaccount:default:robot")], 403),
        (&[("impersonate-group", "dev")], 400),
    ];
    for (headers, code) in cases {
        let reply = call(&ann, request("POST", path, headers, "{}")).await;
        assert_eq!(reply.code, *code, "{headers:?}: {}", reply.text);
        if *code == 201 {
            assert_eq!(reply.json()["status"]["userInfo"]["username"], "bob");
        }
    }
    let denied =
        call(&ann, request("GET", JOBS, &[("impersonate-user", "admin")], "")).await.expect(403);
    assert_eq!(
        denied["message"],
        "users \"admin\" is forbidden: User \"ann\" cannot impersonate resource \"users\" in API \
         group \"\" at the cluster scope"
    );
}

/// Clients interpret 404 as a missing CustomResourceDefinition and 403 as a missing permission.
#[tokio::test]
async fn unserved_resource_is_not_found_for_authorized_users() {
    let server = server_with_accounts().await;
    let robot = issue_token(&server, TOKENS, json!({})).await;
    let clusters = "/apis/kubernetes.dask.org/v1/namespaces/default/daskclusters";
    let denied = send_with_token(&server, "POST", clusters, &robot, "{}").await.expect(403);
    assert_eq!(denied["details"], json!({"group": "kubernetes.dask.org", "kind": "daskclusters"}));
    let rule = json!({
        "verbs": ["create"],
        "apiGroups": ["kubernetes.dask.org"],
        "resources": ["daskclusters"],
    });
    grant(
        &server,
        "default",
        rule,
        json!({"kind": "ServiceAccount", "name": "robot", "namespace": "default"}),
    )
    .await;
    for (method, path, code) in [
        ("POST", clusters.to_owned(), 404),
        ("DELETE", format!("{clusters}/x"), 403),
        ("GET", clusters.to_owned(), 404),
    ] {
        let reply = send_with_token(&server, method, &path, &robot, "").await;
        assert_eq!(reply.code, code, "{method} {path}: {}", reply.text);
    }
}

#[tokio::test]
async fn path_tricks_do_not_bypass_authorization() {
    let server = server_with_accounts().await;
    let robot = issue_token(&server, TOKENS, json!({})).await;
    let read = json!({"verbs": ["get", "list"], "apiGroups": ["batch"], "resources": ["jobs"]});
    grant(
        &server,
        "default",
        read,
        json!({"kind": "ServiceAccount", "name": "robot", "namespace": "default"}),
    )
    .await;
    let cases = [
        ("/apis/batch/v1/namespaces/default/%6aobs", 200),
        ("/apis/batch/v1/namespaces/default/jobs/", 200),
        ("/apis/batch/v1/namespaces/default/jobs/../../other/jobs", 404),
        ("/apis/batch/v1/namespaces/default/../other/jobs", 404),
        ("/apis/batch/v1/namespaces/%2e%2e/jobs", 404),
        ("/apis/batch/v1/namespaces/default%2fjobs", 404),
        ("/apis/batch/v1//namespaces/other/jobs", 404),
        ("/apis/batch/v1/namespaces/default/jobs%2f..%2fsecrets", 404),
        ("/apis/batch/v1/namespaces/default/jobs/x%00", 404),
        ("/apis/batch/v1/namespaces/default/jobs/%ff", 404),
        ("/apis/batch/v1/namespaces/other/jobs", 403),
        ("/apis/batch/v1/namespaces/%6fther/jobs", 403),
        ("/api/v1/namespaces/default/secrets", 403),
        ("/api/v1/namespaces/default/%73ecrets", 403),
        ("//api/v1/namespaces/default/secrets", 403),
        ("/apis/../api/v1/namespaces/default/secrets", 404),
        ("/%6detrics", 403),
        ("/openapi/../metrics", 404),
        ("/version/../metrics", 403),
    ];
    for (path, code) in cases {
        let reply = send_with_token(&server, "GET", path, &robot, "").await;
        assert_eq!(reply.code, code, "{path}: {}", reply.text);
    }
}

#[tokio::test]
async fn pods_get_the_token_of_their_account() {
    let server = server_with_accounts().await;
    server.api.publish_root_ca("ca").await.unwrap();
    let path = "/var/run/secrets/kubernetes.io/serviceaccount";
    let created = server.post(PODS, &pod("p")).await.expect(201);
    let volume = &created["spec"]["volumes"][0];
    let name = volume["name"].as_str().unwrap();
    assert!(
        name.starts_with("kube-api-access-") && name.len() == "kube-api-access-".len() + 5,
        "{name}"
    );
    assert_eq!(
        created["spec"]["containers"][0]["volumeMounts"],
        json!([{"name": name, "readOnly": true, "mountPath": path}])
    );
    assert_eq!(
        volume["projected"],
        json!({
            "defaultMode": 420,
            "sources": [
                {"serviceAccountToken": {"expirationSeconds": 3607, "path": "token"}},
                {
                    "configMap": {
                        "name": "kube-root-ca.crt",
                        "items": [{"key": "ca.crt", "path": "ca.crt"}],
                    },
                },
                {
                    "downwardAPI": {
                        "items": [{
                            "path": "namespace",
                            "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"},
                        }],
                    },
                }
            ],
        })
    );
    // Creating a Pod restores the CA ConfigMap that it needs.
    let ca = "/api/v1/namespaces/default/configmaps/kube-root-ca.crt";
    server.delete(ca, None).await.expect(200);
    server.post(PODS, &pod("q")).await.expect(201);
    server.get(ca).await.expect(200);

    server
        .merge(
            "/api/v1/namespaces/default/serviceaccounts/robot",
            &json!({"automountServiceAccountToken": false}),
        )
        .await
        .expect(200);
    let pod_with = |name: &str, spec: Value| {
        let mut pod = pod(name);
        for (field, value) in spec.as_object().unwrap() {
            pod["spec"][field] = value.clone();
        }
        pod
    };
    // (Pod spec fields, token is mounted)
    let cases = [
        (json!({"serviceAccountName": "robot"}), false),
        (json!({"serviceAccountName": "robot", "automountServiceAccountToken": true}), true),
        (json!({"automountServiceAccountToken": false}), false),
        (
            json!({
                "volumes": [{"name": "own", "emptyDir": {}}],
                "containers": [{
                    "name": "c",
                    "image": "i",
                    "volumeMounts": [{"name": "own", "mountPath": path}],
                }],
            }),
            false,
        ),
    ];
    for (index, (spec, mounted)) in cases.into_iter().enumerate() {
        let created =
            server.post(PODS, &pod_with(&format!("case-{index}"), spec.clone())).await.expect(201);
        let has_token_volume = created["spec"]["volumes"]
            .as_array()
            .into_iter()
            .flatten()
            .any(|volume| volume["projected"].is_object());
        assert_eq!(has_token_volume, mounted, "{spec}");
    }
}

#[tokio::test]
async fn the_audit_log_has_a_line_per_request() {
    let server = server().await;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit");
    server.get(JOBS).await.expect(200);
    server.api.set_audit_log(crate::AuditLog::open(&path).unwrap());
    server.post(JOBS, &job("pi")).await.expect(201);
    let eve = server.api.in_process_router(Identity::new("eve", &[]));
    call(
        &eve,
        request(
            "GET",
            "/api/v1/namespaces/default/secrets/s?x=y",
            &[("user-agent", "test"), ("audit-id", "id")],
            "",
        ),
    )
    .await
    .expect(403);
    server.send("GET", "/version", &[("impersonate-user", "bob")], "").await.expect(200);
    // Dropping the server flushes the audit log.
    drop((eve, server));
    let text = std::fs::read_to_string(&path).unwrap();
    let events: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(events.len(), 3, "earlier requests are not logged");
    let created = &events[0];
    let denied = &events[1];
    let impersonated = &events[2];
    assert_eq!(
        (created["verb"].as_str(), created["objectRef"]["resource"].as_str()),
        (Some("create"), Some("jobs"))
    );
    assert_eq!(created["responseStatus"]["code"], 201);
    assert_eq!(created["requestReceivedTimestamp"], "2026-01-01T00:00:00.000000Z");
    assert_eq!(denied["auditID"], "id");
    assert_eq!(denied["requestURI"], "/api/v1/namespaces/default/secrets/s?x=y");
    assert_eq!(
        denied["objectRef"],
        json!({"resource": "secrets", "namespace": "default", "name": "s", "apiVersion": "v1"})
    );
    assert_eq!(denied["annotations"]["authorization.k8s.io/decision"], "forbid");
    assert_eq!(denied["user"]["username"], "eve");
    assert_eq!(
        (
            impersonated["user"]["username"].as_str(),
            impersonated["impersonatedUser"]["username"].as_str()
        ),
        (Some("admin"), Some("bob"))
    );
    assert_eq!(impersonated["verb"], "get");
}

/// A request can take effect even if the client disconnects, so it must be logged.
#[tokio::test]
async fn audits_cancelled_requests() {
    let server = server().await;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit");
    server.api.set_audit_log(crate::AuditLog::open(&path).unwrap());
    let endless =
        Body::from_stream(futures::stream::pending::<Result<bytes::Bytes, std::io::Error>>());
    let mut pending = Box::pin(server.send("POST", JOBS, &[], endless));
    assert!(pending.as_mut().now_or_never().is_none());
    drop(pending);
    drop(server);
    let event: Value = serde_json::from_str(&std::fs::read_to_string(&path).unwrap()).unwrap();
    assert_eq!((&event["verb"], &event["user"]["username"]), (&json!("create"), &json!("admin")));
    assert_eq!(event["responseStatus"]["code"], 499);
}

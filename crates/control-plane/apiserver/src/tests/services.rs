//! Tests of cluster IP and node port allocation.

use std::collections::BTreeSet;

use super::*;

const SERVICES: &str = "/api/v1/namespaces/default/services";

fn service(name: &str, spec: Value) -> Value {
    let mut service = json!({
        "metadata": {"name": name},
        "spec": {"selector": {"a": "b"}, "ports": [{"port": 80}]},
    });
    spec.as_object().unwrap().iter().for_each(|(key, value)| service["spec"][key] = value.clone());
    service
}

#[tokio::test]
async fn allocates_unique_cluster_ips() {
    let server = server().await;
    let api_service = server.get(&format!("{SERVICES}/kubernetes")).await.expect(200);
    assert_eq!(
        (&api_service["spec"]["clusterIP"], &api_service["spec"]["ports"][0]["port"]),
        (&json!("10.96.0.1"), &json!(443))
    );
    let names: Vec<String> = (0..20).map(|number| format!("s{number}")).collect();
    let addresses = futures::future::join_all(names.iter().map(|name| async {
        let object = server.post(SERVICES, &service(name, json!({}))).await.expect(201);
        assert_eq!(object["spec"]["clusterIPs"], json!([object["spec"]["clusterIP"]]));
        assert_eq!(
            (&object["spec"]["ports"][0]["targetPort"], &object["spec"]["ipFamilies"]),
            (&json!(80), &json!(["IPv4"]))
        );
        object["spec"]["clusterIP"].as_str().unwrap().to_owned()
    }))
    .await;
    assert_eq!(addresses.iter().collect::<BTreeSet<_>>().len(), 20, "{addresses:?}");
    let conflict = server
        .post(SERVICES, &service("again", json!({"clusterIP": addresses[0]})))
        .await
        .expect(422);
    let expected = format!(
        "Service \"again\" is invalid: spec.clusterIPs: Invalid value: [\"{0}\"]: failed to \
         allocate IP {0}: provided IP is already allocated",
        addresses[0]
    );
    assert_eq!(conflict["message"], expected);
    server.post(SERVICES, &service("s0", json!({"clusterIP": addresses[0]}))).await.expect(409);
    server.delete(&format!("{SERVICES}/s0"), None).await.expect(200);
    server.post(SERVICES, &service("again", json!({"clusterIP": addresses[0]}))).await.expect(201);
    let headless =
        server.post(SERVICES, &service("headless", json!({"clusterIP": "None"}))).await.expect(201);
    assert_eq!(
        (&headless["spec"]["clusterIP"], &headless["spec"]["clusterIPs"]),
        (&json!("None"), &json!(["None"]))
    );
}

#[tokio::test]
async fn keeps_cluster_ip_and_rejects_invalid_specs() {
    let server = server().await;
    let created = server.post(SERVICES, &service("s", json!({}))).await.expect(201);
    // Replacing the Service with a manifest that has no cluster IP keeps it.
    let replaced = server
        .put(&format!("{SERVICES}/s"), &service("s", json!({"ports": [{"port": 81}]})))
        .await
        .expect(200);
    assert_eq!(
        (&replaced["spec"]["clusterIP"], &replaced["spec"]["ports"][0]["port"]),
        (&created["spec"]["clusterIP"], &json!(81))
    );
    server
        .put(&format!("{SERVICES}/s"), &service("s", json!({"clusterIP": "10.96.0.77"})))
        .await
        .expect(422);
    for (spec, field) in [
        (json!({"type": "NodePort", "clusterIP": "None"}), "spec.clusterIPs[0]"),
        (
            json!({"type": "NodePort", "externalTrafficPolicy": "Near"}),
            "spec.externalTrafficPolicy",
        ),
        (
            json!({
                "type": "NodePort",
                "externalTrafficPolicy": "Local",
                "healthCheckNodePort": 30_001,
            }),
            "spec.healthCheckNodePort",
        ),
        (
            json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 80}]}),
            "spec.ports[0].nodePort",
        ),
        (
            json!({"type": "LoadBalancer", "loadBalancerSourceRanges": ["192.0.2.0/33"]}),
            "spec.LoadBalancerSourceRanges[0]",
        ),
        (json!({"internalTrafficPolicy": "Near"}), "spec.internalTrafficPolicy"),
        (json!({"type": "ExternalName"}), "spec.externalName"),
        (
            json!({
                "type": "ExternalName",
                "externalName": "a",
                "ports": [{"port": 80, "nodePort": 22}],
            }),
            "spec.ports[0].nodePort",
        ),
        (
            json!({
                "sessionAffinity": "ClientIP",
                "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 86_401}},
            }),
            "spec.sessionAffinityConfig.clientIP.timeoutSeconds",
        ),
        (json!({"clusterIP": "192.168.0.1"}), "spec.clusterIPs"),
        (json!({"clusterIPs": ["10.96.0.99"]}), "spec.clusterIPs"),
        (json!({"ports": [{"port": 80, "nodePort": 30_080}]}), "spec.ports[0].nodePort"),
        (json!({"externalTrafficPolicy": "Local"}), "spec.externalTrafficPolicy"),
        (json!({"ports": [{"port": 1}, {"port": 2}]}), "spec.ports[0].name"),
        (json!({"ports": []}), "spec.ports"),
        (json!({"ports": [{"port": 70_000}]}), "spec.ports[0].port"),
    ] {
        let status = server.post(SERVICES, &service("wrong", spec.clone())).await.expect(422);
        let fields: Vec<&str> = status["details"]["causes"]
            .as_array()
            .unwrap()
            .iter()
            .filter_map(|cause| cause["field"].as_str())
            .collect();
        assert!(fields.contains(&field), "{spec}: {fields:?}");
    }
    server.post(SERVICES, &service("1st", json!({}))).await.expect(422);
    // The affinity timeout is defaulted, and cleared when affinity is turned off.
    let sticky = server
        .merge(&format!("{SERVICES}/s"), &json!({"spec": {"sessionAffinity": "ClientIP"}}))
        .await
        .expect(200);
    assert_eq!(
        sticky["spec"]["sessionAffinityConfig"],
        json!({"clientIP": {"timeoutSeconds": 10_800}})
    );
    let free = server
        .merge(&format!("{SERVICES}/s"), &json!({"spec": {"sessionAffinity": "None"}}))
        .await
        .expect(200);
    assert_eq!(
        (&free["spec"]["sessionAffinity"], &free["spec"]["sessionAffinityConfig"]),
        (&json!("None"), &Value::Null)
    );
}

#[tokio::test]
async fn allocates_unique_node_ports() {
    let server = &server().await;
    let number = |object: &Value| object["spec"]["ports"][0]["nodePort"].as_i64();
    let names: Vec<String> = (0..20).map(|number| format!("s{number}")).collect();
    // Half of the Services get their port on create, the others on update.
    let ports =
        futures::future::join_all(names.iter().enumerate().map(|(index, name)| async move {
            if index % 2 == 0 {
                return number(
                    &server
                        .post(SERVICES, &service(name, json!({"type": "NodePort"})))
                        .await
                        .expect(201),
                )
                .unwrap();
            }
            server.post(SERVICES, &service(name, json!({}))).await.expect(201);
            number(
                &server
                    .merge(
                        &format!("{SERVICES}/{name}"),
                        &json!({"spec": {"type": "LoadBalancer"}}),
                    )
                    .await
                    .expect(200),
            )
            .unwrap()
        }))
        .await;
    assert!(
        ports.iter().collect::<BTreeSet<_>>().len() == 20
            && ports.iter().all(|port| (30_000..=32_767).contains(port)),
        "{ports:?}"
    );
    let balanced = server.get(&format!("{SERVICES}/s1")).await.expect(200);
    let spec = &balanced["spec"];
    assert_eq!(
        (&spec["allocateLoadBalancerNodePorts"], &spec["externalTrafficPolicy"]),
        (&json!(true), &json!("Cluster"))
    );
    assert_eq!(balanced["status"], json!({"loadBalancer": {}}));

    let with_first_port = |name: &str| {
        service(name, json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": ports[0]}]}))
    };
    let conflict = server.post(SERVICES, &with_first_port("again")).await.expect(422);
    let reason = format!(
        "spec.ports[0].nodePort: Invalid value: {}: provided port is already allocated",
        ports[0]
    );
    assert_eq!(conflict["message"], format!("Service \"again\" is invalid: {reason}"));
    server.put(&format!("{SERVICES}/s2"), &with_first_port("s2")).await.expect(422);
    server.post(SERVICES, &with_first_port("s0")).await.expect(409);
    // Replacing the Service with its original manifest keeps the port. Changing the type releases
    // it.
    let replaced = server
        .put(&format!("{SERVICES}/s0"), &service("s0", json!({"type": "NodePort"})))
        .await
        .expect(200);
    assert_eq!(number(&replaced), Some(ports[0]));
    let internal = server
        .merge(&format!("{SERVICES}/s0"), &json!({"spec": {"type": "ClusterIP"}}))
        .await
        .expect(200);
    assert_eq!(
        (number(&internal), &internal["spec"]["externalTrafficPolicy"]),
        (None, &Value::Null)
    );
    server.post(SERVICES, &with_first_port("again")).await.expect(201);
}

#[tokio::test]
async fn allocates_health_check_node_port() {
    let server = &server().await;
    let web = &format!("{SERVICES}/web");
    let local = |overrides: Value| {
        let mut spec = json!({
            "type": "LoadBalancer",
            "externalTrafficPolicy": "Local",
            "internalTrafficPolicy": "Local",
        });
        spec.as_object_mut().unwrap().extend(overrides.as_object().unwrap().clone());
        spec
    };
    let created = server.post(SERVICES, &service("web", local(json!({})))).await.expect(201);
    let health_port = created["spec"]["healthCheckNodePort"].as_i64().unwrap();
    assert!(
        (30_000..=32_767).contains(&health_port)
            && created["spec"]["ports"][0]["nodePort"] != health_port,
        "{created}"
    );
    assert_eq!(
        (&created["spec"]["externalTrafficPolicy"], &created["spec"]["internalTrafficPolicy"]),
        (&json!("Local"), &json!("Local"))
    );
    // Replacing the Service with its original manifest keeps the port.
    let replaced = server.put(web, &service("web", local(json!({})))).await.expect(200);
    assert_eq!(replaced["spec"]["healthCheckNodePort"], health_port);
    let moved =
        server.merge(web, &json!({"spec": {"healthCheckNodePort": 30_001}})).await.expect(422);
    assert_eq!(
        moved["message"],
        "Service \"web\" is invalid: spec.healthCheckNodePort: Forbidden: field is immutable"
    );

    // The port stays reserved until it is released.
    let port = service(
        "port",
        json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": health_port}]}),
    );
    server.post(SERVICES, &port).await.expect(422);
    let duplicate = server
        .post(SERVICES, &service("same", local(json!({"healthCheckNodePort": health_port}))))
        .await
        .expect(422);
    assert_eq!(duplicate["details"]["causes"][0]["field"], "spec.healthCheckNodePort");
    let all_nodes =
        server.merge(web, &json!({"spec": {"externalTrafficPolicy": "Cluster"}})).await.expect(200);
    assert_eq!(all_nodes["spec"]["healthCheckNodePort"], Value::Null);
    server.post(SERVICES, &port).await.expect(201);
    let explicit = server
        .post(SERVICES, &service("wanted", local(json!({"healthCheckNodePort": 30_002}))))
        .await
        .expect(201);
    assert_eq!(explicit["spec"]["healthCheckNodePort"], 30_002);
}

#[tokio::test]
async fn switches_to_external_name_and_back() {
    let server = server().await;
    let services = "/api/v1/namespaces/default/services";
    server
        .post(services, &json!({"metadata": {"name": "db"}, "spec": {"ports": [{"port": 80}]}}))
        .await
        .expect(201);
    let patch_spec = async |spec: Value| {
        server.merge(&format!("{services}/db"), &json!({"spec": spec})).await.expect(200)["spec"]
            .clone()
    };
    let external =
        patch_spec(json!({"type": "ExternalName", "externalName": "db.example.com."})).await;
    assert!(
        ["clusterIP", "clusterIPs", "ipFamilies", "internalTrafficPolicy"]
            .iter()
            .all(|field| external[*field].is_null()),
        "{external}"
    );
    let restored = patch_spec(json!({"type": "ClusterIP"})).await;
    assert!(
        restored["clusterIP"].as_str().unwrap().starts_with("10.96.")
            && restored["clusterIPs"][0] == restored["clusterIP"],
        "{restored}"
    );
    assert!(restored["externalName"].is_null(), "{restored}");
}

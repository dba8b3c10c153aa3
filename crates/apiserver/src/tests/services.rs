//! Addresses and node ports of Services.

use super::*;
use std::collections::BTreeSet;

const SERVICES: &str = "/api/v1/namespaces/default/services";

fn service(name: &str, spec: Value) -> Value {
    let mut service = json!({"metadata": {"name": name}, "spec": {"selector": {"a": "b"}, "ports": [{"port": 80}]}});
    spec.as_object().unwrap().iter().for_each(|(key, value)| service["spec"][key] = value.clone());
    service
}

#[tokio::test]
async fn every_service_has_an_address_of_its_own() {
    let server = server().await;
    let own = server.get(&format!("{SERVICES}/kubernetes")).await.expect(200);
    assert_eq!((&own["spec"]["clusterIP"], &own["spec"]["ports"][0]["port"]), (&json!("10.96.0.1"), &json!(443)));
    let names: Vec<String> = (0..20).map(|number| format!("s{number}")).collect();
    let made = futures::future::join_all(names.iter().map(|name| async {
        let object = server.post(SERVICES, &service(name, json!({}))).await.expect(201);
        assert_eq!(object["spec"]["clusterIPs"], json!([object["spec"]["clusterIP"]]));
        assert_eq!((&object["spec"]["ports"][0]["targetPort"], &object["spec"]["ipFamilies"]), (&json!(80), &json!(["IPv4"])));
        object["spec"]["clusterIP"].as_str().unwrap().to_owned()
    }))
    .await;
    assert_eq!(made.iter().collect::<BTreeSet<_>>().len(), 20, "{made:?}");
    let taken = server.post(SERVICES, &service("again", json!({"clusterIP": made[0]}))).await.expect(422);
    let expected = format!(
        "Service \"again\" is invalid: spec.clusterIPs: Invalid value: [\"{0}\"]: failed to allocate IP {0}: provided IP is already allocated",
        made[0]
    );
    assert_eq!(taken["message"], expected);
    server.post(SERVICES, &service("s0", json!({"clusterIP": made[0]}))).await.expect(409);
    server.delete(&format!("{SERVICES}/s0"), None).await.expect(200);
    server.post(SERVICES, &service("again", json!({"clusterIP": made[0]}))).await.expect(201);
    let headless = server.post(SERVICES, &service("headless", json!({"clusterIP": "None"}))).await.expect(201);
    assert_eq!((&headless["spec"]["clusterIP"], &headless["spec"]["clusterIPs"]), (&json!("None"), &json!(["None"])));
}

#[tokio::test]
async fn an_address_stays_and_what_is_not_served_is_refused() {
    let server = server().await;
    let made = server.post(SERVICES, &service("s", json!({}))).await.expect(201);
    // The manifest as it was written, applied as a whole.
    let replaced = server.put(&format!("{SERVICES}/s"), &service("s", json!({"ports": [{"port": 81}]}))).await.expect(200);
    assert_eq!((&replaced["spec"]["clusterIP"], &replaced["spec"]["ports"][0]["port"]), (&made["spec"]["clusterIP"], &json!(81)));
    server.put(&format!("{SERVICES}/s"), &service("s", json!({"clusterIP": "10.96.0.77"}))).await.expect(422);
    for (spec, field) in [
        (json!({"type": "NodePort", "clusterIP": "None"}), "spec.clusterIPs[0]"),
        (json!({"type": "NodePort", "externalTrafficPolicy": "Near"}), "spec.externalTrafficPolicy"),
        (json!({"type": "NodePort", "externalTrafficPolicy": "Local", "healthCheckNodePort": 30_001}), "spec.healthCheckNodePort"),
        (json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 80}]}), "spec.ports[0].nodePort"),
        (json!({"type": "LoadBalancer", "loadBalancerSourceRanges": ["192.0.2.0/33"]}), "spec.LoadBalancerSourceRanges[0]"),
        (json!({"internalTrafficPolicy": "Near"}), "spec.internalTrafficPolicy"),
        (json!({"type": "ExternalName"}), "spec.externalName"),
        (json!({"type": "ExternalName", "externalName": "a", "ports": [{"port": 80, "nodePort": 22}]}), "spec.ports[0].nodePort"),
        (
            json!({"sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 86_401}}}),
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
        let fields: Vec<&str> =
            status["details"]["causes"].as_array().unwrap().iter().filter_map(|cause| cause["field"].as_str()).collect();
        assert!(fields.contains(&field), "{spec}: {fields:?}");
    }
    server.post(SERVICES, &service("1st", json!({}))).await.expect(422);
    // What clients see of an affinity that names no time, and of one that is taken back.
    let sticky = server.merge(&format!("{SERVICES}/s"), &json!({"spec": {"sessionAffinity": "ClientIP"}})).await.expect(200);
    assert_eq!(sticky["spec"]["sessionAffinityConfig"], json!({"clientIP": {"timeoutSeconds": 10_800}}));
    let free = server.merge(&format!("{SERVICES}/s"), &json!({"spec": {"sessionAffinity": "None"}})).await.expect(200);
    assert_eq!((&free["spec"]["sessionAffinity"], &free["spec"]["sessionAffinityConfig"]), (&json!("None"), &Value::Null));
}

#[tokio::test]
async fn every_node_port_leads_to_one_service() {
    let server = &server().await;
    let number = |object: &Value| object["spec"]["ports"][0]["nodePort"].as_i64();
    let names: Vec<String> = (0..20).map(|number| format!("s{number}")).collect();
    // Half of them get theirs when they are made, the others when they change.
    let made = futures::future::join_all(names.iter().enumerate().map(|(index, name)| async move {
        if index % 2 == 0 {
            return number(&server.post(SERVICES, &service(name, json!({"type": "NodePort"}))).await.expect(201)).unwrap();
        }
        server.post(SERVICES, &service(name, json!({}))).await.expect(201);
        number(&server.merge(&format!("{SERVICES}/{name}"), &json!({"spec": {"type": "LoadBalancer"}})).await.expect(200)).unwrap()
    }))
    .await;
    assert!(made.iter().collect::<BTreeSet<_>>().len() == 20 && made.iter().all(|port| (30_000..=32_767).contains(port)), "{made:?}");
    let balanced = server.get(&format!("{SERVICES}/s1")).await.expect(200);
    let spec = &balanced["spec"];
    assert_eq!((&spec["allocateLoadBalancerNodePorts"], &spec["externalTrafficPolicy"]), (&json!(true), &json!("Cluster")));
    assert_eq!(balanced["status"], json!({"loadBalancer": {}}));

    let asked = |name: &str| service(name, json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": made[0]}]}));
    let taken = server.post(SERVICES, &asked("again")).await.expect(422);
    let why = format!("spec.ports[0].nodePort: Invalid value: {}: provided port is already allocated", made[0]);
    assert_eq!(taken["message"], format!("Service \"again\" is invalid: {why}"));
    server.put(&format!("{SERVICES}/s2"), &asked("s2")).await.expect(422);
    server.post(SERVICES, &asked("s0")).await.expect(409);
    // The manifest as it was written, applied as a whole; then only its type is changed, which frees the number.
    let replaced = server.put(&format!("{SERVICES}/s0"), &service("s0", json!({"type": "NodePort"}))).await.expect(200);
    assert_eq!(number(&replaced), Some(made[0]));
    let inside = server.merge(&format!("{SERVICES}/s0"), &json!({"spec": {"type": "ClusterIP"}})).await.expect(200);
    assert_eq!((number(&inside), &inside["spec"]["externalTrafficPolicy"]), (None, &Value::Null));
    server.post(SERVICES, &asked("again")).await.expect(201);
}

#[tokio::test]
async fn load_balancers_have_a_port_to_ask_which_nodes_serve() {
    let server = &server().await;
    let web = &format!("{SERVICES}/web");
    let local = |more: Value| {
        let mut spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "internalTrafficPolicy": "Local"});
        spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        spec
    };
    let made = server.post(SERVICES, &service("web", local(json!({})))).await.expect(201);
    let asked = made["spec"]["healthCheckNodePort"].as_i64().unwrap();
    assert!((30_000..=32_767).contains(&asked) && made["spec"]["ports"][0]["nodePort"] != asked, "{made}");
    assert_eq!((&made["spec"]["externalTrafficPolicy"], &made["spec"]["internalTrafficPolicy"]), (&json!("Local"), &json!("Local")));
    // The manifest as it was written, applied as a whole.
    let replaced = server.put(web, &service("web", local(json!({})))).await.expect(200);
    assert_eq!(replaced["spec"]["healthCheckNodePort"], asked);
    let moved = server.merge(web, &json!({"spec": {"healthCheckNodePort": 30_001}})).await.expect(422);
    assert_eq!(moved["message"], "Service \"web\" is invalid: spec.healthCheckNodePort: Forbidden: field is immutable");

    // Nobody else gets the number, until it is free again.
    let port = service("port", json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": asked}]}));
    server.post(SERVICES, &port).await.expect(422);
    let same = server.post(SERVICES, &service("same", local(json!({"healthCheckNodePort": asked})))).await.expect(422);
    assert_eq!(same["details"]["causes"][0]["field"], "spec.healthCheckNodePort");
    let all_nodes = server.merge(web, &json!({"spec": {"externalTrafficPolicy": "Cluster"}})).await.expect(200);
    assert_eq!(all_nodes["spec"]["healthCheckNodePort"], Value::Null);
    server.post(SERVICES, &port).await.expect(201);
    let wanted = server.post(SERVICES, &service("wanted", local(json!({"healthCheckNodePort": 30_002})))).await.expect(201);
    assert_eq!(wanted["spec"]["healthCheckNodePort"], 30_002);
}

#[tokio::test]
async fn a_service_becomes_a_name_and_gets_an_address_again() {
    let (server, services) = (server().await, "/api/v1/namespaces/default/services");
    server.post(services, &json!({"metadata": {"name": "db"}, "spec": {"ports": [{"port": 80}]}})).await.expect(201);
    let change = async |spec: Value| server.merge(&format!("{services}/db"), &json!({"spec": spec})).await.expect(200)["spec"].clone();
    let name = change(json!({"type": "ExternalName", "externalName": "db.example.com."})).await;
    assert!(["clusterIP", "clusterIPs", "ipFamilies", "internalTrafficPolicy"].iter().all(|field| name[*field].is_null()), "{name}");
    let again = change(json!({"type": "ClusterIP"})).await;
    assert!(again["clusterIP"].as_str().unwrap().starts_with("10.96.") && again["clusterIPs"][0] == again["clusterIP"], "{again}");
    assert!(again["externalName"].is_null(), "{again}");
}

//! Tests for Endpoints and EndpointSlice reconciliation.
#![allow(clippy::unwrap_used)]

use serde_json::{Value, json};

use super::*;

fn service(spec: Value) -> Service {
    piecework_codec::from_value(json!({
        "metadata": {"name": "web", "namespace": "n", "uid": "S", "labels": {"a": "b"}},
        "spec": spec,
    }))
    .unwrap()
}

fn http(extra: Value) -> Service {
    let mut spec = json!({
        "clusterIP": "10.96.3.4",
        "selector": {"app": "web"},
        "ports": [{"port": 80, "targetPort": "http", "protocol": "TCP"}],
    });
    extra.as_object().unwrap().iter().for_each(|(key, value)| spec[key] = value.clone());
    service(spec)
}

fn pod(name: &str, ip: &str, ready: bool, port: i32, changes: Value) -> Arc<Pod> {
    let mut pod = json!({
        "metadata": {"name": name, "namespace": "n", "uid": format!("U{name}")},
        "spec": {
            "nodeName": "node",
            "containers": [{"name": "c", "ports": [{"name": "http", "containerPort": port}]}],
        },
        "status": {
            "phase": "Running",
            "podIP": ip,
            "conditions": [{"type": "Ready", "status": if ready { "True" } else { "False" }}],
        },
    });
    for (pointer, value) in changes.as_object().unwrap() {
        let (parent, field) = pointer.rsplit_once('/').unwrap();
        pod.pointer_mut(parent).unwrap()[field] = value.clone();
    }
    Arc::new(piecework_codec::from_value(pod).unwrap())
}

/// Formats each endpoint as `IP:port` plus flags for ready (R), serving (S) and terminating (T).
fn summarize(slices: &[EndpointSlice]) -> Vec<String> {
    let flag =
        |value: Option<bool>, text: &'static str| if value == Some(true) { text } else { "" };
    let mut summaries: Vec<String> = slices
        .iter()
        .flat_map(|slice| {
            let port = slice.ports.iter().flatten().next().and_then(|port| port.port).unwrap_or(0);
            slice.endpoints.iter().flatten().map(move |endpoint| {
                let conditions = endpoint.conditions.clone().unwrap();
                let flags = [
                    flag(conditions.ready, "R"),
                    flag(conditions.serving, "S"),
                    flag(conditions.terminating, "T"),
                ]
                .concat();
                format!("{}:{port} {flags}", endpoint.addresses[0])
            })
        })
        .collect();
    summaries.sort();
    summaries
}

#[test]
fn pods_with_usable_ips_become_endpoints() {
    let pods = [
        pod("a", "10.0.0.1", true, 8080, json!({})),
        pod("b", "10.0.0.2", false, 8080, json!({})),
        pod("c", "10.0.0.3", true, 9090, json!({})),
        pod(
            "going",
            "10.0.0.4",
            true,
            8080,
            json!({"/metadata/deletionTimestamp": "2026-01-01T00:00:00Z"}),
        ),
        pod("ended", "10.0.0.5", false, 8080, json!({"/status/phase": "Succeeded"})),
        pod("new", "", false, 8080, json!({})),
        pod("on-host", "127.0.0.1", true, 8080, json!({})),
        pod("six", "fd00::1", true, 8080, json!({})),
    ];
    let plan = reconcile(&http(json!({})), &pods, &[], None);
    assert_eq!(
        summarize(&plan.create),
        ["10.0.0.1:8080 RS", "10.0.0.2:8080 ", "10.0.0.3:9090 RS", "10.0.0.4:8080 ST"]
    );
    assert_eq!(plan.create.len(), 2, "expected one slice per port number");
    let endpoints = plan.endpoints.unwrap();
    let subsets = endpoints.subsets.unwrap();
    let ips = |addresses: &Option<Vec<EndpointAddress>>| {
        addresses.iter().flatten().map(|address| address.ip.clone()).collect::<Vec<_>>()
    };
    assert_eq!(
        (ips(&subsets[0].addresses), ips(&subsets[0].not_ready_addresses)),
        (vec!["10.0.0.1".into()], vec!["10.0.0.2".into()])
    );
    assert_eq!(ips(&subsets[1].addresses), ["10.0.0.3"]);
    assert_eq!(endpoints.metadata.labels.unwrap()[ENDPOINTS_MANAGED_BY], ENDPOINTS_MANAGER);

    let published = reconcile(&http(json!({"publishNotReadyAddresses": true})), &pods, &[], None);
    assert_eq!(
        summarize(&published.create),
        ["10.0.0.1:8080 RS", "10.0.0.2:8080 R", "10.0.0.3:9090 RS", "10.0.0.4:8080 RST"]
    );
}

#[test]
fn writes_only_outdated_objects() {
    let service = http(json!({}));
    let pods = [pod("a", "10.0.0.1", true, 8080, json!({}))];
    let first = reconcile(&service, &pods, &[], None);
    let slices: Vec<Arc<EndpointSlice>> = first.create.iter().cloned().map(Arc::new).collect();
    let endpoints = first.endpoints.unwrap();
    assert_eq!(reconcile(&service, &pods, &slices, Some(&endpoints)), Plan::default());

    let more = [pods[0].clone(), pod("b", "10.0.0.2", true, 8080, json!({}))];
    let second = reconcile(&service, &more, &slices, Some(&endpoints));
    assert_eq!((second.create.len(), second.delete.len()), (0, 0));
    assert_eq!(summarize(&second.replace), ["10.0.0.1:8080 RS", "10.0.0.2:8080 RS"]);

    let none = reconcile(&service, &[], &slices, Some(&endpoints));
    assert_eq!(
        (none.create.len(), none.delete.len()),
        (1, 1),
        "the placeholder slice has no ports, so its name differs"
    );
    assert_eq!(none.endpoints.unwrap().subsets, None);

    let mut foreign = (*slices[0]).clone();
    foreign.metadata.labels = None;
    foreign.metadata.name = Some("mine".into());
    let with_foreign = [slices[0].clone(), Arc::new(foreign)];
    assert_eq!(reconcile(&service, &pods, &with_foreign, Some(&endpoints)), Plan::default());
}

#[test]
fn many_endpoints_are_spread_over_slices() {
    let pods: Vec<Arc<Pod>> = (0..1050)
        .map(|number| {
            pod(
                &format!("p{number:04}"),
                &format!("10.0.{}.{}", number / 250, number % 250 + 1),
                true,
                80,
                json!({}),
            )
        })
        .collect();
    let plan = reconcile(&http(json!({})), &pods, &[], None);
    assert_eq!(plan.create.len(), 11);
    let mut names: Vec<_> = plan.create.iter().map(|slice| slice.metadata.name.clone()).collect();
    names.dedup();
    assert_eq!(names.len(), 11);
    assert_eq!(summarize(&plan.create).len(), 1050);
    let endpoints = plan.endpoints.unwrap();
    assert_eq!(
        endpoints.subsets.unwrap()[0].addresses.as_ref().unwrap().len(),
        MAX_ENDPOINTS_ADDRESSES
    );
    assert_eq!(endpoints.metadata.annotations.unwrap()[OVER_CAPACITY], "truncated");

    // Endpoints keep their slice, so adding or removing one Pod takes one write.
    let mut existing: Vec<Arc<EndpointSlice>> = plan.create.into_iter().map(Arc::new).collect();
    let new_pod = [pod("a", "10.1.0.1", true, 80, json!({}))];
    for (pods, written, deleted) in [
        (pods[1..].to_vec(), 1, 0),
        ([&pods[1..], &new_pod].concat(), 1, 0),
        (pods[1040..].to_vec(), 1, 10),
    ] {
        let plan = reconcile(&http(json!({})), &pods, &existing, None);
        assert_eq!(
            (plan.create.len(), plan.replace.len(), plan.delete.len()),
            (0, written, deleted)
        );
        let is_untouched = |name: &Option<String>| {
            plan.replace[0].metadata.name != *name && !plan.delete.contains(name.as_ref().unwrap())
        };
        existing.retain(|slice| is_untouched(&slice.metadata.name));
        existing.push(Arc::new(plan.replace[0].clone()));
        let second_plan = reconcile(&http(json!({})), &pods, &existing, None);
        assert!(
            second_plan.create.is_empty()
                && second_plan.replace.is_empty()
                && second_plan.delete.is_empty()
        );
    }
}

/// The Pods of an Indexed Job use these hostnames to reach each other.
#[test]
fn headless_service_publishes_hostnames() {
    let service = service(json!({"clusterIP": "None", "selector": {"job-name": "j"}}));
    let named = json!({"/spec/hostname": "j-0", "/spec/subdomain": "web"});
    let other = json!({"/spec/hostname": "j-1", "/spec/subdomain": "other"});
    let pods = [pod("a", "10.0.0.1", true, 80, named), pod("b", "10.0.0.2", true, 80, other)];
    let plan = reconcile(&service, &pods, &[], None);
    let hostnames: Vec<_> = plan.create[0]
        .endpoints
        .iter()
        .flatten()
        .map(|endpoint| endpoint.hostname.clone())
        .collect();
    assert_eq!(hostnames, [Some("j-0".to_owned()), None]);
    assert!(plan.create[0].metadata.labels.as_ref().unwrap().contains_key(HEADLESS));
    let subset = &plan.endpoints.unwrap().subsets.unwrap()[0];
    assert_eq!((subset.addresses.as_ref().unwrap().len(), subset.ports.is_none()), (2, true));
}

#[test]
fn mirrors_user_managed_endpoints() {
    let database = service(json!({"clusterIP": "10.96.3.4", "ports": [{"port": 80}]}));
    let endpoints_with_labels = |labels: Value| -> Endpoints {
        let subset = json!({
            "addresses": [{"ip": "192.0.2.1"}, {"ip": "fd00::1"}],
            "notReadyAddresses": [{"ip": "192.0.2.2"}],
            "ports": [{"port": 5432}],
        });
        piecework_codec::from_value(
            json!({"metadata": {"name": "web", "labels": labels}, "subsets": [subset]}),
        )
        .unwrap()
    };
    let plan = mirror(&database, &[], Some(&endpoints_with_labels(json!({}))));
    assert_eq!(summarize(&plan.create), ["192.0.2.1:5432 R", "192.0.2.2:5432 "]);
    let existing: Vec<_> = plan.create.into_iter().map(Arc::new).collect();
    assert_eq!(
        mirror(&database, &existing, Some(&endpoints_with_labels(json!({})))),
        Plan::default()
    );
    for endpoints in [None, Some(&endpoints_with_labels(json!({mirror::SKIP_MIRROR: "true"})))] {
        assert_eq!(mirror(&database, &existing, endpoints).delete.len(), 1);
    }
    assert_eq!(
        reconcile(&http(json!({})), &[], &existing, None).delete.len(),
        1,
        "adding a selector must delete mirrored slices"
    );
}

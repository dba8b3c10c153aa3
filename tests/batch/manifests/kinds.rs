//! Tests the kinds that accompany workloads in charts, with kubectl and without containers.

use piecework_fixture::{Kubectl, Server, job, newest_kubectl, text};
use piecework_harness::host_test;
use serde_json::{Value, json};

fn with_server(flag: &str, check: impl FnOnce(&Kubectl)) {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start_in(&directory.path().join("data"), &[flag]);
    check(&Kubectl::new(&newest_kubectl(), &server, "default"));
}

/// Builds an object named `sample` from its YAML fields.
fn build_manifest(api_version: &str, kind: &str, fields: &str) -> String {
    format!("apiVersion: {api_version}\nkind: {kind}\nmetadata: {{name: sample}}\n{fields}\n")
}

#[track_caller]
fn assert_rejected(k: &Kubectl, manifest: &str, expected: &[&str]) {
    for mode in ["--server-side=false", "--server-side=true"] {
        let output = k.run_with_stdin(&["apply", mode, "-f", "-"], manifest);
        let report = text(&output);
        assert!(!output.status.success() && !report.contains("CRDs"), "{report}");
        for part in expected {
            assert!(report.contains(part), "{part}: {report}");
        }
    }
}

#[host_test(Program("kubectl"))]
fn out_of_scope_kinds_are_rejected_with_the_reason() {
    let admission = "admissionregistration.k8s.io/v1";
    let scope = "out of scope for piecework";
    with_server("--no-agent", |k| {
        for (api_version, kind, reason) in [
            ("apps/v1", "DaemonSet", scope),
            (admission, "ValidatingAdmissionPolicy", scope),
            ("resource.k8s.io/v1", "ResourceClaimTemplate", "does not allocate devices by claims"),
        ] {
            assert_rejected(k, &build_manifest(api_version, kind, ""), &[reason]);
        }
    });
}

#[host_test(Program("kubectl"))]
fn autoscaler_versions_share_objects_without_losing_fields() {
    // kubectl ignores the version after a short name.
    let v1 = "horizontalpodautoscalers.v1.autoscaling/sample";
    let v2 = "horizontalpodautoscalers.v2.autoscaling/sample";
    with_server("--no-agent", |k| {
        let spec = "spec: {scaleTargetRef: {kind: Deployment, name: web}, maxReplicas: 3, \
                    targetCPUUtilizationPercentage: 50}";
        k.apply(&build_manifest("autoscaling/v1", "HorizontalPodAutoscaler", spec));
        let target = "{.items[0].spec.metrics[0].resource.target.averageUtilization}";
        assert_eq!(k.jsonpath(&["hpa"], target), "50");
        k.ok(&["label", v2, "a=b"]);
        k.ok(&["label", v1, "c=d"]);

        k.ok(&["create", "quota", "q", "--hard=count/horizontalpodautoscalers.autoscaling=5"]);
        k.wait("jsonpath={.status.used.*}=1", "quota/q");

        k.ok(&["patch", v2, "-p", r#"{"spec":{"behavior":{"scaleUp":{"selectPolicy":"Min"}}}}"#]);
        assert_eq!(k.jsonpath(&[v1], "{.spec.targetCPUUtilizationPercentage}"), "50");
        assert!(k.fails(&["label", v1, "e=f"]).contains("use autoscaling/v2"));
        k.ok(&["delete", v1, "--cascade=foreground", "--timeout=100s"]);
    });
}

#[host_test(Root)]
fn network_policies_are_defaulted_and_validated() {
    with_server("--no-controllers", |k| {
        let build = |spec| build_manifest("networking.k8s.io/v1", "NetworkPolicy", spec);
        let invalid = "spec: {ingress: [{ports: [{port: http, endPort: 90}], from: [{}, \
                       {ipBlock: {cidr: 10.0.0.0/8, except: [11.0.0.0/16]}}]}], policyTypes: [In]}";
        let fields = ["ports[0].endPort", "from[0]", "from[1].ipBlock.except[0]", "policyTypes[0]"];
        assert_rejected(k, &build(invalid), &fields);

        // Empty rules and selectors match everything, so they must be kept.
        k.apply(&build("spec: {egress: [{}, {to: [{podSelector: {}}], ports: [{port: 53}]}]}"));
        let spec: Value = serde_json::from_str(&k.jsonpath(&["netpol/sample"], "{.spec}")).unwrap();
        let rule = json!({"to": [{"podSelector": {}}], "ports": [{"port": 53, "protocol": "TCP"}]});
        let types = ["Ingress", "Egress"];
        assert_eq!(spec, json!({"podSelector": {}, "egress": [{}, rule], "policyTypes": types}));
    });
}

#[host_test(Program("kubectl"))]
fn pods_wait_for_their_runtime_class_and_are_charged_its_overhead() {
    with_server("--no-agent", |k| {
        k.ok(&["create", "quota", "q", "--hard=requests.cpu=2"]);
        let fields = "        resources: {requests: {cpu: 100m}}\n      runtimeClassName: sample\n";
        k.apply(&(job("work", "", "Never", "true") + fields));
        let is_rejection = |line: &str| line.contains("RuntimeClass \"sample\" not found");
        assert!(k.watch_until(&["events"], "{.message}", is_rejection).is_some());

        let fields = "handler: runc\noverhead: {podFixed: {cpu: 250m}}";
        k.apply(&build_manifest("node.k8s.io/v1", "RuntimeClass", fields));
        k.wait("jsonpath={.status.used.*}=350m", "quota/q");
    });
}

#[host_test(Root)]
fn claims_of_an_aliased_class_bind_and_grow() {
    with_server("--storage-class-alias=gp2,standard=local", |k| {
        k.wait("jsonpath={.provisioner}=piecework.dev/host-directory", "storageclass/standard");
        let build_claim = |size: &str| {
            let spec = json!({
                "storageClassName": "gp2",
                "accessModes": ["ReadWriteOnce"],
                "resources": {"requests": {"storage": size}},
            });
            build_manifest("v1", "PersistentVolumeClaim", &format!("spec: {spec}"))
        };
        k.apply(&build_claim("1Gi"));
        // Scheduling binds the claim, so the Pod needs no image.
        let spec = "spec: {containers: [{name: main, image: absent, imagePullPolicy: Never}], \
                    volumes: [{name: data, persistentVolumeClaim: {claimName: sample}}]}";
        k.apply(&build_manifest("v1", "Pod", spec));
        k.wait("jsonpath={.status.capacity.storage}=1Gi", "pvc/sample");

        k.apply(&build_claim("2Gi"));
        k.wait("jsonpath={.status.capacity.storage}=2Gi", "pvc/sample");
        assert_eq!(k.jsonpath(&["pv"], "{.items[*].spec.capacity.storage}"), "2Gi");

        k.ok(&["patch", "storageclass/gp2", "-p", r#"{"allowVolumeExpansion":false}"#]);
        let output = k.run_with_stdin(&["apply", "-f", "-"], &build_claim("3Gi"));
        assert!(text(&output).contains("must support resize"), "{}", text(&output));
    });
}

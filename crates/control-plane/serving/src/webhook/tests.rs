//! Tests of matching and responses.

use base64::{Engine, engine::general_purpose::STANDARD};
use piecework_api::{defaults, kinds};
use piecework_json::{Value, json};

use super::*;

fn build_configuration(fields: Value) -> Value {
    let mut webhook = json!({
        "name": "a.example.com",
        "clientConfig": {"service": {"namespace": "n", "name": "s", "path": "/a/"}},
        "sideEffects": "None",
        "admissionReviewVersions": ["v2", "v1"],
    });
    webhook.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    let mut configuration = json!({"webhooks": [webhook]});
    let kind = kinds::by_kind("admissionregistration.k8s.io/v1", "MutatingWebhookConfiguration");
    defaults::apply(kind.unwrap(), &mut configuration);
    configuration
}

fn build_webhook(fields: Value) -> Webhook {
    Webhook::parse_all(&build_configuration(fields), Phase::Mutating).remove(0)
}

fn build_rules(version: &str, resources: &[&str]) -> Value {
    let rule = json!({
        "operations": ["*"],
        "apiGroups": ["*"],
        "apiVersions": [version],
        "resources": resources,
    });
    json!({"rules": [rule]})
}

fn respond(response: Value) -> Result<AdmissionResponse, String> {
    let review = json!({
        "apiVersion": "admission.k8s.io/v1",
        "kind": "AdmissionReview",
        "response": response,
    });
    AdmissionResponse::parse(&build_webhook(json!({})), "u", review.to_string().as_bytes())
        .map_err(|error| error.to_string())
}

#[test]
fn rules_match_subresources_and_equivalent_versions() {
    let versions =
        ["v1", "v2"].map(|name| GroupVersion { group: "batch".into(), version: name.into() });
    let kind = kinds::by_kind("batch/v1", "Job").unwrap();
    for (policy, version, resource, subresource, expected) in [
        ("Equivalent", "*", "*", "", Some("v1")),
        ("Equivalent", "*", "*", "status", None),
        ("Equivalent", "*", "jobs/*", "", Some("v1")),
        ("Equivalent", "v2", "*/status", "status", Some("v2")),
        ("Exact", "v2", "jobs", "", None),
    ] {
        let mut fields = build_rules(version, &[resource]);
        fields["matchPolicy"] = json!(policy);
        let operation = Operation::Update;
        let namespace = "n";
        let name = "a";
        let request =
            AdmissionRequest { operation, kind, subresource, namespace, name, dry_run: false };
        let matched = build_webhook(fields).match_rules(&request, &versions);
        assert_eq!(matched.map(|target| target.version.as_str()), expected, "{resource}");
    }
}

#[test]
fn a_false_condition_overrides_a_failed_one() {
    let conditions = json!([{"expression": "object.n == 1"}, {"expression": "request.dryRun"}]);
    let webhook = build_webhook(json!({"matchConditions": conditions}));
    let check = |request: Value| webhook.check_conditions(&json!({"request": request})).ok();
    assert_eq!(check(json!({"object": {"n": 1}, "dryRun": true})), Some(true));
    assert_eq!(check(json!({"object": {}, "dryRun": true})), None);
    assert_eq!(check(json!({"object": {}, "dryRun": false})), Some(false));
}

#[test]
fn only_v1_responses_must_be_complete() {
    let patch = STANDARD.encode("[]");
    assert!(respond(json!({"uid": "other", "allowed": true})).is_err());
    assert!(respond(json!({"uid": "u", "allowed": true, "patch": patch})).is_err());
    let webhook = build_webhook(json!({"admissionReviewVersions": ["v1beta1", "v1"]}));
    let body = json!({"response": {"allowed": true, "patch": patch}}).to_string();
    assert!(AdmissionResponse::parse(&webhook, "u", body.as_bytes()).is_ok());
}

#[test]
fn denials_always_have_an_error_code() {
    for (code, expected) in [(200, 400), (422, 422), (70_000, 400)] {
        let response = respond(json!({"uid": "u", "status": {"code": code}})).unwrap();
        assert_eq!(response.denial.unwrap().code, expected);
    }
}

#[test]
fn a_patch_can_fill_a_struct_that_the_client_omitted() {
    let patch = json!([{"op": "add", "path": "/spec/template/metadata/name", "value": "a"}]);
    let patch = STANDARD.encode(patch.to_string());
    let response = json!({"uid": "u", "allowed": true, "patchType": "JSONPatch", "patch": patch});
    let mut job = json!({"apiVersion": "batch/v1", "kind": "Job"});
    let patched = respond(response).unwrap().apply_patch(&job).unwrap();
    job["spec"]["template"]["metadata"]["name"] = json!("a");
    assert_eq!(patched, Some(job));
}

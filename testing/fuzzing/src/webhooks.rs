//! The fuzz target for the responses of admission and conversion webhooks.

use base64::{Engine, engine::general_purpose::STANDARD};
use piecework_api::custom::conversion_review::ConversionReview;
use piecework_json::{Value, json};
use piecework_serving::webhook::{AdmissionResponse, Phase, Webhook};

use crate::patches::{json_seeds, process_update, stored_objects};

fn build_review(response: Value) -> Vec<u8> {
    json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response})
        .to_string()
        .into_bytes()
}

fn wrap_patch(patch: &[u8]) -> Vec<u8> {
    let patch = STANDARD.encode(patch);
    build_review(json!({"uid": "u", "allowed": true, "patchType": "JSONPatch", "patch": patch}))
}

/// Interprets the input as a response, and as the patch in one.
pub(crate) fn fuzz_response(bytes: &[u8]) {
    fuzz_conversion(bytes);
    let configuration = json!({"webhooks": [{
        "clientConfig": {"url": "https://localhost"},
        "admissionReviewVersions": [["v1", "v1beta1"][bytes.len() % 2]],
        "timeoutSeconds": 1,
        "namespaceSelector": {},
        "objectSelector": {},
    }]});
    let webhook = Webhook::parse_all(&configuration, Phase::Mutating).remove(0);
    let (kind, object) = &stored_objects()[0];
    for body in [bytes, wrap_patch(bytes).as_slice()] {
        let Ok(response) = AdmissionResponse::parse(&webhook, "u", body) else { continue };
        assert!(response.denial.iter().all(|status| (400..600).contains(&status.code)));
        if let Ok(Some(patched)) = response.apply_patch(object) {
            assert_eq!(patched["kind"], object["kind"]);
            process_update(kind, patched, object);
        }
    }
}

fn build_custom_object(api_version: &str) -> Value {
    json!({"apiVersion": api_version, "kind": "A", "metadata": {"name": "a", "labels": {"k": "v"}}})
}

fn fuzz_conversion(bytes: &[u8]) {
    let objects = &[build_custom_object("a.io/v1")];
    for review_version in ["v1", "v1beta1"] {
        let review =
            ConversionReview { review_version, uid: "u", desired_api_version: "a.io/v2", objects };
        if let Ok(converted) = review.parse_response(bytes) {
            assert_eq!(converted.len(), 1);
            assert_eq!(converted[0]["metadata"]["name"], "a");
        }
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let denial = build_review(json!({
        "uid": "u",
        "status": {"code": 422, "message": "m", "details": {"causes": [{"field": "f"}]}},
        "warnings": ["w"],
        "auditAnnotations": {"k": "v"},
    }));
    let conversion = json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "ConversionReview",
        "response": {
            "uid": "u",
            "result": {"status": "Success"},
            "convertedObjects": [build_custom_object("a.io/v2")],
        },
    });
    json_seeds()
        .into_iter()
        .flat_map(|patch| [wrap_patch(&patch), patch])
        .chain([denial, conversion.to_string().into_bytes()])
        .collect()
}

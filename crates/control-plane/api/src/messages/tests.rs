//! Tests that each parser reads what its producer writes.

use jiff::SignedDuration;
use piecework_json::json;

use super::{kubelet::*, rejection::*, *};
use crate::{
    kinds,
    status::{FieldError, Status},
    supported,
    validation::meta::metadata::IMMUTABLE,
};

#[test]
fn missing_objects_round_trip() {
    for missing in ReferenceKind::ALL.map(|kind| MissingObject(kind, "a.b")) {
        assert_eq!(MissingObject::parse(&format!("failed: {missing}.")), Some(missing));
    }
}

#[test]
fn missing_keys_round_trip() {
    for kind in [ReferenceKind::Secret, ReferenceKind::ConfigMap] {
        for object in [None, Some(("default", "a"))] {
            let missing = MissingKey { kind, key: "k", object };
            assert_eq!(MissingKey::parse(&format!("failed: {missing}")), Some(missing));
        }
    }
    assert_eq!(MissingKey::parse("couldn't find key k in env file \"a/b\""), None);
}

#[test]
fn kubelet_messages_round_trip() {
    let message = format_mount_failure("SetUp", "data", "secret \"s\" not found");
    assert_eq!(parse_failed_volume(&message), Some("data"));
    let message = format_restart_delay("1m20s", "main", "pi_default(1)");
    assert_eq!(parse_restart_delay(&message), Some(SignedDuration::from_secs(80)));
}

#[test]
fn rejections_are_classified() {
    use RejectionReason::*;
    let job = kinds::by_kind("batch/v1", "Job").unwrap();
    let unimplemented = supported::check_pod_spec(&json!({"os": {"name": "windows"}}));
    for (message, reason) in [
        (Status::already_exists(job, "a").message, Some(AlreadyExists)),
        (unimplemented[0].to_string(), Some(Unimplemented)),
        (FieldError::required("a", "").to_string(), Some(Required)),
        (FieldError::not_supported("a", "b", &["c"]).to_string(), Some(UnsupportedValue)),
        (FieldError::invalid("a", "b", IMMUTABLE).to_string(), Some(Immutable)),
        (FieldError::forbidden("a", "may not be set").to_string(), None),
    ] {
        assert_eq!(RejectionReason::parse(&message), reason, "{message}");
        assert_eq!(requires_recreation(&message), reason == Some(Immutable), "{message}");
    }
}

#[test]
fn webhook_rejections_round_trip() {
    let webhook = "a.example.com";
    for rejection in [
        WebhookRejection::CallFailed { webhook, reason: "Post \"https://a\": refused" },
        WebhookRejection::Denied { webhook, reason: "" },
        WebhookRejection::Denied { webhook, reason: "failed calling webhook \"b\": refused" },
    ] {
        let message = format!("Error creating: {rejection}");
        assert_eq!(WebhookRejection::parse(&message), Some(rejection));
    }
}

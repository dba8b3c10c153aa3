//! Tests that each parser reads what its producer writes.

use jiff::SignedDuration;

use super::{kubelet::*, *};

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

//! The metadata that marks a role or binding as a default.

use piecework_json::{Value, json};

/// While this annotation is "true", missing rules and subjects are restored at startup.
pub(crate) const AUTO_UPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";

pub(super) fn build_metadata(name: &str) -> Value {
    json!({
        "name": name,
        "labels": {"kubernetes.io/bootstrapping": "rbac-defaults"},
        "annotations": {AUTO_UPDATE: "true"},
    })
}

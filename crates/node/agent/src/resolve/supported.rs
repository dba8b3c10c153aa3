//! Detects unsupported Pod fields, so that the Pod fails instead of running without them.
//!
//! piecework's API server rejects the same fields, but other API servers do not.

use k8s_openapi::api::core::v1::{Pod, Volume};
use piecework_api::supported;

/// Path of a field that would be ignored, if there is one.
pub fn find_unsupported_field(pod: &Pod) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    // A volume source that is newer than these API types is dropped during decoding.
    let unknown =
        |volume: &Volume| *volume == Volume { name: volume.name.clone(), ..Volume::default() };
    if let Some(index) = spec.volumes.iter().flatten().position(unknown) {
        return Some(format!("spec.volumes[{index}]"));
    }
    // The API accepts claims, and a Pod with `nodeName` bypasses the scheduler.
    if spec.resource_claims.iter().flatten().next().is_some() {
        return Some("spec.resourceClaims".to_owned());
    }
    let spec = piecework_codec::to_value(spec).unwrap_or_default();
    supported::check_pod_spec(&spec).into_iter().next().map(|field| field.path)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn reports_unsupported_field_path() {
        let cases = [
            (json!({"containers": [{"name": "a"}], "hostPID": true}), None),
            (
                json!({"containers": [], "resourceClaims": [{"name": "a"}]}),
                Some("spec.resourceClaims"),
            ),
            (
                json!({"containers": [{"name": "a"}], "os": {"name": "windows"}}),
                Some("spec.os.name"),
            ),
            (
                json!({
                    "containers": [{"name": "a"}],
                    "initContainers": [
                        {"name": "i"},
                        {"name": "j", "volumeDevices": [{"name": "d", "devicePath": "/d"}]}
                    ],
                }),
                Some("spec.initContainers[1].volumeDevices"),
            ),
            (
                json!({
                    "containers": [],
                    "volumes": [
                        {"name": "v", "emptyDir": {}},
                        {"name": "w", "hostPath": {"path": "/"}}
                    ],
                }),
                None,
            ),
            (
                json!({"containers": [], "volumes": [{"name": "v", "ofTheFuture": {}}]}),
                Some("spec.volumes[0]"),
            ),
        ];
        for (spec, expected) in cases {
            let pod: Pod = piecework_codec::from_value(json!({"spec": spec})).unwrap();
            assert_eq!(find_unsupported_field(&pod).as_deref(), expected, "{spec}");
        }
    }
}

//! Pod fields that piecework does not honour: a Pod that uses one is failed with the field's name, never run without it.
//!
//! In: a Pod. Out: the path of such a field. Never: a table of its own. Our API server refuses the same fields earlier; a foreign one does
//! not.

use k8s_openapi::api::core::v1::{Pod, Volume};
use piecework_api::supported;

/// Path of a field that would be ignored, if there is one.
pub fn unsupported_field(pod: &Pod) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    // A source that is newer than the types here was lost on the way.
    let unknown = |volume: &Volume| *volume == Volume { name: volume.name.clone(), ..Volume::default() };
    if let Some(index) = spec.volumes.iter().flatten().position(unknown) {
        return Some(format!("spec.volumes[{index}]"));
    }
    let spec = piecework_codec::to_value(spec).unwrap_or_default();
    supported::refusals_of_pod(&spec).into_iter().next().map(|refusal| refusal.path)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn fields_are_named() {
        let cases = [
            (json!({"containers": [{"name": "a"}], "hostPID": true}), None),
            (json!({"containers": [{"name": "a"}], "hostUsers": false}), Some("spec.hostUsers")),
            (
                json!({"containers": [{"name": "a"}], "initContainers": [{"name": "i"}, {"name": "j", "volumeDevices": [{"name": "d", "devicePath": "/d"}]}]}),
                Some("spec.initContainers[1].volumeDevices"),
            ),
            (json!({"containers": [], "volumes": [{"name": "v", "emptyDir": {}}, {"name": "w", "hostPath": {"path": "/"}}]}), None),
            (json!({"containers": [], "volumes": [{"name": "v", "ofTheFuture": {}}]}), Some("spec.volumes[0]")),
        ];
        for (spec, wanted) in cases {
            let pod: Pod = piecework_codec::from_value(json!({"spec": spec})).unwrap();
            assert_eq!(unsupported_field(&pod).as_deref(), wanted, "{spec}");
        }
    }
}

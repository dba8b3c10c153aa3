//! Trims finished Pods in the agent's cache, since a node may have thousands of them.
//!
//! Only fields needed for startup are dropped. Fields needed to stop a container are kept, because
//! containers may still be running in a Pod that another client marked as failed.

use k8s_openapi::api::core::v1::Pod;
use piecework_client::informer::decoding;
use piecework_json::Projection::{self, AllBut, Nothing};

use crate::pod::spec::has_terminated;

const FINISHED_POD_PROJECTION: Projection = AllBut(&[
    (
        "metadata",
        AllBut(&[
            ("annotations", Nothing),
            ("finalizers", Nothing),
            ("labels", Nothing),
            ("managedFields", Nothing),
            ("ownerReferences", Nothing),
        ]),
    ),
    ("spec", AllBut(&[("affinity", Nothing), ("tolerations", Nothing), ("volumes", Nothing)])),
]);

/// Decodes a Pod, skipping unneeded fields if it has finished.
///
/// # Errors
///
/// Fails if `text` is not a valid JSON Pod.
pub fn decode(text: &str) -> serde_json::Result<Pod> {
    // Only a heuristic, since a label can match too.
    if text.contains(r#""phase":"Succeeded""#) || text.contains(r#""phase":"Failed""#) {
        let mut pod: Pod = decoding::decode(text, FINISHED_POD_PROJECTION)?;
        if has_terminated(&pod) {
            if text.contains(r#""allocatedResourcesStatus""#) {
                // A last retry finds by the labels on which devices its Job has succeeded.
                pod.metadata.labels = decoding::decode_full::<Pod>(text)?.metadata.labels;
            }
            return Ok(pod);
        }
    }
    decoding::decode_full(text)
}

/// Drops the volumes of a finished Pod and shrinks its status lists to fit.
pub fn trim(pod: &mut Pod) {
    if !has_terminated(pod) {
        return;
    }
    if let Some(spec) = &mut pod.spec {
        spec.volumes = None;
    }
    if let Some(status) = &mut pod.status {
        status.conditions.iter_mut().for_each(Vec::shrink_to_fit);
        status.container_statuses.iter_mut().for_each(Vec::shrink_to_fit);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn trims_only_pods_in_terminal_phase() {
        for (phase, is_complete) in
            [("Pending", true), ("Running", true), ("Succeeded", false), ("Failed", false)]
        {
            let containers =
                json!([{"name": "c", "lifecycle": {"preStop": {"sleep": {"seconds": 1}}}}]);
            let spec = json!({"containers": containers, "volumes": [{"name": "v"}]});
            let metadata = json!({"labels": {"phase": "Failed"}});
            let original = json!({
                "kind": "Pod",
                "apiVersion": "v1",
                "metadata": metadata,
                "spec": spec,
                "status": {"phase": phase},
            });
            let decoded = json!(decode(&original.to_string()).unwrap());
            assert_eq!(
                (decoded == original, &decoded["spec"]["containers"], &decoded["status"]),
                (is_complete, &containers, &original["status"]),
                "{phase}"
            );
        }
    }
}

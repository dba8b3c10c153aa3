//! What the agent keeps of a Pod that has ended. A node may have thousands of them.
//!
//! In: a Pod from the API server. Out: the same without what only its start needs. Never: less of a Pod that has not ended; less of what
//! stops a container, which may still run in a Pod that somebody else has failed.

use k8s_openapi::api::core::v1::Pod;
use piecework_client::informer::decoding;
use piecework_json::Projection::{self, AllBut, Nothing};

use crate::pod::spec::has_ended;

const OF_ENDED: Projection = AllBut(&[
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

pub fn decode(text: &str) -> serde_json::Result<Pod> {
    // A guess: a label may look the same.
    if text.contains(r#""phase":"Succeeded""#) || text.contains(r#""phase":"Failed""#) {
        let pod = decoding::decode(text, OF_ENDED)?;
        if has_ended(&pod) {
            return Ok(pod);
        }
    }
    decoding::whole(text)
}

/// Nothing is mounted any more, and lists that were read with room for more are as long as they are.
pub fn reduce(pod: &mut Pod) {
    if !has_ended(pod) {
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
    fn only_the_status_says_that_a_pod_has_ended() {
        for (phase, is_whole) in [("Pending", true), ("Running", true), ("Succeeded", false), ("Failed", false)] {
            let containers = json!([{"name": "c", "lifecycle": {"preStop": {"sleep": {"seconds": 1}}}}]);
            let spec = json!({"containers": containers, "volumes": [{"name": "v"}]});
            let metadata = json!({"labels": {"phase": "Failed"}});
            let sent = json!({"kind": "Pod", "apiVersion": "v1", "metadata": metadata, "spec": spec, "status": {"phase": phase}});
            let kept = json!(decode(&sent.to_string()).unwrap());
            assert_eq!((kept == sent, &kept["spec"]["containers"], &kept["status"]), (is_whole, &containers, &sent["status"]), "{phase}");
        }
    }
}

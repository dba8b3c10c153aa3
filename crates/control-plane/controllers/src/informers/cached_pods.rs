//! Strips cached Pods of the fields that no controller reads.
//!
//! Fields that only the node needs are always dropped. Succeeded Pods that their Job has already
//! counted are stripped further, because a large Job accumulates many of them.

use k8s_openapi::api::core::v1::{Pod, PodSpec, PodStatus, Volume};
use piecework_api::owner::GroupKind;
use piecework_client::informer::decoding::{self, METADATA};
use piecework_json::Projection::{self, All, AllBut, Nothing, Only};
use piecework_reconcile::{
    job::pods::is_settled,
    ownership::{self, TRACKING_FINALIZER},
};

const CONTAINERS: Projection = AllBut(&[
    ("args", Nothing),
    ("command", Nothing),
    ("env", Nothing),
    ("envFrom", Nothing),
    ("volumeMounts", Nothing),
]);
const VOLUMES: (&str, Projection) =
    ("volumes", Only(&[("name", All), ("ephemeral", All), ("persistentVolumeClaim", All)]));
const POD_FIELDS: Projection = AllBut(&[
    METADATA,
    ("spec", AllBut(&[("containers", CONTAINERS), ("initContainers", CONTAINERS), VOLUMES])),
]);
const COUNTED_POD_FIELDS: Projection = Only(&[
    ("metadata", AllBut(&[("annotations", Nothing), ("managedFields", Nothing)])),
    ("spec", Only(&[("nodeName", All), VOLUMES])),
    ("status", Only(&[("conditions", All), ("phase", All), ("podIP", All), ("reason", All)])),
]);

/// Decodes a Pod, skipping most fields that [`strip`] would drop.
///
/// # Errors
///
/// Fails if `text` is not a valid Pod.
pub fn decode(text: &str) -> serde_json::Result<Pod> {
    // This is only a heuristic, because a label could match too.
    if !text.contains(r#""finalizers":"#) && text.contains(r#""phase":"Succeeded""#) {
        let pod = decoding::decode(text, COUNTED_POD_FIELDS)?;
        if is_settled(&pod) {
            return Ok(pod);
        }
    }
    decoding::decode(text, POD_FIELDS)
}

/// Drops the fields that no controller reads.
pub fn strip(pod: &mut Pod) {
    if let Some(spec) = &mut pod.spec {
        spec.volumes = retain_claim_volumes(spec.volumes.take());
        for container in spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten())
        {
            container.command = None;
            container.args = None;
            container.env = None;
            container.env_from = None;
            container.volume_mounts = None;
        }
    }
    if !is_settled(pod) {
        return;
    }
    pod.metadata.annotations = None;
    pod.spec = pod.spec.take().map(|spec| PodSpec {
        node_name: spec.node_name,
        volumes: spec.volumes,
        ..PodSpec::default()
    });
    pod.status = pod.status.take().map(|status| PodStatus {
        phase: status.phase,
        reason: status.reason,
        // The endpoints and disruption controllers check readiness on every change.
        conditions: status.conditions.map(|conditions| {
            let mut ready: Vec<_> =
                conditions.into_iter().filter(|condition| condition.type_ == "Ready").collect();
            // `collect` reuses the original allocation.
            ready.shrink_to_fit();
            ready
        }),
        pod_ip: status.pod_ip,
        ..PodStatus::default()
    });
}

/// Like [`strip`], but keeps only the identity of other controllers' Pods. Used on external
/// clusters, which may have very many of those.
pub fn strip_for_jobs(pod: &mut Pod) {
    let has_other_controller =
        ownership::controller(&pod.metadata).is_some_and(|owner| !GroupKind::JOB.matches(owner));
    if !has_other_controller || ownership::has_finalizer(&pod.metadata, TRACKING_FINALIZER) {
        return strip(pod);
    }
    pod.metadata.annotations = None;
    pod.metadata.labels = None;
    pod.spec = None;
    pod.status = None;
}

/// Returns `true` for a Job's Pod that only waits for a node. The cache packs such Pods, and the
/// Pod garbage collector skips them.
pub fn is_waiting(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    piecework_api::pod::node(pod).is_none()
        && !piecework_api::pod::has_terminated(pod)
        && pod.metadata.deletion_timestamp.is_none()
        && ownership::controller(&pod.metadata).is_some_and(|owner| GroupKind::JOB.matches(owner))
        && conditions.all(|condition| condition.type_ != "DisruptionTarget")
}

/// Keeps only claim volumes, which protect their claims from deletion.
fn retain_claim_volumes(volumes: Option<Vec<Volume>>) -> Option<Vec<Volume>> {
    let mut claims: Vec<Volume> =
        volumes?.into_iter().filter(piecework_api::volume_binding::is_claim).collect();
    claims.shrink_to_fit();
    (!claims.is_empty()).then_some(claims)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    fn pod(finalizers: Value) -> Pod {
        let labels = json!({"controller-uid": "j", "batch.kubernetes.io/controller-uid": "j"});
        let owner = json!({
            "apiVersion": "batch/v1",
            "kind": "Job",
            "name": "job",
            "uid": "j",
            "controller": true,
        });
        piecework_codec::from_value(json!({
            "metadata": {
                "name": "p",
                "finalizers": finalizers,
                "labels": labels,
                "ownerReferences": [owner],
                "annotations": {"a": "b"},
            },
            "spec": {
                "nodeName": "n",
                "containers": [{"name": "main", "image": "busybox", "env": [{"name": "A"}]}],
                "volumes": [
                    {"name": "a", "emptyDir": {}},
                    {"name": "b", "persistentVolumeClaim": {"claimName": "c"}}
                ],
            },
            "status": {
                "phase": "Succeeded",
                "podIP": "10.0.0.1",
                "containerStatuses": [],
                "conditions": [
                    {"type": "PodScheduled", "status": "True"},
                    {"type": "Ready", "status": "False"}
                ],
            },
        }))
        .unwrap()
    }

    #[test]
    fn collectable_pods_are_not_waiting() {
        let disrupted = json!({"conditions": [{"type": "DisruptionTarget", "status": "True"}]});
        for (fields, expected) in [
            (json!({"status": {"phase": "Pending"}}), true),
            (json!({"status": {"phase": "Failed"}}), false),
            (json!({"status": disrupted}), false),
            (json!({"spec": {"nodeName": "n"}}), false),
            (json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}), false),
        ] {
            let mut owned: Pod = piecework_codec::from_value(&fields).unwrap();
            owned.metadata.owner_references = pod(Value::Null).metadata.owner_references;
            assert_eq!(is_waiting(&owned), expected, "{fields}");
        }
    }

    #[test]
    fn strips_pods_of_other_controllers() {
        for (kind, finalizers, is_kept) in [
            ("Job", json!([]), true),
            ("ReplicaSet", json!([TRACKING_FINALIZER]), true),
            ("ReplicaSet", json!([]), false),
        ] {
            let mut pod = pod(finalizers);
            pod.metadata.owner_references.as_mut().unwrap()[0].kind = kind.into();
            strip_for_jobs(&mut pod);
            assert_eq!(
                (pod.metadata.name.is_some(), pod.status.is_some()),
                (true, is_kept),
                "{kind}"
            );
        }
    }

    #[test]
    fn strips_counted_pods_further() {
        let uncounted = pod(json!(["batch.kubernetes.io/job-tracking"]));
        let mut stripped = uncounted.clone();
        strip(&mut stripped);
        assert_eq!((stripped.metadata, stripped.status), (uncounted.metadata, uncounted.status));
        let claim = json!({"name": "b", "persistentVolumeClaim": {"claimName": "c"}});
        assert_eq!(
            json!(stripped.spec),
            json!({
                "nodeName": "n",
                "containers": [{"name": "main", "image": "busybox"}],
                "volumes": [claim],
            })
        );

        let mut counted = pod(json!([]));
        strip(&mut counted);
        assert!(is_settled(&counted), "a stripped Pod should still be recognized as counted");
        let rest = json!({"spec": counted.spec, "status": counted.status});
        let expected = json!({
            "spec": {"nodeName": "n", "containers": [], "volumes": [claim]},
            "status": {
                "phase": "Succeeded",
                "podIP": "10.0.0.1",
                "conditions": [{"type": "Ready", "status": "False"}],
            },
        });
        assert_eq!(rest, expected);
    }

    #[test]
    fn decode_skips_only_stripped_fields() {
        let changes: [fn(&mut Pod); 4] = [
            |_| {},
            |pod| pod.metadata.finalizers = Some(vec![TRACKING_FINALIZER.into()]),
            |pod| pod.metadata.owner_references = None,
            |pod| {
                (pod.status, pod.metadata.annotations) =
                    (None, Some([("phase".into(), "Succeeded".into())].into()))
            },
        ];
        for change in changes {
            let mut full = pod(Value::Null);
            change(&mut full);
            let mut decoded = decode(&json!(full).to_string()).unwrap();
            assert_ne!(decoded, full);
            [&mut decoded, &mut full].into_iter().for_each(strip);
            assert_eq!(decoded, full);
        }
    }
}

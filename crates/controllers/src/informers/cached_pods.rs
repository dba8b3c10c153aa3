//! What the caches keep of a Pod: nothing that only its node needs to run it, and little of a success that its Job has counted. A large Job
//! has many of those, and each stays until somebody deletes it.
//!
//! In: a Pod from the API server. Out: the same Pod without what no controller reads of it. Never: a change to a Pod that a decision still
//! depends on.

use k8s_openapi::api::core::v1::{Pod, PodSpec, PodStatus, Volume};
use piecework_client::informer::decoding::{self, METADATA};
use piecework_json::Projection::{self, All, AllBut, Nothing, Only};
use piecework_reconcile::{
    job::pods::settled,
    ownership::{self, TRACKING_FINALIZER},
};

const CONTAINERS: Projection =
    AllBut(&[("args", Nothing), ("command", Nothing), ("env", Nothing), ("envFrom", Nothing), ("volumeMounts", Nothing)]);
const VOLUMES: (&str, Projection) = ("volumes", Only(&[("name", All), ("ephemeral", All), ("persistentVolumeClaim", All)]));
const OF_ANY: Projection = AllBut(&[METADATA, ("spec", AllBut(&[("containers", CONTAINERS), ("initContainers", CONTAINERS), VOLUMES]))]);
const OF_SETTLED: Projection = Only(&[
    ("metadata", AllBut(&[("annotations", Nothing), ("managedFields", Nothing)])),
    ("spec", Only(&[("nodeName", All), VOLUMES])),
    ("status", Only(&[("conditions", All), ("phase", All), ("podIP", All), ("reason", All)])),
]);

/// Passes over most of what `reduce` would drop.
pub fn decode(text: &str) -> serde_json::Result<Pod> {
    // A guess: a label may look the same.
    if !text.contains(r#""finalizers":"#) && text.contains(r#""phase":"Succeeded""#) {
        let pod = decoding::decode(text, OF_SETTLED)?;
        if settled(&pod) {
            return Ok(pod);
        }
    }
    decoding::decode(text, OF_ANY)
}

pub fn reduce(pod: &mut Pod) {
    if let Some(spec) = &mut pod.spec {
        spec.volumes = claims(spec.volumes.take());
        for container in spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten()) {
            (container.command, container.args) = (None, None);
            (container.env, container.env_from, container.volume_mounts) = (None, None, None);
        }
    }
    if !settled(pod) {
        return;
    }
    pod.metadata.annotations = None;
    pod.spec = pod.spec.take().map(|spec| PodSpec { node_name: spec.node_name, volumes: spec.volumes, ..PodSpec::default() });
    pod.status = pod.status.take().map(|status| PodStatus {
        phase: status.phase,
        reason: status.reason,
        // Services and disruption budgets ask for it whenever a Pod changes.
        conditions: status.conditions.map(|all| {
            let mut ready: Vec<_> = all.into_iter().filter(|condition| condition.type_ == "Ready").collect();
            // The room of the list that it was taken from.
            ready.shrink_to_fit();
            ready
        }),
        pod_ip: status.pod_ip,
        ..PodStatus::default()
    });
}

/// Where only Jobs are seen to, in a cluster that may have a hundred thousand Pods of other controllers.
pub fn reduce_for_jobs(pod: &mut Pod) {
    let is_others = ownership::controller(&pod.metadata).is_some_and(|owner| owner.kind != "Job");
    if !is_others || ownership::has_finalizer(&pod.metadata, TRACKING_FINALIZER) {
        return reduce(pod);
    }
    (pod.metadata.annotations, pod.metadata.labels, pod.spec, pod.status) = (None, None, None, None);
}

/// A claim stays while a Pod names it.
fn claims(volumes: Option<Vec<Volume>>) -> Option<Vec<Volume>> {
    let mut claims: Vec<Volume> = volumes?.into_iter().filter(piecework_api::volume_binding::is_claim).collect();
    claims.shrink_to_fit();
    (!claims.is_empty()).then_some(claims)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use serde_json::{Value, json};

    fn pod(finalizers: Value) -> Pod {
        let labels = json!({"controller-uid": "j", "batch.kubernetes.io/controller-uid": "j"});
        let owner = json!({"apiVersion": "batch/v1", "kind": "Job", "name": "job", "uid": "j", "controller": true});
        piecework_codec::from_value(json!({
            "metadata": {"name": "p", "finalizers": finalizers, "labels": labels, "ownerReferences": [owner], "annotations": {"a": "b"}},
            "spec": {"nodeName": "n", "containers": [{"name": "main", "image": "busybox", "env": [{"name": "A"}]}],
                "volumes": [{"name": "a", "emptyDir": {}}, {"name": "b", "persistentVolumeClaim": {"claimName": "c"}}]},
            "status": {"phase": "Succeeded", "podIP": "10.0.0.1", "containerStatuses": [],
                "conditions": [{"type": "PodScheduled", "status": "True"}, {"type": "Ready", "status": "False"}]}
        }))
        .unwrap()
    }

    #[test]
    fn nothing_but_its_name_is_kept_of_another_controllers_pod() {
        for (kind, finalizers, is_kept) in
            [("Job", json!([]), true), ("ReplicaSet", json!([TRACKING_FINALIZER]), true), ("ReplicaSet", json!([]), false)]
        {
            let mut pod = pod(finalizers);
            pod.metadata.owner_references.as_mut().unwrap()[0].kind = kind.into();
            reduce_for_jobs(&mut pod);
            assert_eq!((pod.metadata.name.is_some(), pod.status.is_some()), (true, is_kept), "{kind}");
        }
    }

    #[test]
    fn least_is_kept_of_a_counted_success() {
        let uncounted = pod(json!(["batch.kubernetes.io/job-tracking"]));
        let mut kept = uncounted.clone();
        reduce(&mut kept);
        assert_eq!((kept.metadata, kept.status), (uncounted.metadata, uncounted.status));
        let claim = json!({"name": "b", "persistentVolumeClaim": {"claimName": "c"}});
        assert_eq!(json!(kept.spec), json!({"nodeName": "n", "containers": [{"name": "main", "image": "busybox"}], "volumes": [claim]}));

        let mut counted = pod(json!([]));
        reduce(&mut counted);
        assert!(settled(&counted), "it is still known for what it is");
        let rest = json!({"spec": counted.spec, "status": counted.status});
        let expected = json!({
            "spec": {"nodeName": "n", "containers": [], "volumes": [claim]},
            "status": {"phase": "Succeeded", "podIP": "10.0.0.1", "conditions": [{"type": "Ready", "status": "False"}]}
        });
        assert_eq!(rest, expected);
    }

    #[test]
    fn what_is_passed_over_would_not_have_been_kept() {
        let changes: [fn(&mut Pod); 4] = [
            |_| {},
            |pod| pod.metadata.finalizers = Some(vec![TRACKING_FINALIZER.into()]),
            |pod| pod.metadata.owner_references = None,
            |pod| (pod.status, pod.metadata.annotations) = (None, Some([("phase".into(), "Succeeded".into())].into())),
        ];
        for change in changes {
            let mut whole = pod(Value::Null);
            change(&mut whole);
            let mut decoded = decode(&json!(whole).to_string()).unwrap();
            assert_ne!(decoded, whole);
            [&mut decoded, &mut whole].into_iter().for_each(reduce);
            assert_eq!(decoded, whole);
        }
    }
}

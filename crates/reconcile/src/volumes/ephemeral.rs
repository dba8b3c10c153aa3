//! The claims that a Pod's `ephemeral` volumes ask for (upstream's ephemeral volume controller, KEP-1698).
//!
//! In: a Pod. Out: claims that it owns, and that so go with it. Never: one for a Pod that is over or going.

use k8s_openapi::{
    api::core::v1::{PersistentVolumeClaim, Pod},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};
use piecework_api::{pod::has_ended, volume_binding::claim_name};

use crate::ownership;

/// Those that there should be now.
pub fn claims(pod: &Pod) -> Vec<PersistentVolumeClaim> {
    let lives = pod.metadata.deletion_timestamp.is_none() && !has_ended(pod);
    let volumes = pod.spec.iter().filter(|_| lives).flat_map(|spec| spec.volumes.iter().flatten());
    let claims = volumes.filter_map(|volume| {
        let template = volume.ephemeral.as_ref()?.volume_claim_template.as_ref()?;
        let given = template.metadata.clone().unwrap_or_default();
        let metadata = ObjectMeta {
            name: claim_name(pod, volume),
            namespace: pod.metadata.namespace.clone(),
            labels: given.labels,
            annotations: given.annotations,
            // A claim stays until its Pod is gone, so the Pod must not wait for the claim.
            owner_references: Some(vec![OwnerReference { block_owner_deletion: None, ..ownership::controlled_by(pod) }]),
            ..ObjectMeta::default()
        };
        Some(PersistentVolumeClaim { metadata, spec: Some(template.spec.clone()), status: None })
    });
    claims.collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use piecework_api::volume_binding::not_made_for;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_that_lives_has_a_claim_for_each_ephemeral_volume() {
        let pod = |uid: &str, phase: &str| -> Pod {
            let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"storageClassName": "fast"}});
            let volumes = json!([{"name": "x", "emptyDir": {}}, {"name": "scratch", "ephemeral": {"volumeClaimTemplate": template}}]);
            let metadata = json!({"name": "p", "namespace": "n", "uid": uid});
            piecework_codec::from_value(
                json!({"metadata": metadata, "spec": {"containers": [], "volumes": volumes}, "status": {"phase": phase}}),
            )
            .unwrap()
        };
        let [claim] = &claims(&pod("1", "Pending"))[..] else { panic!("not one claim") };
        let shown = serde_json::to_value(claim).unwrap();
        assert_eq!((&shown["metadata"]["name"], &shown["metadata"]["labels"]), (&json!("p-scratch"), &json!({"a": "b"})));
        assert_eq!(shown["spec"], json!({"storageClassName": "fast"}));
        assert_eq!(not_made_for(claim, &pod("1", "Running")), None);
        assert!(not_made_for(claim, &pod("2", "Pending")).is_some(), "a namesake does not get it");
        assert!(claims(&pod("1", "Succeeded")).is_empty());
    }
}

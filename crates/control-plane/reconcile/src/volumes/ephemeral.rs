//! Builds the claims for a Pod's `ephemeral` volumes (upstream's ephemeral volume controller,
//! KEP-1698). The Pod owns them, so they are deleted with it.

use k8s_openapi::{
    api::core::v1::{PersistentVolumeClaim, Pod},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};
use piecework_api::{pod::has_terminated, volume_binding::claim_name};

use crate::ownership;

/// Returns the claims that should exist. A terminated or terminating Pod needs none.
pub fn build_claims(pod: &Pod) -> Vec<PersistentVolumeClaim> {
    let is_active = pod.metadata.deletion_timestamp.is_none() && !has_terminated(pod);
    let volumes =
        pod.spec.iter().filter(|_| is_active).flat_map(|spec| spec.volumes.iter().flatten());
    let claims = volumes.filter_map(|volume| {
        let template = volume.ephemeral.as_ref()?.volume_claim_template.as_ref()?;
        let template_meta = template.metadata.clone().unwrap_or_default();
        let metadata = ObjectMeta {
            name: claim_name(pod, volume),
            namespace: pod.metadata.namespace.clone(),
            labels: template_meta.labels,
            annotations: template_meta.annotations,
            // A claim stays until its Pod is gone, so the Pod must not wait for the claim.
            owner_references: Some(vec![OwnerReference {
                block_owner_deletion: None,
                ..ownership::build_controller_reference(pod)
            }]),
            ..ObjectMeta::default()
        };
        Some(PersistentVolumeClaim { metadata, spec: Some(template.spec.clone()), status: None })
    });
    claims.collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use piecework_api::volume_binding::check_ownership;
    use serde_json::json;

    use super::*;

    #[test]
    fn active_pod_gets_claim_per_ephemeral_volume() {
        let pod = |uid: &str, phase: &str| -> Pod {
            let template =
                json!({"metadata": {"labels": {"a": "b"}}, "spec": {"storageClassName": "fast"}});
            let volumes = json!([
                {"name": "x", "emptyDir": {}},
                {"name": "scratch", "ephemeral": {"volumeClaimTemplate": template}}
            ]);
            let metadata = json!({"name": "p", "namespace": "n", "uid": uid});
            piecework_codec::from_value(json!({
                "metadata": metadata,
                "spec": {"containers": [], "volumes": volumes},
                "status": {"phase": phase},
            }))
            .unwrap()
        };
        let [claim] = &build_claims(&pod("1", "Pending"))[..] else {
            panic!("expected exactly one claim")
        };
        let value = serde_json::to_value(claim).unwrap();
        assert_eq!(
            (&value["metadata"]["name"], &value["metadata"]["labels"]),
            (&json!("p-scratch"), &json!({"a": "b"}))
        );
        assert_eq!(value["spec"], json!({"storageClassName": "fast"}));
        assert_eq!(check_ownership(claim, &pod("1", "Running")), None);
        assert!(
            check_ownership(claim, &pod("2", "Pending")).is_some(),
            "a recreated Pod must not reuse the claim"
        );
        assert!(build_claims(&pod("1", "Succeeded")).is_empty());
    }
}

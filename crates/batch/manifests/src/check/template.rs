//! Extracts a representative Pod from a Job, a service or a bare Pod.

use k8s_openapi::api::core::v1::{Pod, Volume};
use piecework_api::{
    decode::{FieldValidation, decode_object},
    gang, kinds,
};
use piecework_explain::Blocker;
use piecework_jobs::object::{fields::is_job, requests};
use serde_json::{Value, json};

use crate::{finding::Finding, limits::MAX_CHECKED_REPLICAS, services::is_service};

/// The Pods of one document.
pub struct Template {
    pub document: usize,
    pub stage: usize,
    /// The document's object after decoding.
    pub owner: Value,
    /// One of the Pods. Admission replaces it with its result.
    pub pod: Pod,
    /// How many Pods must run at once.
    pub replicas: usize,
    /// Equal for templates whose Pods must run at the same time.
    pub group: usize,
    /// Set if the Pods keep their resources until the run ends.
    pub is_resident: bool,
}

/// Returns whether a run waits for the Pods of `object`.
pub fn has_pods(object: &Value) -> bool {
    is_job(object) || is_service(object) || object["kind"] == "Pod"
}

/// Makes the field of a Pod's blocker relative to the Pod's owner.
pub fn rebase(mut blocker: Blocker, owner_kind: &str) -> Blocker {
    if owner_kind != "Pod" {
        blocker.field = format!("spec.template.{}", blocker.field).trim_end_matches('.').into();
    }
    blocker
}

impl Template {
    /// Returns `None` if `object` needs no Pods or is too malformed to tell.
    pub fn new(document: usize, stage: usize, object: &Value, namespace: &str) -> Option<Self> {
        let kind = kinds::by_kind(object["apiVersion"].as_str()?, object["kind"].as_str()?)?;
        // A rejected object has not been normalized by the server.
        let decoded =
            decode_object(kind, object.clone().into(), Vec::new(), FieldValidation::Ignore);
        let owner = serde_json::to_value(decoded.ok()?.object).ok()?;
        let source = if kind.kind == "Pod" { &owner } else { &owner["spec"]["template"] };
        let mut pod: Pod = requests::decode(&json!({
            "metadata": {
                "name": format!("check-{document}"),
                "namespace": namespace,
                "labels": source["metadata"]["labels"],
                "annotations": source["metadata"]["annotations"],
            },
            "spec": source["spec"],
        }))
        .ok()?;
        let spec = pod.spec.as_mut()?;
        // Claim templates are checked separately, so empty volumes stand in for them.
        for claim in owner["spec"]["volumeClaimTemplates"].as_array().into_iter().flatten() {
            let volumes = spec.volumes.get_or_insert_default();
            let volume = Volume {
                name: claim["metadata"]["name"].as_str()?.to_owned(),
                empty_dir: Some(Default::default()),
                ..Default::default()
            };
            match volumes.iter_mut().find(|existing| existing.name == volume.name) {
                Some(existing) => *existing = volume,
                None => volumes.push(volume),
            }
        }
        let is_resident = !is_job(object)
            && spec.restart_policy.as_deref().is_none_or(|policy| policy == "Always");
        let job = is_job(object).then(|| requests::decode(&owner).ok()).flatten();
        let quorum = job.as_ref().and_then(gang::compute_quorum).unwrap_or(1).max(1);
        let replicas = owner["spec"]["replicas"].as_u64().unwrap_or(quorum as u64);
        let replicas = replicas.min(MAX_CHECKED_REPLICAS) as usize;
        let needs_pods = replicas > 0 && owner["spec"]["completions"] != 0;
        needs_pods.then_some(Self {
            document,
            stage,
            owner,
            pod,
            replicas,
            group: document,
            is_resident,
        })
    }

    /// Returns the namespace of the Pods.
    pub fn namespace(&self) -> &str {
        self.pod.metadata.namespace.as_deref().unwrap_or_default()
    }

    /// Attributes a blocker of the Pod to the document.
    pub fn to_finding(&self, blocker: Blocker) -> Finding {
        let kind = self.owner["kind"].as_str().unwrap_or_default();
        Finding { document: self.document, blocker: rebase(blocker, kind) }
    }
}

//! Checks that the claims which Pods use exist and can get a volume.

use std::sync::Arc;

use k8s_openapi::api::{
    core::v1::{PersistentVolume, PersistentVolumeClaim},
    storage::v1::StorageClass,
};
use piecework_api::volume_binding;
use piecework_client::{
    path::{cluster_path, escape},
    untyped::Failure,
};
use piecework_explain::{Blocker, Cause, predict_bindings};
use piecework_jobs::object::requests::{self, list_typed};
use serde_json::{Value, json};

use super::{
    admission::encode, rehearsal::Rehearsal, rejection::describe_rejection, template::Template,
};
use crate::finding::Finding;

const CLAIM_KIND: &str = "PersistentVolumeClaim";

/// An admitted claim, and where the manifest defines it.
struct UsedClaim {
    claim: Arc<PersistentVolumeClaim>,
    /// The name by which the manifest knows it.
    name: String,
    document: usize,
    /// The path of the claim in its document, ending in a dot unless it is empty.
    prefix: String,
}

impl Rehearsal<'_> {
    /// Adds a finding for each claim of `templates` that is missing or stays unbound.
    pub async fn check_claims(&mut self, templates: &[Template]) -> Result<(), Failure> {
        let mut used = Vec::new();
        for template in templates {
            self.admit_claim_templates(template, &mut used).await?;
        }
        for template in templates {
            self.resolve_claims(template, &mut used)?;
        }
        if used.is_empty() {
            return Ok(());
        }
        let volumes = list_typed(self.client, &cluster_path::<PersistentVolume>()).await?;
        let classes = list_typed(self.client, &cluster_path::<StorageClass>()).await?;
        let claims = Vec::from_iter(used.iter().map(|used| used.claim.clone()));
        let bindings = predict_bindings(&claims, volumes, &classes, self.host.node());
        for (UsedClaim { claim, name, document, prefix }, binding) in used.iter().zip(bindings) {
            let reason = match binding {
                Ok(volume) => {
                    let namespace = claim.metadata.namespace.clone().unwrap_or_default();
                    let bound = volume.map(|volume| (name.clone(), Arc::unwrap_or_clone(volume)));
                    self.bound_volumes.entry(namespace).or_default().extend(bound);
                    continue;
                }
                Err(error) => error.to_string(),
            };
            if !self.blame_rejected_storage(claim, name) {
                let storage_class = volume_binding::explicit_class(claim).map(str::to_owned);
                let blocker = Blocker::new(
                    Cause::UnboundClaim { claim: name.clone(), storage_class },
                    format!("{prefix}spec.storageClassName"),
                    format!("claim {name:?} gets no volume: {reason}"),
                );
                self.findings.push(Finding { document: *document, blocker });
            }
        }
        Ok(())
    }

    fn resolve_claims(
        &mut self,
        template: &Template,
        used: &mut Vec<UsedClaim>,
    ) -> Result<(), Failure> {
        let volumes = template.pod.spec.iter().flat_map(|spec| &spec.volumes).flatten();
        for (index, volume) in volumes.enumerate() {
            let Some(source) = &volume.persistent_volume_claim else { continue };
            if !self.use_claim(template.namespace(), &source.claim_name, used)? {
                let field = format!("spec.volumes[{index}].persistentVolumeClaim");
                let blocker = Blocker::from_missing_object(CLAIM_KIND, &source.claim_name, &field);
                self.findings.push(template.to_finding(blocker));
            }
        }
        Ok(())
    }

    /// Marks a claim as used, and returns whether the manifest defines it.
    fn use_claim(
        &self,
        namespace: &str,
        name: &str,
        used: &mut Vec<UsedClaim>,
    ) -> Result<bool, Failure> {
        if used.iter().map(|used| &used.claim.metadata).any(|metadata| {
            metadata.name.as_deref() == Some(name)
                && metadata.namespace.as_deref() == Some(namespace)
        }) {
            return Ok(true);
        }
        let Some(document) = self.find_document(CLAIM_KIND, namespace, name) else {
            return Ok(false);
        };
        if let Some(stored) = &self.stored[document] {
            let claim = Arc::new(requests::decode(stored)?);
            used.push(UsedClaim { claim, name: name.into(), document, prefix: String::new() });
        }
        Ok(true)
    }

    async fn admit_claim_templates(
        &mut self,
        template: &Template,
        used: &mut Vec<UsedClaim>,
    ) -> Result<(), Failure> {
        let namespace = template.namespace();
        let document = template.document;
        let path =
            format!("/api/v1/namespaces/{}/persistentvolumeclaims?dryRun=All", escape(namespace));
        for (name, prefix, claim) in build_claims(template) {
            if self.use_claim(
                namespace,
                claim["metadata"]["name"].as_str().unwrap_or_default(),
                used,
            )? {
                continue;
            }
            match self.client.post(&path, &claim).await {
                Ok(stored) => {
                    let claim = Arc::new(requests::decode(&stored)?);
                    used.push(UsedClaim { claim, name, document, prefix });
                }
                Err(failure) if failure.is_retryable() => return Err(failure),
                Err(_) if self.stored[document].is_none() => {}
                Err(failure) => {
                    for mut blocker in describe_rejection(&claim, &failure) {
                        blocker.field.insert_str(0, &prefix);
                        self.findings.push(Finding { document, blocker });
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns whether the claim's volume or class has already been reported. The remedy for a
    /// volume then names the claim.
    fn blame_rejected_storage(&mut self, claim: &PersistentVolumeClaim, claim_name: &str) -> bool {
        let class = volume_binding::class(claim);
        let mut is_explained = false;
        for finding in
            self.findings.iter_mut().filter(|found| self.stored[found.document].is_none())
        {
            let document = &self.documents[finding.document];
            let is_cause = match (document.kind(), volume_binding::volume_name(claim)) {
                ("PersistentVolume", Some(name)) => document.name() == name,
                ("PersistentVolume", None) => {
                    document.object["spec"]["storageClassName"].as_str().unwrap_or_default()
                        == class
                }
                ("StorageClass", None) => document.name() == class,
                _ => false,
            };
            if is_cause && let Cause::UnusableVolume { name } = &mut finding.blocker.cause {
                claim_name.clone_into(name);
            }
            is_explained |= is_cause;
        }
        is_explained
    }
}

/// Builds the claims of ephemeral volumes and claim templates, each with its name and path prefix.
fn build_claims(template: &Template) -> Vec<(String, String, Value)> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let build = |source: &Value, name: String| {
        let metadata = json!({"name": name, "annotations": source["metadata"]["annotations"]});
        let spec = &source["spec"];
        json!({"apiVersion": "v1", "kind": CLAIM_KIND, "metadata": metadata, "spec": spec})
    };
    let pod = encode(&template.pod);
    let owner = &template.owner;
    let mut claims = Vec::new();
    let spec = if owner["kind"] == "Pod" { "spec" } else { "spec.template.spec" };
    for (index, volume) in pod["spec"]["volumes"].as_array().into_iter().flatten().enumerate() {
        if let Some(source) = volume.pointer("/ephemeral/volumeClaimTemplate") {
            let claim = build(source, format!("check-{}-{index}", template.document));
            let prefix = format!("{spec}.volumes[{index}].ephemeral.volumeClaimTemplate.");
            claims.push((text(&volume["name"]), prefix, claim));
        }
    }
    let first = owner["spec"]["ordinals"]["start"].as_u64().unwrap_or(0);
    for (index, source) in
        owner["spec"]["volumeClaimTemplates"].as_array().into_iter().flatten().enumerate()
    {
        let [name, set] = [source, owner].map(|object| text(&object["metadata"]["name"]));
        for ordinal in (first..).take(template.replicas) {
            let claim = build(source, format!("{name}-{set}-{ordinal}"));
            claims.push((name.clone(), format!("spec.volumeClaimTemplates[{index}]."), claim));
        }
    }
    claims
}

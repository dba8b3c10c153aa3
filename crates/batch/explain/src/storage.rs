//! Predicts which claims never get a volume, by asking the volume reconciler.

use std::sync::Arc;

use k8s_openapi::api::{
    core::v1::{Node, PersistentVolume, PersistentVolumeClaim},
    storage::v1::StorageClass,
};
use piecework_api::volume_binding::{self, is_accessible_from};
use piecework_reconcile::volumes::{self, ClaimUsage, StorageSnapshot, VolumeStep};
use piecework_scheduler::filter;

/// Why a claim never gets a volume.
#[derive(Debug, thiserror::Error)]
pub enum BindingError {
    #[error("storage class {class:?} needs the provisioner {provisioner}, which does not run here")]
    NoProvisioner { class: String, provisioner: String },
    #[error("no volume of storage class {class:?} matches on this machine")]
    NoMatch { class: String },
    #[error("PersistentVolume {0:?} not found")]
    VolumeMissing(String),
    #[error("PersistentVolume {0:?} is tied to another node")]
    OnOtherNode(String),
    /// The volume controller would publish an Event with this message.
    #[error("{message}")]
    Event { message: String },
}

/// An existing volume, or `None` for one that will be provisioned.
type Binding = Result<Option<Arc<PersistentVolume>>, BindingError>;

/// Returns what each new claim is bound to once a Pod on `node` uses it.
pub fn predict_bindings(
    claims: &[Arc<PersistentVolumeClaim>],
    mut volumes: Vec<Arc<PersistentVolume>>,
    classes: &[Arc<StorageClass>],
    node: &Arc<Node>,
) -> Vec<Binding> {
    for volume in &mut volumes {
        Arc::make_mut(volume).status.get_or_insert_default().phase = Some("Available".into());
    }
    let host = Some(filter::name(node));
    let usage = ClaimUsage { node: host.map(str::to_owned), ..ClaimUsage::default() };
    let snapshot = StorageSnapshot {
        claims,
        volumes: &volumes,
        classes,
        nodes: std::slice::from_ref(node),
        host,
        usage: &claims.iter().map(|claim| (build_key(claim), usage.clone())).collect(),
    };
    let steps = volumes::reconcile(&snapshot);
    claims.iter().map(|claim| predict_binding(claim, &steps, &snapshot)).collect()
}

fn build_key(claim: &PersistentVolumeClaim) -> (String, String) {
    let metadata = &claim.metadata;
    (metadata.namespace.clone().unwrap_or_default(), metadata.name.clone().unwrap_or_default())
}

fn predict_binding(
    claim: &PersistentVolumeClaim,
    steps: &[VolumeStep],
    snapshot: &StorageSnapshot<'_>,
) -> Binding {
    let (namespace, name) = build_key(claim);
    let class = volume_binding::class(claim);
    let mut chosen = volume_binding::volume_name(claim);
    for step in steps {
        match step {
            VolumeStep::EmitEvent { claim, reason, message, .. }
                if claim.namespace == namespace && claim.name == name =>
            {
                let found =
                    snapshot.classes.iter().find(|c| c.metadata.name.as_deref() == Some(class));
                return Err(match (*reason, found) {
                    ("ExternalProvisioning", Some(found)) => BindingError::NoProvisioner {
                        class: class.to_owned(),
                        provisioner: found.provisioner.clone(),
                    },
                    ("WaitForFirstConsumer", _) => {
                        BindingError::NoMatch { class: class.to_owned() }
                    }
                    _ => BindingError::Event { message: message.clone() },
                });
            }
            VolumeStep::PatchVolume { volume, patch } => {
                let patch: PersistentVolume =
                    piecework_codec::from_value(patch).unwrap_or_default();
                let reference = patch.spec.and_then(|spec| spec.claim_ref).unwrap_or_default();
                if reference.namespace.as_ref() == Some(&namespace)
                    && reference.name.as_ref() == Some(&name)
                {
                    chosen = Some(&volume.name);
                }
            }
            _ => {}
        }
    }
    let Some(chosen) = chosen else { return Ok(None) };
    match snapshot.volumes.iter().find(|volume| volume.metadata.name.as_deref() == Some(chosen)) {
        None => Err(BindingError::VolumeMissing(chosen.to_owned())),
        Some(volume) if snapshot.nodes.iter().any(|node| is_accessible_from(volume, node)) => {
            Ok(Some(volume.clone()))
        }
        Some(_) => Err(BindingError::OnOtherNode(chosen.to_owned())),
    }
}

//! Resolves PersistentVolumeClaims to host paths.
//!
//! A claim can name any volume, so a volume is used only if both are bound to each other and its
//! node affinity matches. Error messages follow upstream.

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PodSpec, Volume};
use piecework_api::volume_binding::{self, is_accessible_from, is_reserved_for};

use super::{
    ConfigError, ResolveError,
    nfs::{self, NfsExport},
    projected::VolumeInputs,
    sources::ClaimError,
    volumes::{HostPathKind, ResolvedVolume, VolumePreparation, fs_group, parse_host_path_kind},
};

/// Annotation on dynamically provisioned PersistentVolumes.
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// Finalizer that keeps a claim while a scheduled Pod uses it.
const PROTECTION_FINALIZER: &str = "kubernetes.io/pvc-protection";

/// Returns the name of the volume that the claim is bound to.
///
/// # Errors
///
/// Fails if the claim is unbound, or is being deleted and is not protected.
pub fn get_bound_volume_name(claim: &PersistentVolumeClaim) -> Result<&str, ClaimError> {
    let is_protected = claim
        .metadata
        .finalizers
        .iter()
        .flatten()
        .any(|finalizer| finalizer == PROTECTION_FINALIZER);
    // A protected claim's deletion waits for this Pod to finish, so the Pod must be allowed to
    // start.
    if claim.metadata.deletion_timestamp.is_some() && !is_protected {
        return Err(ClaimError::BeingDeleted);
    }
    if claim.status.as_ref().and_then(|status| status.phase.as_deref()) != Some("Bound") {
        return Err(ClaimError::NotBound);
    }
    volume_binding::volume_name(claim).ok_or(ClaimError::NoVolumeName)
}

/// Returns `volume` if it is bound to `claim`. A `claimRef` without a UID is only a reservation.
///
/// # Errors
///
/// Fails if the volume's `claimRef` does not match.
pub fn check_binding(
    claim: &PersistentVolumeClaim,
    volume: PersistentVolume,
) -> Result<PersistentVolume, ClaimError> {
    let claim_uid = volume
        .spec
        .as_ref()
        .and_then(|spec| spec.claim_ref.as_ref()?.uid.as_deref())
        .unwrap_or_default();
    if !claim_uid.is_empty() && is_reserved_for(&volume, claim) {
        return Ok(volume);
    }
    Err(ClaimError::VolumeNotBound(volume.metadata.name.unwrap_or_default()))
}

/// Plans a claim's volume. As upstream, `fsGroup` applies to provisioned and `local` volumes, but
/// not to a static `hostPath`.
pub(super) fn prepare(
    spec: &PodSpec,
    volume: &Volume,
    claim: &str,
    inputs: &VolumeInputs<'_>,
    volumes_dir: &Path,
) -> Result<ResolvedVolume, ResolveError> {
    let claim_error = |reason| {
        let claim =
            format!("{}/{claim}", inputs.pod.metadata.namespace.as_deref().unwrap_or_default());
        ResolveError::Claim { volume: volume.name.clone(), claim, reason }
    };
    let pv = match inputs.sources.volumes.get(claim) {
        Some(Ok(pv)) => pv,
        Some(Err(reason)) => return Err(claim_error(reason.clone())),
        None => return Err(claim_error(ClaimError::NotBound)),
    };
    let name = pv.metadata.name.clone().unwrap_or_default();
    if !is_accessible_from(pv, &inputs.sources.node) {
        return Err(ResolveError::Volume {
            step: "NodeAffinity check",
            volume: name,
            reason: "no matching NodeSelectorTerms".to_owned(),
        });
    }
    let read_only = volume
        .persistent_volume_claim
        .as_ref()
        .is_some_and(|source| source.read_only == Some(true));
    if let Some(pv_spec) = &pv.spec
        && let Some(source) = &pv_spec.nfs
    {
        let options = pv_spec.mount_options.as_deref().unwrap_or_default();
        let export = NfsExport::new(spec, source, options)
            .map_err(|error| ResolveError::set_up(&name, error))?;
        let read_only = read_only || export.read_only;
        let path = nfs::build_mount_point(volumes_dir, &volume.name);
        let preparation = VolumePreparation::Nfs { path: path.clone(), export };
        return Ok(ResolvedVolume { name, preparation, source: path, read_only });
    }
    let (preparation, path) =
        plan_directory(spec, pv, read_only).map_err(|error| ResolveError::set_up(&name, error))?;
    Ok(ResolvedVolume { name, preparation, source: path, read_only })
}

fn plan_directory(
    spec: &PodSpec,
    volume: &PersistentVolume,
    read_only: bool,
) -> Result<(VolumePreparation, PathBuf), ConfigError> {
    let policy = spec
        .security_context
        .as_ref()
        .and_then(|context| context.fs_group_change_policy.as_deref());
    let shared = |path: &PathBuf, kind: HostPathKind| VolumePreparation::Shared {
        path: path.clone(),
        kind,
        // As upstream, read-only mounts do not change ownership or modes.
        group: fs_group(spec).filter(|_| !read_only),
        on_mismatch: policy == Some("OnRootMismatch"),
    };
    let source = volume.spec.as_ref();
    if let Some(source) = source.and_then(|source| source.host_path.as_ref()) {
        let path = PathBuf::from(&source.path);
        let provisioner = volume
            .metadata
            .annotations
            .as_ref()
            .and_then(|annotations| annotations.get(PROVISIONED_BY));
        let kind = parse_host_path_kind(source.type_.as_deref())?;
        let preparation = if provisioner.is_some() {
            shared(&path, kind)
        } else {
            VolumePreparation::HostPath { path: path.clone(), kind }
        };
        return Ok((preparation, path));
    }
    if let Some(source) = source.and_then(|source| source.local.as_ref()) {
        let path = PathBuf::from(&source.path);
        return Ok((shared(&path, HostPathKind::Local), path));
    }
    Err(ConfigError("it is not a hostPath, local or nfs volume".to_owned()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeMap;

    use k8s_openapi::api::core::v1::Pod;
    use piecework_runtime::Mount;
    use serde_json::{Value, json};

    use piecework_api::volume_binding::PROVISIONER;

    use super::*;
    use crate::resolve::{
        downward::NodeFacts,
        sources::Sources,
        volumes::{SizeBudget, VolumeDirs, VolumePlan, plan},
    };

    /// Plans the volumes of a Pod that mounts subpath `s` of claim `n/c`.
    fn plan_claim(
        pv: Result<Value, ClaimError>,
        read_only: bool,
    ) -> Result<VolumePlan, ResolveError> {
        let pod: Pod = piecework_codec::from_value(json!({
            "metadata": {"namespace": "n"},
            "spec": {
                "containers": [{
                    "name": "a",
                    "volumeMounts": [{"name": "v", "mountPath": "/m", "subPath": "s"}],
                }],
                "volumes": [{
                    "name": "v",
                    "persistentVolumeClaim": {"claimName": "c", "readOnly": read_only},
                }],
                "securityContext": {"fsGroup": 7, "fsGroupChangePolicy": "OnRootMismatch"},
            },
        }))
        .unwrap();
        let pv = pv.map(|volume| piecework_codec::from_value(volume).unwrap());
        let node = piecework_codec::from_value(
            json!({"metadata": {"name": "one", "labels": {"disk": "one"}}}),
        )
        .unwrap();
        let sources =
            Sources { volumes: [("c".to_owned(), pv)].into(), node, ..Sources::default() };
        let inputs = VolumeInputs {
            pod: &pod,
            facts: &NodeFacts::default(),
            sources: &sources,
            budget: SizeBudget::default(),
        };
        let dirs = VolumeDirs {
            volumes: "/vol".into(),
            files: "/files".into(),
            written: Default::default(),
        };
        let spec = pod.spec.as_ref().unwrap();
        plan(spec, &spec.containers[0], &inputs, &dirs, &BTreeMap::new())
    }

    #[test]
    fn resolves_volume_sources() {
        let shared = |kind| VolumePreparation::Shared {
            path: "/p".into(),
            kind,
            group: Some(7),
            on_mismatch: true,
        };
        let untouched = |preparation: VolumePreparation| match preparation {
            VolumePreparation::Shared { path, kind, on_mismatch, .. } => {
                VolumePreparation::Shared { path, kind, group: None, on_mismatch }
            }
            other => other,
        };
        let provisioned = json!({PROVISIONED_BY: PROVISIONER});
        let externally_provisioned = json!({PROVISIONED_BY: "example.com/directories"});
        let or_create = json!({"hostPath": {"path": "/p", "type": "DirectoryOrCreate"}});
        let cases = [
            (
                json!({"hostPath": {"path": "/p"}}),
                json!({}),
                VolumePreparation::HostPath { path: "/p".into(), kind: HostPathKind::Unchecked },
            ),
            (
                json!({"hostPath": {"path": "/p", "type": "Directory"}}),
                provisioned,
                shared(HostPathKind::Directory),
            ),
            (or_create, externally_provisioned, shared(HostPathKind::DirectoryOrCreate)),
            (json!({"local": {"path": "/p"}}), json!({}), shared(HostPathKind::Local)),
        ];
        for (spec, annotations, expected) in cases {
            for read_only in [false, true] {
                let pv =
                    json!({"metadata": {"name": "pv", "annotations": annotations}, "spec": spec});
                let plan = plan_claim(Ok(pv), read_only).unwrap();
                let expected =
                    if read_only { untouched(expected.clone()) } else { expected.clone() };
                assert_eq!(plan.preparations, [("pv".to_owned(), expected)], "{spec}");
                let mount = Mount {
                    source: "/p".into(),
                    sub_path: Some("s".into()),
                    target: "/m".into(),
                    read_only,
                    ..Mount::default()
                };
                assert_eq!(plan.mounts, [mount]);
            }
        }
    }

    #[test]
    fn reports_unusable_volumes() {
        let volume_on_disk = |disk: &str| {
            let terms = json!([{
                "matchExpressions": [{"key": "disk", "operator": "In", "values": [disk]}],
            }]);
            json!({
                "metadata": {"name": "pv"},
                "spec": {
                    "local": {"path": "/p"},
                    "nodeAffinity": {"required": {"nodeSelectorTerms": terms}},
                },
            })
        };
        assert!(plan_claim(Ok(volume_on_disk("one")), false).is_ok());
        let fibre_channel = json!({"metadata": {"name": "pv"}, "spec": {"fc": {}}});
        let cases = [
            (
                Ok(volume_on_disk("two")),
                "MountVolume.NodeAffinity check failed for volume \"pv\" : no matching \
                 NodeSelectorTerms",
            ),
            (
                Ok(fibre_channel),
                "MountVolume.SetUp failed for volume \"pv\" : it is not a hostPath, local or \
                 nfs volume",
            ),
            (
                Err(ClaimError::NotBound),
                "Unable to attach or mount volumes: unmounted volumes=[v], unattached volumes=[], \
                 failed to process volumes=[v]: error processing PVC n/c: PVC is not bound",
            ),
        ];
        for (pv, expected) in cases {
            assert_eq!(plan_claim(pv, false).unwrap_err().to_string(), expected);
        }
    }

    #[test]
    fn claim_and_volume_are_bound_to_each_other() {
        let reference = |uid: &str| json!({"namespace": "n", "name": "c", "uid": uid});
        let deleted = |finalizers: Value| {
            json!({
                "deletionTimestamp": "2024-01-01T00:00:00Z",
                "finalizers": finalizers,
            })
        };
        let foreign = "found PV object pv but it is not bound to the claim";
        // (extra claim metadata, claim phase, the volume's claimRef, expected error)
        let cases = [
            (json!({}), "Bound", reference("1"), None),
            (json!({}), "Pending", reference("1"), Some("PVC is not bound")),
            (json!({}), "Lost", reference("1"), Some("PVC is not bound")),
            (json!({}), "Bound", Value::Null, Some(foreign)),
            (json!({}), "Bound", reference(""), Some(foreign)),
            (json!({}), "Bound", reference("2"), Some(foreign)),
            (
                json!({}),
                "Bound",
                json!({"namespace": "other", "name": "c", "uid": "1"}),
                Some(foreign),
            ),
            (deleted(json!([PROTECTION_FINALIZER])), "Bound", reference("1"), None),
            (deleted(json!(["other"])), "Bound", reference("1"), Some("PVC is being deleted")),
        ];
        for (metadata, phase, reference, expected) in cases {
            let mut claim = json!({
                "metadata": metadata,
                "spec": {"volumeName": "pv"},
                "status": {"phase": phase},
            });
            for (field, value) in [("namespace", "n"), ("name", "c"), ("uid", "1")] {
                claim["metadata"][field] = json!(value);
            }
            let claim: PersistentVolumeClaim = piecework_codec::from_value(claim).unwrap();
            let volume = piecework_codec::from_value(
                json!({"metadata": {"name": "pv"}, "spec": {"claimRef": reference}}),
            )
            .unwrap();
            let result = get_bound_volume_name(&claim).and_then(|name| {
                assert_eq!(name, "pv");
                check_binding(&claim, volume)
            });
            assert_eq!(
                result.err().map(|error| error.to_string()).as_deref(),
                expected,
                "{claim:?}"
            );
        }
    }
}

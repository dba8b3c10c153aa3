//! The volume behind a claim. A claim can name any volume, also one that is somebody else's: what counts is that both are bound to each
//! other.
//!
//! In: the claim, the volume that it names, this machine's Node. Out: what to make and mount, or why the Pod has to wait, in upstream's
//! words. Never: I/O; a volume of another claim, or one that is on another node.

use std::path::PathBuf;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PodSpec, Volume};
use piecework_api::volume_binding::{self, PROVISIONER, is_for, reaches};

use super::projected::Origin;
use super::volumes::{HostPathKind, Preparation, Prepared, group, host_path_kind};
use super::{ConfigError, Unmade};

/// On a PersistentVolume that was made for a claim.
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// Finalizer of claims: it stays while a Pod that has a node uses the claim.
const PROTECTION: &str = "kubernetes.io/pvc-protection";
const NOT_BOUND: &str = "PVC is not bound";

/// The name of the volume that the claim is bound to by its own account.
pub fn volume_name(claim: &PersistentVolumeClaim) -> Result<&str, String> {
    let is_protected = claim.metadata.finalizers.iter().flatten().any(|finalizer| finalizer == PROTECTION);
    // One that is deleted and protected waits for the end of this very Pod: without a start there would be none.
    if claim.metadata.deletion_timestamp.is_some() && !is_protected {
        return Err("PVC is being deleted".to_owned());
    }
    if claim.status.as_ref().and_then(|status| status.phase.as_deref()) != Some("Bound") {
        return Err(NOT_BOUND.to_owned());
    }
    volume_binding::volume_name(claim).ok_or_else(|| "PVC has empty pvc.Spec.VolumeName".to_owned())
}

/// The volume, if it is bound to the claim too: only with the UID is it more than an administrator's intention.
pub fn bound(claim: &PersistentVolumeClaim, volume: PersistentVolume) -> Result<PersistentVolume, String> {
    let of = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.uid.as_deref()).unwrap_or_default();
    if !of.is_empty() && is_for(&volume, claim) {
        return Ok(volume);
    }
    Err(format!("found PV object {} but it is not bound to the claim", volume.metadata.name.unwrap_or_default()))
}

/// An administrator's hostPath keeps its owner, as upstream; what was made for claims, and `local` volumes, are the Pod's.
pub(super) fn prepare(spec: &PodSpec, volume: &Volume, claim: &str, from: &Origin<'_>) -> Result<Prepared, Unmade> {
    let unclaimed = |why: &str| {
        let claim = format!("{}/{claim}", from.pod.metadata.namespace.as_deref().unwrap_or_default());
        Unmade::Claim { volume: volume.name.clone(), claim, why: why.to_owned() }
    };
    let found = match from.sources.volumes.get(claim) {
        Some(Ok(found)) => found,
        Some(Err(why)) => return Err(unclaimed(why)),
        None => return Err(unclaimed(NOT_BOUND)),
    };
    let name = found.metadata.name.clone().unwrap_or_default();
    if !reaches(found, &from.sources.node) {
        return Err(Unmade::Volume { step: "NodeAffinity check", volume: name, why: "no matching NodeSelectorTerms".to_owned() });
    }
    let read_only = volume.persistent_volume_claim.as_ref().is_some_and(|source| source.read_only == Some(true));
    let (preparation, path) = directory(spec, found, read_only).map_err(|error| Unmade::set_up(&name, error.0))?;
    Ok(Prepared { name, preparation, source: path, read_only })
}

fn directory(spec: &PodSpec, volume: &PersistentVolume, read_only: bool) -> Result<(Preparation, PathBuf), ConfigError> {
    let policy = spec.security_context.as_ref().and_then(|context| context.fs_group_change_policy.as_deref());
    let shared = |path: &PathBuf, kind: HostPathKind| Preparation::Shared {
        path: path.clone(),
        kind,
        // As upstream: whoever only reads leaves owners and modes of shared data alone.
        group: group(spec).filter(|_| !read_only),
        on_mismatch: policy == Some("OnRootMismatch"),
    };
    let source = volume.spec.as_ref();
    if let Some(source) = source.and_then(|source| source.host_path.as_ref()) {
        let path = PathBuf::from(&source.path);
        let maker = volume.metadata.annotations.as_ref().and_then(|all| all.get(PROVISIONED_BY));
        let kind = match host_path_kind(source.type_.as_deref())? {
            // So earlier versions wrote it, of a directory that they had made already: a new one would pass for the claim's data.
            HostPathKind::DirectoryOrCreate if maker.is_some_and(|maker| maker == PROVISIONER) => HostPathKind::Directory,
            kind => kind,
        };
        let preparation = if maker.is_some() { shared(&path, kind) } else { Preparation::HostPath { path: path.clone(), kind } };
        return Ok((preparation, path));
    }
    if let Some(source) = source.and_then(|source| source.local.as_ref()) {
        let path = PathBuf::from(&source.path);
        return Ok((shared(&path, HostPathKind::Local), path));
    }
    Err(ConfigError("it is neither a hostPath nor a local volume".to_owned()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeMap;

    use k8s_openapi::api::core::v1::Pod;
    use piecework_runtime::Mount;
    use serde_json::{Value, json};

    use super::*;
    use crate::resolve::downward::NodeFacts;
    use crate::resolve::sources::Sources;
    use crate::resolve::volumes::{Places, Plan, Taken, plan};

    /// What a Pod gets that mounts `s` of the claim `n/c`.
    fn planned(found: Result<Value, &str>, read_only: bool) -> Result<Plan, Unmade> {
        let pod: Pod = piecework_codec::from_value(json!({"metadata": {"namespace": "n"}, "spec": {
            "containers": [{"name": "a", "volumeMounts": [{"name": "v", "mountPath": "/m", "subPath": "s"}]}],
            "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c", "readOnly": read_only}}],
            "securityContext": {"fsGroup": 7, "fsGroupChangePolicy": "OnRootMismatch"},
        }}))
        .unwrap();
        let found = found.map(|volume| piecework_codec::from_value(volume).unwrap()).map_err(str::to_owned);
        let node = piecework_codec::from_value(json!({"metadata": {"name": "one", "labels": {"disk": "one"}}})).unwrap();
        let sources = Sources { volumes: [("c".to_owned(), found)].into(), node, ..Sources::default() };
        let from = Origin { pod: &pod, facts: &NodeFacts::default(), sources: &sources, taken: Taken::default() };
        let places = Places { volumes: "/vol".into(), files: "/files".into(), written: Default::default() };
        let spec = pod.spec.as_ref().unwrap();
        plan(spec, &spec.containers[0], &from, &places, &BTreeMap::new())
    }

    #[test]
    fn where_volumes_are() {
        let shared = |kind| Preparation::Shared { path: "/p".into(), kind, group: Some(7), on_mismatch: true };
        let untouched = |preparation: Preparation| match preparation {
            Preparation::Shared { path, kind, on_mismatch, .. } => Preparation::Shared { path, kind, group: None, on_mismatch },
            other => other,
        };
        let made = json!({PROVISIONED_BY: PROVISIONER});
        let made_by_another = json!({PROVISIONED_BY: "example.com/directories"});
        let or_create = json!({"hostPath": {"path": "/p", "type": "DirectoryOrCreate"}});
        let cases = [
            (json!({"hostPath": {"path": "/p"}}), json!({}), Preparation::HostPath { path: "/p".into(), kind: HostPathKind::Unchecked }),
            (json!({"hostPath": {"path": "/p", "type": "Directory"}}), made.clone(), shared(HostPathKind::Directory)),
            (or_create.clone(), made, shared(HostPathKind::Directory)),
            (or_create, made_by_another, shared(HostPathKind::DirectoryOrCreate)),
            (json!({"local": {"path": "/p"}}), json!({}), shared(HostPathKind::Local)),
        ];
        for (spec, annotations, wanted) in cases {
            for read_only in [false, true] {
                let found = json!({"metadata": {"name": "pv", "annotations": annotations}, "spec": spec});
                let plan = planned(Ok(found), read_only).unwrap();
                let wanted = if read_only { untouched(wanted.clone()) } else { wanted.clone() };
                assert_eq!(plan.preparations, [("pv".to_owned(), wanted)], "{spec}");
                let mount = Mount { source: "/p".into(), sub_path: Some("s".into()), target: "/m".into(), read_only, ..Mount::default() };
                assert_eq!(plan.mounts, [mount]);
            }
        }
    }

    #[test]
    fn why_a_pod_waits() {
        let on = |disk: &str| {
            let terms = json!([{"matchExpressions": [{"key": "disk", "operator": "In", "values": [disk]}]}]);
            json!({"metadata": {"name": "pv"}, "spec": {"local": {"path": "/p"}, "nodeAffinity": {"required": {"nodeSelectorTerms": terms}}}})
        };
        assert!(planned(Ok(on("one")), false).is_ok());
        let nfs = json!({"metadata": {"name": "pv"}, "spec": {"nfs": {"server": "s", "path": "/"}}});
        let cases = [
            (Ok(on("two")), "MountVolume.NodeAffinity check failed for volume \"pv\" : no matching NodeSelectorTerms"),
            (Ok(nfs), "MountVolume.SetUp failed for volume \"pv\" : it is neither a hostPath nor a local volume"),
            (
                Err(NOT_BOUND),
                "Unable to attach or mount volumes: unmounted volumes=[v], unattached volumes=[], failed to process volumes=[v]: \
                 error processing PVC n/c: PVC is not bound",
            ),
        ];
        for (found, wanted) in cases {
            assert_eq!(planned(found, false).unwrap_err().to_string(), wanted);
        }
    }

    #[test]
    fn claim_and_volume_are_bound_to_each_other() {
        let reference = |uid: &str| json!({"namespace": "n", "name": "c", "uid": uid});
        let deleted = |finalizers: Value| json!({"deletionTimestamp": "2024-01-01T00:00:00Z", "finalizers": finalizers});
        let foreign = "found PV object pv but it is not bound to the claim";
        // More metadata of the claim, its phase, the claimRef of the volume, why not.
        let cases = [
            (json!({}), "Bound", reference("1"), None),
            (json!({}), "Pending", reference("1"), Some(NOT_BOUND)),
            (json!({}), "Lost", reference("1"), Some(NOT_BOUND)),
            (json!({}), "Bound", Value::Null, Some(foreign)),
            (json!({}), "Bound", reference(""), Some(foreign)),
            (json!({}), "Bound", reference("2"), Some(foreign)),
            (json!({}), "Bound", json!({"namespace": "other", "name": "c", "uid": "1"}), Some(foreign)),
            (deleted(json!([PROTECTION])), "Bound", reference("1"), None),
            (deleted(json!(["other"])), "Bound", reference("1"), Some("PVC is being deleted")),
        ];
        for (metadata, phase, reference, wanted) in cases {
            let mut claim = json!({"metadata": metadata, "spec": {"volumeName": "pv"}, "status": {"phase": phase}});
            for (field, value) in [("namespace", "n"), ("name", "c"), ("uid", "1")] {
                claim["metadata"][field] = json!(value);
            }
            let claim: PersistentVolumeClaim = piecework_codec::from_value(claim).unwrap();
            let volume = piecework_codec::from_value(json!({"metadata": {"name": "pv"}, "spec": {"claimRef": reference}})).unwrap();
            let why = volume_name(&claim).and_then(|name| {
                assert_eq!(name, "pv");
                bound(&claim, volume)
            });
            assert_eq!(why.err().as_deref(), wanted, "{claim:?}");
        }
    }
}

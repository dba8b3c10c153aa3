//! Finds the valid Pod fields that this host cannot honour with the built-in runtime.
//!
//! The agent and the runtime run the same checks when they create a sandbox or mount a volume.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{PersistentVolume, PodSpec, Volume};
use piecework_runtime::host::{
    features::{self, IDS_PER_POD, Unavailable},
    rootless,
};

use crate::{
    pod::spec::all_containers,
    resolve::{huge_pages, nfs::NfsExport, volumes::fs_group},
    volumes::{hugetlbfs, nfs},
};

/// A field that keeps a Pod from starting on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostLimitation {
    /// The path within the Pod, such as `spec.volumes[0]`.
    pub field: String,
    /// The cause.
    pub message: String,
    /// What the user can do.
    pub remedy: String,
    /// The name of the Pod's volume, if the field is one.
    pub volume: Option<String>,
}

/// Returns every field of `spec` that an agent of the current user could not honour. Needs no
/// privileges and changes nothing. Capacity, including that of huge pages, is left to the
/// scheduler.
///
/// `handler` comes from the Pod's RuntimeClass. `claims` holds the bound volumes by claim name.
pub fn find_host_limitations(
    spec: &PodSpec,
    handler: Option<&str>,
    claims: &BTreeMap<String, PersistentVolume>,
) -> Vec<HostLimitation> {
    let mut limitations = Vec::new();
    let mut record = |field: &str, volume: Option<&String>, result: Result<(), Unavailable>| {
        limitations.extend(result.err().map(|error| HostLimitation {
            field: field.to_owned(),
            message: error.cause,
            remedy: error.remedy.to_owned(),
            volume: volume.cloned(),
        }));
    };
    record("spec.runtimeClassName", None, handler.map_or(Ok(()), features::check_handler));
    record("spec.securityContext.fsGroup", None, check_fs_group(spec));
    if spec.host_users == Some(false) {
        record("spec.hostUsers", None, features::check_user_namespaces());
        record("spec.hostUsers", None, check_user_namespace_conflicts(spec));
    }
    for (index, volume) in spec.volumes.iter().flatten().enumerate() {
        let mut mounts =
            all_containers(spec).flat_map(|container| container.volume_mounts.iter().flatten());
        if mounts.any(|mount| mount.name == volume.name) {
            record(
                &format!("spec.volumes[{index}]"),
                Some(&volume.name),
                check_volume(spec, volume, claims),
            );
        }
    }
    limitations
}

fn check_volume(
    spec: &PodSpec,
    volume: &Volume,
    claims: &BTreeMap<String, PersistentVolume>,
) -> Result<(), Unavailable> {
    if let Some(source) = &volume.empty_dir
        && huge_pages::select_page_size(spec, source)?.is_some()
    {
        return hugetlbfs::check_host();
    }
    let claimed = || {
        claims
            .get(&volume.persistent_volume_claim.as_ref()?.claim_name)?
            .spec
            .as_ref()?
            .nfs
            .as_ref()
    };
    match volume.nfs.as_ref().or_else(claimed) {
        Some(source) => nfs::find_mount_helper(&NfsExport::new(spec, source, &[])?).map(drop),
        None => Ok(()),
    }
}

/// Checks that the Pod's volumes can be given to its `fsGroup`, which a rootless node may lack.
pub(crate) fn check_fs_group(spec: &PodSpec) -> Result<(), Unavailable> {
    let changes_group = |volume: &Volume| {
        volume.host_path.is_none() && volume.nfs.is_none() && volume.image.is_none()
    };
    let group = fs_group(spec).filter(|_| spec.volumes.iter().flatten().any(changes_group));
    match group.map(|group| (group, rootless::read_max_gid())) {
        Some((group, max_id)) if group > max_id => Err(Unavailable {
            cause: format!("fsGroup {group} is not mapped (the highest ID is {max_id})"),
            remedy: rootless::SUBID_HINT,
        }),
        _ => Ok(()),
    }
}

/// Checks for settings that cannot work with `hostUsers: false`, if the Pod has that.
pub(crate) fn check_user_namespace_conflicts(spec: &PodSpec) -> Result<(), Unavailable> {
    if spec.host_users != Some(false) {
        return Ok(());
    }
    let conflict = |setting: String| {
        Err(Unavailable {
            cause: format!("hostUsers: false cannot be combined with {setting}"),
            remedy: "change one of the two",
        })
    };
    let mut ids = Vec::new();
    if let Some(context) = &spec.security_context {
        ids.extend([context.run_as_user, context.run_as_group, context.fs_group]);
        ids.extend(context.supplemental_groups.iter().flatten().copied().map(Some));
    }
    for container in all_containers(spec) {
        if let Some(context) = &container.security_context {
            ids.extend([context.run_as_user, context.run_as_group]);
        }
        if container.image.as_deref().and_then(|image| image.split(':').next())
            == Some(piecework_images::host::NAME)
        {
            return conflict("the host image".into());
        }
        let mut mounts = container.volume_mounts.iter().flatten();
        if mounts.any(|mount| mount.mount_propagation.as_deref() == Some("Bidirectional")) {
            return conflict("mountPropagation: Bidirectional".into());
        }
    }
    match ids.into_iter().flatten().find(|id| *id >= i64::from(IDS_PER_POD)) {
        Some(id) => conflict(format!("user or group {id}, which is not below {IDS_PER_POD}")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    use super::*;

    #[test]
    fn lists_every_limitation_and_ignores_unmounted_volumes() {
        let pod: Pod = piecework_codec::from_value(json!({"spec": {
            "hostUsers": false,
            "securityContext": {"runAsUser": 70000},
            "containers": [{"name": "c", "volumeMounts": [
                {"name": "export", "mountPath": "/a"},
                {"name": "pages", "mountPath": "/b"},
            ]}],
            "volumes": [
                {"name": "unused", "nfs": {"server": "filer", "path": "/"}},
                {"name": "export", "nfs": {"server": "fd00::1", "path": "/data"}},
                {"name": "pages", "emptyDir": {"medium": "HugePages-2Mi"}},
            ],
        }}))
        .unwrap();
        let found = find_host_limitations(&pod.spec.unwrap(), Some("runsc"), &BTreeMap::new());
        let has = |field, text| {
            found.iter().any(|item| item.field == field && item.message.contains(text))
        };
        assert!(has("spec.runtimeClassName", "runsc"));
        assert!(has("spec.hostUsers", "70000"));
        assert!(!has("spec.volumes[0]", ""));
        assert!(has("spec.volumes[1]", "[fd00::1]:/data"));
        assert!(has("spec.volumes[2]", "HugePages-2Mi"));
    }
}

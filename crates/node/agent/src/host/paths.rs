//! Layout of the agent's data directory. Names and UIDs are sanitized so that no path escapes it.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use k8s_openapi::api::core::v1::Pod;

/// Builds paths in the data directory:
///
/// - `logs/<ns>_<pod>_<uid>/<container>/<attempt>.log`
/// - `volumes/<uid>/<volume>`
/// - `memory/<uid>/<volume>`
/// - `pods/<uid>.json`
/// - `devices/<uid>.json` and `device-kinds.json`
/// - `pulls/<image>/<ns>`
/// - `members/<ns>/` and `volumes/<uid>/claims.d/`
/// - `spool/`
/// - `runner/` and `volumes/<uid>/batch.d/`
/// - `caches/<ns>/<owner>/`
/// - `uploads/`, `volumes/<uid>/upload.bundle` and `volumes/<uid>/work.d/`
#[derive(Debug, Clone)]
pub struct Paths {
    data: PathBuf,
}

impl Paths {
    /// Creates the layout rooted at the directory `data`.
    pub fn new(data: PathBuf) -> Self {
        Paths { data }
    }

    /// The data directory itself.
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// Parent of all Pod log directories.
    pub fn logs(&self) -> PathBuf {
        self.data.join("logs")
    }

    /// Parent of all Pods' writable volume directories.
    pub fn all_volumes(&self) -> PathBuf {
        self.data.join("volumes")
    }

    /// Root of the tmpfs-backed volumes that are populated from API objects.
    pub fn tmpfs_root(&self) -> PathBuf {
        self.data.join("memory")
    }

    /// One Pod's directory under [`Self::tmpfs_root`].
    pub fn tmpfs_volumes(&self, uid: &str) -> PathBuf {
        self.tmpfs_root().join(sanitize(uid))
    }

    /// Directory of the agent's Pod records.
    pub fn records(&self) -> PathBuf {
        self.data.join("pods")
    }

    /// Directory of the history reports that the server has not accepted yet.
    pub fn spool(&self) -> PathBuf {
        self.data.join("spool")
    }

    /// Directory of the runner's executable and libraries.
    pub fn runner(&self) -> PathBuf {
        self.data.join("runner")
    }

    /// Directory of the cached uploads.
    pub fn uploads(&self) -> PathBuf {
        self.data.join("uploads")
    }

    /// Parent of all namespaces' cache directories.
    pub fn item_caches(&self) -> PathBuf {
        self.data.join("caches")
    }

    /// Parent of one namespace's cache directories.
    pub fn namespace_caches(&self, namespace: &str) -> PathBuf {
        self.item_caches().join(sanitize(namespace))
    }

    /// The cache directory of one user's items.
    pub fn item_cache(&self, namespace: &str, owner: &str) -> PathBuf {
        self.namespace_caches(namespace).join(sanitize(owner))
    }

    /// One Pod's hard link to its cached upload.
    pub fn upload(&self, uid: &str) -> PathBuf {
        self.volumes(uid).join("upload.bundle")
    }

    /// Parent of the working directory of one Pod's items, unless they are host processes.
    pub fn work(&self, uid: &str) -> PathBuf {
        self.volumes(uid).join("work.d")
    }

    /// Directory of the plan, journal and outbox of one Pod's runner. It is removed with the
    /// volumes, whose names have no dots.
    pub fn batch(&self, uid: &str) -> PathBuf {
        self.volumes(uid).join("batch.d")
    }

    /// Record file of one Pod.
    pub fn record(&self, uid: &str) -> PathBuf {
        self.records().join(format!("{}.json", sanitize(uid)))
    }

    /// Directory of the namespaces that have pulled an image.
    pub fn image_pulls(&self, id: &str) -> PathBuf {
        self.data.join("pulls").join(sanitize(id))
    }

    /// The file of a namespace under [`Self::image_pulls`].
    pub fn image_pull(&self, id: &str, namespace_uid: &str) -> PathBuf {
        self.image_pulls(id).join(sanitize(namespace_uid))
    }

    /// Parent of the directories of team members.
    pub fn members(&self) -> PathBuf {
        self.data.join("members")
    }

    /// Directory of the notes about the claims and images of a member's namespace.
    pub fn member(&self, namespace: &str) -> PathBuf {
        self.members().join(sanitize(namespace))
    }

    /// The note that charges an image to a member.
    pub fn member_image(&self, namespace: &str, id: &str) -> PathBuf {
        self.member(namespace).join(sanitize(id))
    }

    /// Directory of links to the claims that a member's Pod can write to.
    pub fn claim_links(&self, uid: &str) -> PathBuf {
        self.volumes(uid).join("claims.d")
    }

    /// A file with the size of the files that a member's Pod has last handed over for storage.
    pub fn handed_over(&self, uid: &str) -> PathBuf {
        self.volumes(uid).join("files.size")
    }

    /// Directory of the device allocations.
    pub fn device_allocations(&self) -> PathBuf {
        self.data.join("devices")
    }

    /// Device allocation of one Pod.
    pub fn device_allocation(&self, uid: &str) -> PathBuf {
        self.device_allocations().join(format!("{}.json", sanitize(uid)))
    }

    /// List of the CDI kinds that the node has ever advertised.
    pub fn device_kinds(&self) -> PathBuf {
        self.data.join("device-kinds.json")
    }

    /// Directory in which administrators install seccomp profiles for `localhostProfile`.
    pub fn seccomp_profiles(&self) -> PathBuf {
        self.data.join("seccomp")
    }

    /// Log directory of one Pod.
    pub fn pod_logs(&self, pod: &Pod) -> PathBuf {
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let name = piecework_api::text::truncate(
            name,
            (libc::NAME_MAX as usize).saturating_sub(namespace.len() + uid.len() + "__".len()),
        );
        self.logs().join(sanitize(&format!("{namespace}_{name}_{uid}")))
    }

    /// Returns `NAMESPACE/NAME` by UID, for each Pod that has a log directory. Blocks.
    pub fn read_pod_names(&self) -> BTreeMap<String, String> {
        let entries = std::fs::read_dir(self.logs()).into_iter().flatten().flatten();
        let parse = |directory: &str| {
            let (name, uid) = directory.rsplit_once('_')?;
            Some((uid.to_owned(), name.replacen('_', "/", 1)))
        };
        entries.filter_map(|entry| parse(entry.file_name().to_str()?)).collect()
    }

    /// Log directory of one container.
    pub fn container_logs(&self, pod: &Pod, container: &str) -> PathBuf {
        self.pod_logs(pod).join(sanitize(container))
    }

    /// Active log file of one container attempt.
    pub fn log(&self, pod: &Pod, container: &str, attempt: u32) -> PathBuf {
        build_log_path(&self.pod_logs(pod), container, attempt)
    }

    /// Directory of one Pod's writable volumes.
    pub fn volumes(&self, uid: &str) -> PathBuf {
        self.all_volumes().join(sanitize(uid))
    }
}

/// Returns the active log file of an attempt, given its Pod's log directory.
pub fn build_log_path(pod_logs: &Path, container: &str, attempt: u32) -> PathBuf {
    pod_logs.join(sanitize(container)).join(format!("{attempt}.log"))
}

/// Makes `name` safe as a path component. Valid API names already are, but the server is not
/// trusted to enforce that.
fn sanitize(name: &str) -> String {
    let sanitized: String = name.replace(['/', '\0'], "_");
    if sanitized.starts_with('.') || sanitized.is_empty() {
        format!("_{sanitized}")
    } else {
        sanitized
    }
}

/// Extracts the Pod UID from the name of a log directory.
pub fn parse_log_directory_uid(name: &str) -> Option<&str> {
    name.rsplit('_').next().filter(|uid| !uid.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_stay_inside_data_directory() {
        let paths = Paths::new(PathBuf::from("/d"));
        assert_eq!(paths.volumes("../../etc"), PathBuf::from("/d/volumes/_.._.._etc"));
        assert_eq!(paths.volumes(""), PathBuf::from("/d/volumes/_"));
        assert_eq!(parse_log_directory_uid("ns_pod_u-1"), Some("u-1"));
    }

    #[test]
    fn log_directory_name_fits_name_max() {
        let mut pod = Pod::default();
        let uid = "u".repeat(36);
        pod.metadata.namespace = Some("n".repeat(63));
        pod.metadata.name = Some("p".repeat(253));
        pod.metadata.uid = Some(uid.clone());
        let logs = Paths::new(PathBuf::from("/d")).pod_logs(&pod);
        let name = logs.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        assert_eq!((name.len(), parse_log_directory_uid(name)), (255, Some(uid.as_str())));
    }
}

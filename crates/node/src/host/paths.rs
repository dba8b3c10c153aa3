//! Directories of the agent below its data directory.
//!
//! In: names and uids from the API server. Out: paths. Never: a path outside the data directory.

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;

/// `<data>/logs/<ns>_<pod>_<uid>/<container>/<attempt>.log`, `<data>/volumes/<uid>/<volume>`, `<data>/memory/<uid>/<volume>` and
/// `<data>/pods/<uid>.json`.
#[derive(Debug, Clone)]
pub struct Paths {
    data: PathBuf,
}

impl Paths {
    pub fn new(data: PathBuf) -> Self {
        Paths { data }
    }

    pub fn data(&self) -> &Path {
        &self.data
    }

    pub fn logs(&self) -> PathBuf {
        self.data.join("logs")
    }

    pub fn all_volumes(&self) -> PathBuf {
        self.data.join("volumes")
    }

    /// Volumes whose content the API's objects say (`memory`).
    pub fn memory(&self) -> PathBuf {
        self.data.join("memory")
    }

    /// Those of one Pod.
    pub fn files(&self, uid: &str) -> PathBuf {
        self.memory().join(safe(uid))
    }

    /// The agent's own records of Pods.
    pub fn records(&self) -> PathBuf {
        self.data.join("pods")
    }

    pub fn record(&self, uid: &str) -> PathBuf {
        self.records().join(format!("{}.json", safe(uid)))
    }

    /// Where `localhostProfile` looks for seccomp profiles; an administrator puts them there.
    pub fn seccomp_profiles(&self) -> PathBuf {
        self.data.join("seccomp")
    }

    /// Logs of one Pod.
    pub fn pod_logs(&self, pod: &Pod) -> PathBuf {
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let name = piecework_api::text::cut(name, (libc::NAME_MAX as usize).saturating_sub(namespace.len() + uid.len() + "__".len()));
        self.logs().join(safe(&format!("{namespace}_{name}_{uid}")))
    }

    pub fn container_logs(&self, pod: &Pod, container: &str) -> PathBuf {
        self.pod_logs(pod).join(safe(container))
    }

    pub fn log(&self, pod: &Pod, container: &str, attempt: u32) -> PathBuf {
        self.container_logs(pod, container).join(format!("{attempt}.log"))
    }

    /// Volumes of one Pod that it writes to itself.
    pub fn volumes(&self, uid: &str) -> PathBuf {
        self.all_volumes().join(safe(uid))
    }
}

/// The API's names hold neither slashes nor a leading dot; a foreign server might send anything.
fn safe(name: &str) -> String {
    let plain: String = name.replace(['/', '\0'], "_");
    if plain.starts_with('.') || plain.is_empty() { format!("_{plain}") } else { plain }
}

/// The uid in the name of a Pod's log directory.
pub fn uid_of_log_directory(name: &str) -> Option<&str> {
    name.rsplit('_').next().filter(|uid| !uid.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_leaves_the_data_directory() {
        let paths = Paths::new(PathBuf::from("/d"));
        assert_eq!(paths.volumes("../../etc"), PathBuf::from("/d/volumes/_.._.._etc"));
        assert_eq!(paths.volumes(""), PathBuf::from("/d/volumes/_"));
        assert_eq!(uid_of_log_directory("ns_pod_u-1"), Some("u-1"));
    }

    #[test]
    fn the_longest_names_fit_into_that_of_a_directory() {
        let (mut pod, uid) = (Pod::default(), "u".repeat(36));
        (pod.metadata.namespace, pod.metadata.name, pod.metadata.uid) = (Some("n".repeat(63)), Some("p".repeat(253)), Some(uid.clone()));
        let logs = Paths::new(PathBuf::from("/d")).pod_logs(&pod);
        let name = logs.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        assert_eq!((name.len(), uid_of_log_directory(name)), (255, Some(uid.as_str())));
    }
}

//! Plans the mount of an NFS export. As upstream, `fsGroup` does not apply to it.

use std::{
    net::Ipv6Addr,
    path::{Path, PathBuf},
};

use k8s_openapi::api::core::v1::{NFSVolumeSource, PodSpec};
use piecework_runtime::host::features::Unavailable;

/// Marks a mount point as remote, so that cleanup knows without accessing it. Volume names cannot
/// contain a dot.
pub const MOUNT_POINT_EXTENSION: &str = "nfs";

/// An export and how to mount it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NfsExport {
    /// `SERVER:PATH`.
    pub address: String,
    /// The PersistentVolume's `mountOptions`.
    pub options: Vec<String>,
    pub read_only: bool,
}

impl NfsExport {
    /// Describes `source` as a volume of the Pod `spec`.
    ///
    /// # Errors
    ///
    /// Fails if the server's name looks like an option or the Pod has its own user namespace.
    pub fn new(
        spec: &PodSpec,
        source: &NFSVolumeSource,
        options: &[String],
    ) -> Result<Self, Unavailable> {
        let NFSVolumeSource { server, path, read_only } = source;
        let address = match server.parse::<Ipv6Addr>() {
            Ok(_) => format!("[{server}]:{path}"),
            Err(_) => format!("{server}:{path}"),
        };
        let export =
            NfsExport { address, options: options.to_vec(), read_only: *read_only == Some(true) };
        if server.starts_with('-') {
            return Err(export.build_error("invalid server name", "correct nfs.server"));
        }
        if spec.host_users == Some(false) {
            return Err(export.build_error(
                "hostUsers: false needs idmapped mounts, which NFS does not support",
                "use another type of volume",
            ));
        }
        Ok(export)
    }

    /// Returns an error that names the server and the path.
    pub fn build_error(&self, cause: &str, remedy: &'static str) -> Unavailable {
        Unavailable { cause: format!("cannot mount NFS export {}: {cause}", self.address), remedy }
    }
}

/// Returns the mount point of the volume `name` in a Pod's volume directory.
pub fn build_mount_point(volumes: &Path, name: &str) -> PathBuf {
    volumes.join(format!("{name}.{MOUNT_POINT_EXTENSION}"))
}

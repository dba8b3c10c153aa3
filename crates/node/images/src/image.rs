//! Image metadata as seen by users of the store.

use std::path::PathBuf;

/// An image in the store.
#[derive(Debug, Clone)]
pub struct Image {
    /// `sha256:…` of the image config.
    pub id: String,
    /// Normalised references that name it, e.g. `docker.io/library/perl:latest`.
    pub references: Vec<String>,
    /// Registry digests of its index or manifest, such as `docker.io/library/perl@sha256:…`.
    pub digests: Vec<String>,
    /// The size of the configuration and layers as distributed, usually compressed.
    pub size_bytes: u64,
    /// Unpacked layers, lowest first.
    pub layers: Vec<PathBuf>,
    pub config: ImageConfig,
    /// Whether it can be pulled again, rather than having been imported. For a lookup by name this
    /// describes that name; otherwise it holds only if all of the image's names were pulled.
    pub pulled: bool,
}

impl Image {
    /// Returns the identifier that runtimes report: the registry digest if there is one, or else
    /// the ID.
    pub fn exact_name(&self) -> &str {
        self.digests.first().unwrap_or(&self.id)
    }
}

/// The parts of an image configuration needed to run a container.
#[derive(Debug, Clone, Default)]
pub struct ImageConfig {
    pub entrypoint: Vec<String>,
    pub cmd: Vec<String>,
    /// `NAME=value`.
    pub env: Vec<String>,
    pub working_dir: String,
    /// The default user, as `USER[:GROUP]` by name or ID. Empty means root.
    pub user: String,
    pub stop_signal: Option<String>,
    /// Dockerfile `VOLUME` directories, which stay writable with a read-only root.
    pub volumes: Vec<String>,
    /// Host directories to mount read-only, each with its path in the container. Only the rootless
    /// host image has any.
    pub host_mounts: Vec<(PathBuf, String)>,
}

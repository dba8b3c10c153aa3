//! Image metadata as seen by users of the store.

use std::path::PathBuf;

/// An image in the store.
#[derive(Debug, Clone)]
pub struct Image {
    /// `sha256:…` of the image config.
    pub id: String,
    /// Normalised references that name it, e.g. `docker.io/library/perl:latest`.
    pub references: Vec<String>,
    /// What it has in registries that it came from: `docker.io/library/perl@sha256:…`, the digest of its index or manifest.
    pub digests: Vec<String>,
    /// Bytes of its configuration and its layers as they are distributed (compressed, when they came so).
    pub size_bytes: u64,
    /// Unpacked layers, lowest first.
    pub layers: Vec<PathBuf>,
    pub config: ImageConfig,
    /// Whether it can be pulled again, rather than having been imported. For a lookup by name this
    /// describes that name; otherwise it holds only if all of the image's names were pulled.
    pub pulled: bool,
}

impl Image {
    /// The name that tells this very image from others, as container runtimes report it: with the registry's digest, if it came from one.
    pub fn exact_name(&self) -> &str {
        self.digests.first().unwrap_or(&self.id)
    }
}

/// What of the image config a container needs.
#[derive(Debug, Clone, Default)]
pub struct ImageConfig {
    pub entrypoint: Vec<String>,
    pub cmd: Vec<String>,
    /// `NAME=value`.
    pub env: Vec<String>,
    pub working_dir: String,
    pub user: String,
    pub stop_signal: Option<String>,
    /// Directories that every container may write to, also with a read-only root (`VOLUME` of a Dockerfile).
    pub volumes: Vec<String>,
}

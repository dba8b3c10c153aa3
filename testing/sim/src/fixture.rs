//! Read-only state shared by all simulations in a process.

use std::fmt::Display;

use piecework_apiserver::pki::{Pki, TokenKey};
use piecework_images::ImageStore;
use tempfile::TempDir;

/// The image of every container.
pub const IMAGE: &str = "busybox";

/// An image store with one image, and TLS credentials.
pub struct Fixture {
    pub images: ImageStore,
    /// The TLS configuration with which the API server connects to agents.
    pub kubelet_client: rustls::ClientConfig,
    pub token_key: TokenKey,
    pub ca_pem: String,
    /// The TLS configuration of the agents' servers.
    pub agent_tls: rustls::ServerConfig,
    _directory: TempDir,
}

fn error_message(error: impl Display) -> String {
    error.to_string()
}

impl Fixture {
    /// Creates the fixture in a temporary directory.
    pub fn new() -> Result<Self, String> {
        let directory = tempfile::tempdir().map_err(error_message)?;
        let pki = Pki::open(&directory.path().join("pki")).map_err(error_message)?;
        let layout = directory.path().join("layout");
        piecework_images::write_empty_layout(&layout).map_err(error_message)?;
        let images = ImageStore::open(&directory.path().join("images")).map_err(error_message)?;
        // The import uses a blocking thread, so keep it out of the simulation's runtime.
        let runtime =
            tokio::runtime::Builder::new_current_thread().build().map_err(error_message)?;
        runtime.block_on(images.import(&layout, Some(IMAGE))).map_err(error_message)?;
        Ok(Fixture {
            images: images.with_host_processes(true),
            token_key: pki.load_token_key().map_err(error_message)?,
            ca_pem: pki.ca_pem.clone(),
            kubelet_client: pki
                .build_client_config("system:piecework:apiserver", &["system:masters"])
                .map_err(error_message)?,
            agent_tls: pki.build_server_config(&["127.0.0.1".into()]).map_err(error_message)?,
            _directory: directory,
        })
    }
}

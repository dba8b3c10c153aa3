//! What all simulations of a process share and none changes: an image store with one image, certificates.
//!
//! In: nothing. Out: clones. Never: anything that a run could write.

use std::fmt::Display;

use piecework_apiserver::pki::{Pki, TokenKey};
use piecework_images::ImageStore;
use tempfile::TempDir;

/// The image of every container.
pub const IMAGE: &str = "busybox";

pub struct Fixture {
    pub images: ImageStore,
    pub kubelet_client: rustls::ClientConfig,
    pub token_key: TokenKey,
    pub ca_pem: String,
    pub agent: rustls::ServerConfig,
    _directory: TempDir,
}

fn text(error: impl Display) -> String {
    error.to_string()
}

impl Fixture {
    pub fn new() -> Result<Self, String> {
        let directory = tempfile::tempdir().map_err(text)?;
        let pki = Pki::open(&directory.path().join("pki")).map_err(text)?;
        let layout = directory.path().join("layout");
        piecework_images::write_empty_layout(&layout).map_err(text)?;
        let images = ImageStore::open(&directory.path().join("images")).map_err(text)?;
        // The import works on a thread of its own, so it has a runtime of its own.
        let runtime = tokio::runtime::Builder::new_current_thread().build().map_err(text)?;
        runtime.block_on(images.import(&layout, Some(IMAGE))).map_err(text)?;
        Ok(Fixture {
            images,
            token_key: pki.token_key().map_err(text)?,
            ca_pem: pki.ca_pem.clone(),
            kubelet_client: pki.client_config("system:piecework:apiserver", &["system:masters"]).map_err(text)?,
            agent: pki.server_config(&["127.0.0.1".into()]).map_err(text)?,
            _directory: directory,
        })
    }
}

//! In-process API servers for commands that need no running server.

use std::path::Path;

use anyhow::Context;
use piecework_apiserver::{ApiServer, HistoryMode, Identity, Options, pki::Pki};

use super::kubeconfig::ADMINISTRATOR;
use crate::control_plane::{content::ContentConfig, history::HistoryConfig, store::StoreConfig};

/// Returns a client for the history of a data directory that has no running server.
///
/// # Errors
///
/// See [`serve_scratch`].
pub async fn serve_history(data_dir: &Path) -> anyhow::Result<kube::Client> {
    serve_scratch(Some(data_dir)).await
}

/// Returns a client of an in-process API server that has an empty store and no listener. It serves
/// the history and content of `data_dir`, if given.
///
/// # Errors
///
/// Fails if no temporary directory is writable.
pub async fn serve_scratch(data_dir: Option<&Path>) -> anyhow::Result<kube::Client> {
    let apiserver = start_server().await?;
    if let Some(data_dir) = data_dir {
        HistoryConfig::new(data_dir, HistoryMode::Offline).attach(&apiserver).await;
        ContentConfig::new(data_dir, HistoryMode::Offline).attach(&apiserver, false).await?;
    }
    Ok(connect(&apiserver))
}

async fn start_server() -> anyhow::Result<ApiServer> {
    // In memory, so that `history --purge` works on a full disk. The store keeps its files open,
    // and removing them on return means that a killed command leaves nothing behind.
    let scratch = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    let scratch = scratch.context("failed to create a temporary directory")?;
    let pki = Pki::open_temporary(&scratch.path().join("pki"))?;
    let (user, groups) = ADMINISTRATOR;
    let options = Options {
        store: StoreConfig::Temporary.open(scratch.path()).await?,
        advertise: "127.0.0.1:6443".into(),
        kubelet_client: pki.build_client_config(user, groups)?,
        token_key: pki.load_token_key()?,
    };
    let apiserver = ApiServer::new(options).await?;
    if let Some(account) = crate::host::find_rootless_account() {
        apiserver.set_account(account);
    }
    apiserver.publish_root_ca(&pki.ca_pem).await?;
    Ok(apiserver)
}

fn connect(apiserver: &ApiServer) -> kube::Client {
    let (user, groups) = ADMINISTRATOR;
    kube::Client::new(apiserver.service(Identity::new(user, groups)), "default")
}

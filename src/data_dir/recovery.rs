//! Completes the history of a killed run from its store, containers and spool.

use std::path::Path;

use piecework_cli::terminal::Terminal;
use piecework_client::untyped::ApiClient;
use piecework_jobs::sweep::recount_successes;
use piecework_runtime::Runtime;

use super::claims::ClaimOwners;
use crate::control_plane::{
    ControlPlane, config::ControlPlaneConfig, content::ContentConfig, history::HistoryConfig,
    store::StoreConfig,
};

/// Stops the containers of the run in `directory` and archives their attempts. Only its API server
/// is restarted, so no new work begins.
///
/// # Errors
///
/// Fails if the store or the runtime's state is unreadable, as it can be after a power loss.
pub async fn archive_run(
    directory: &Path,
    runtime: &dyn Runtime,
    history: &HistoryConfig,
) -> anyhow::Result<ClaimOwners> {
    // A power loss can leave the unsynced keys empty. Nothing trusts them any more, so the server
    // may as well generate new ones.
    let _ = piecework_fs::remove_tree(&directory.join("pki"));
    let config = ControlPlaneConfig {
        history: Some(history.clone()),
        content: ContentConfig::new(&history.directory.with_file_name(""), history.mode),
        controllers: None,
        ..ControlPlaneConfig::ephemeral(
            directory.into(),
            StoreConfig::Temporary,
            Default::default(),
        )
    };
    let control_plane = ControlPlane::start(config).await?;
    let client = control_plane.admin_client();
    let archived = async {
        piecework_agent::report_remaining(runtime, client.clone(), &directory.join("node")).await?;
        let recounting = recount_successes(ApiClient::new(client.clone(), Terminal::standard()));
        let jobs = recounting.await?;
        anyhow::Ok(ClaimOwners::read(client, jobs).await)
    }
    .await;
    control_plane.stop(false).await?;
    archived
}

//! `piecework run`: runs a Job to completion on a temporary control plane, which is then removed
//! with its containers.
//!
//! Logs go to stdout and progress to stderr. The exit code is 0 if the Job completed, 1 if it
//! failed, 2 if it was rejected, and 130 if interrupted.

use std::process::ExitCode;

use piecework_cli::run::{RunRequest, run};

use super::{build_controller_options, kubectl};
use crate::{
    cli::RunOptions,
    control_plane::{ControlPlane, config::ControlPlaneConfig, store::StoreConfig},
    data_dir::{
        self,
        ephemeral::{self, EphemeralDir},
    },
    process::signals,
};

/// Runs the Job and returns the exit code for its result.
///
/// # Errors
///
/// Fails if the temporary control plane cannot be started, run or removed, or if `--attach` finds
/// no configured server.
pub async fn execute(options: RunOptions) -> anyhow::Result<ExitCode> {
    let interrupts = signals::listen_for_interrupts()?;
    if options.attach {
        let client = kubectl::load_default_client().await?;
        let namespace = options.namespace.unwrap_or_else(|| client.default_namespace().to_owned());
        let request = RunRequest { file: options.file, namespace, is_ephemeral_server: false };
        return Ok(ExitCode::from(run(client, request, interrupts).await));
    }
    let namespace = options.namespace.unwrap_or_else(|| "default".to_owned());
    let request = RunRequest { file: options.file, namespace, is_ephemeral_server: true };
    let base = data_dir::prepare(options.data_dir)?;
    ephemeral::collect_abandoned(&base).await;
    let ephemeral = EphemeralDir::new(&base)?;
    let config = ControlPlaneConfig {
        image_dir: base.join("images"),
        run_agent: true,
        registries: options.registries.to_config(),
        host_image: options.allow_host_image,
        rlimits: options.default_ulimit,
        ..ControlPlaneConfig::ephemeral(
            ephemeral.path().to_path_buf(),
            StoreConfig::Temporary,
            build_controller_options(&options.jobs),
        )
    };
    let mut control_plane = ControlPlane::start(config).await?;
    let client = control_plane.admin_client();
    let code = tokio::select! {
        biased;
        code = run(client, request, interrupts) => code,
        // A clean shutdown is no longer possible. The next run removes the leftovers.
        error = control_plane.wait_for_failure() => return Err(error),
    };
    control_plane.stop(true).await?;
    ephemeral.remove()?;
    Ok(ExitCode::from(code))
}

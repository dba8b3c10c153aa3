//! `piecework run`: a Job to its end without a server.
//!
//! In: a manifest. Out: its logs on stdout, progress on stderr, the Job's outcome as exit code (0 complete, 1 failed, 2 refused, 130
//! interrupted).
//! Never: leaves the ephemeral house's containers or directory behind.

use std::process::ExitCode;

use piecework_cli::run::{Request, run};

use super::{controller_options, verbs};
use crate::{
    cli::RunOptions,
    control_plane::{ControlPlane, config::Plan, store::StorePlan},
    data_dir::{
        self,
        ephemeral::{self, Ephemeral},
    },
    process::signals,
};

pub async fn execute(options: RunOptions) -> anyhow::Result<ExitCode> {
    let interrupts = signals::interrupts()?;
    if options.attach {
        let client = verbs::client().await?;
        let namespace = options.namespace.unwrap_or_else(|| client.default_namespace().to_owned());
        let request = Request { file: options.file, namespace, is_own_server: false };
        return Ok(ExitCode::from(run(client, request, interrupts).await));
    }
    let namespace = options.namespace.unwrap_or_else(|| "default".to_owned());
    let request = Request { file: options.file, namespace, is_own_server: true };
    let base = data_dir::prepare(options.data_dir)?;
    ephemeral::collect_abandoned(&base).await;
    let ephemeral = Ephemeral::new(&base)?;
    let plan = Plan {
        images: base.join("images"),
        agent: true,
        registries: options.registries.to_config(),
        host_image: options.allow_host_image,
        rlimits: options.default_ulimit,
        ..Plan::short_lived(ephemeral.path().to_path_buf(), StorePlan::Discarded, controller_options(&options.jobs))
    };
    let mut house = ControlPlane::start(plan).await?;
    let client = house.admin();
    let code = tokio::select! {
        biased;
        code = run(client, request, interrupts) => code,
        // Its other parts cannot be stopped in order then; the next run collects what is left.
        error = house.broken() => return Err(error),
    };
    house.stop(true).await?;
    ephemeral.remove()?;
    Ok(ExitCode::from(code))
}

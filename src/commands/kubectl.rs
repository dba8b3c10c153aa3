//! Connects the kubectl-style subcommands to a server.

use std::{process::ExitCode, time::Duration};

use anyhow::Context;
use kube::client::retry::RetryPolicy;

use crate::{
    client::{
        kubeconfig::{infer_config, load_config},
        retry,
    },
    data_dir,
};

/// The number of retries while the server is busy, as in kubectl.
const BUSY_RETRIES: u32 = 10;
/// The initial and maximum retry delay if the server sends no `Retry-After`.
const BUSY_BACKOFF: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(1)];

/// Runs a kubectl-style subcommand and returns its exit code.
///
/// # Errors
///
/// Fails if no server is configured.
pub async fn execute(verb: piecework_cli::Verb) -> anyhow::Result<ExitCode> {
    Ok(ExitCode::from(piecework_cli::run_verb(load_default_client().await?, verb).await))
}

/// Builds a client from `$KUBECONFIG`, the default data directory's kubeconfig, or the standard
/// locations, in that order.
///
/// # Errors
///
/// Fails if no valid configuration is found.
pub async fn load_default_client() -> anyhow::Result<kube::Client> {
    let has_kubeconfig_env = std::env::var_os("KUBECONFIG").is_some_and(|value| !value.is_empty());
    // There is no default directory without a home directory.
    let default = data_dir::default_path().ok().map(|directory| directory.join("kubeconfig"));
    let config = match default.filter(|file| !has_kubeconfig_env && file.exists()) {
        Some(file) => load_config(&file).await,
        None => infer_config().await,
    };
    let client = config.and_then(connect);
    client.context(
        "no server is configured: start `piecework server` and set KUBECONFIG to the path it \
         prints",
    )
}

/// Builds a client for interactive use. kube's default policy suits controllers and retries
/// silently for minutes.
///
/// # Errors
///
/// Fails if the configuration is invalid.
pub fn connect(config: kube::Config) -> anyhow::Result<kube::Client> {
    let [initial, max] = BUSY_BACKOFF;
    Ok(retry::build_client(config, RetryPolicy::new(initial, max, BUSY_RETRIES, true)?)?)
}

//! Reaches the temporary server of each `piecework run` in progress.

use piecework_cli::ServerFlags;
use piecework_explain::text::quote;

use super::{interactive, kubeconfig::load_config, print_note, selection};
use crate::data_dir::live_run::LiveRun;

/// Lists the runs that a command can see, newest first.
pub fn list_runs(flags: &ServerFlags) -> Vec<LiveRun> {
    selection::find_visible_data_dir(flags).map(|path| LiveRun::list(&path)).unwrap_or_default()
}

/// Builds a client for the temporary server of `run`.
pub async fn connect(run: &LiveRun) -> anyhow::Result<kube::Client> {
    let config = load_config(&run.directory.join("kubeconfig")).await?;
    interactive::connect_to_process(config, Some(run.info.pid.cast_signed()))
}

/// Tells the user of a command that looks elsewhere how to reach the objects of `run`.
pub fn point_to_objects(run: &LiveRun) {
    let kubeconfig = run.directory.join("kubeconfig");
    let kubeconfig = quote(&kubeconfig.to_string_lossy()).to_string();
    print_note(&format!("For the objects of {}, add --kubeconfig {kubeconfig}", run.describe()));
}

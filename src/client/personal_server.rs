//! Decides when a command starts the personal server.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
};

use kube::config::{Kubeconfig, KubeconfigError};
use piecework_apiserver::SignInError;
use piecework_cli::{JobQuery, ServerFlags};

use super::{
    kubeconfig::infer_config,
    local_jobs::LocalHistory,
    print_note,
    selection::{Source, find_data_dir},
};
use crate::{
    config::{self, Environment},
    personal::{
        self, format_command, launch,
        record::{ServerRecord, ServerState, read_state},
    },
    team::client::sign_in,
};

/// Starts the personal server unless another server is to get a submission, and returns whether it
/// did. `needs_this_host` is set if the Job cannot run on a cluster.
///
/// # Errors
///
/// Fails if the server cannot start.
pub async fn start_for_submission(
    flags: &ServerFlags,
    needs_this_host: bool,
    needs_gpus: bool,
    dependencies: &JobQuery,
) -> anyhow::Result<bool> {
    let Some(directory) = choose_directory(flags, needs_this_host, dependencies).await? else {
        return Ok(false);
    };
    if needs_gpus {
        launch::select_gpus(&directory).await?;
    }
    let is_started = launch::start(&directory).await?;
    if is_started {
        let _ = personal::locate_warning_file(&directory).map(std::fs::remove_file);
        print_note(&format!(
            "Started a personal server in {}. It exits when it has no work, or with {}.",
            directory.display(),
            format_command("--stop", &directory)
        ));
    }
    Ok(is_started)
}

async fn choose_directory(
    flags: &ServerFlags,
    needs_this_host: bool,
    dependencies: &JobQuery,
) -> anyhow::Result<Option<PathBuf>> {
    let directory = match Source::detect(flags) {
        Source::DataDirFlag => return Ok(flags.data_dir.clone().filter(|path| is_eligible(path))),
        // The choice of a server reports a broken configuration.
        Source::Default => find_data_dir(flags).map(personal::locate),
        Source::KubeconfigFlag | Source::Variable => None,
    };
    let Some(directory) = directory.filter(|path| is_eligible(path)) else { return Ok(None) };
    if read_state(&directory) == Some(ServerState::Active) {
        return Ok(Some(directory));
    }
    let has_team = matches!(sign_in().await, Ok(Some(_)) | Err(SignInError::Unavailable(_)));
    let has_other = has_team || (!needs_this_host && has_user_kubeconfig().await);
    if has_other && !has_job(&directory, dependencies) {
        return Ok(None);
    }
    launch::prepare_default_directory().map(Some)
}

/// Settings without a personal server mean that the user runs a server in another way.
pub(super) fn is_eligible(directory: &Path) -> bool {
    personal::is_allowed(directory)
        && (read_state(directory).is_some() || !config::has_file("server", &Environment::capture()))
}

/// A broken file counts too, so that it does not redirect a submission.
pub(super) async fn has_user_kubeconfig() -> bool {
    match Kubeconfig::read() {
        Ok(file) if file.current_context.as_deref().is_some_and(|name| !name.is_empty()) => true,
        Err(KubeconfigError::ReadConfig(error, _)) if error.kind() != ErrorKind::NotFound => true,
        // The command may run in a Pod.
        Ok(_) | Err(KubeconfigError::FindPath | KubeconfigError::ReadConfig(..)) => {
            infer_config().await.is_ok()
        }
        Err(_) => true,
    }
}

/// Returns whether `query` names a Job that was last submitted to the directory's personal server.
pub fn has_job(directory: &Path, query: &JobQuery) -> bool {
    let is_personal = read_state(directory).is_some_and(|state| state != ServerState::Manual);
    let Some(history) = LocalHistory::open(directory).filter(|_| is_personal) else { return false };
    query.jobs.iter().any(|job| {
        let found = history.find_job(job.namespace.as_deref().unwrap_or("default"), &job.name);
        found.ok().flatten().is_some_and(|job| {
            job.run_id.is_none() && matches!(history.find_later_submission(&job), Ok(None))
        })
    })
}

/// Starts the directory's personal server if it has died, because it may have left work. Returns
/// whether it runs again.
pub(super) async fn recover(directory: &Path) -> bool {
    let has_died =
        |record: ServerRecord| record.state == ServerState::Active && !record.is_running();
    if !ServerRecord::read(directory).is_some_and(has_died) {
        return false;
    }
    let result = launch::start(directory).await;
    print_note(&match &result {
        Ok(_) => "Your personal server had ended unexpectedly, and has been restarted.".into(),
        Err(error) => format!("Warning: unfinished Jobs are not being run: {error:#}"),
    });
    result.is_ok()
}

/// Explains why the directory's personal server does not run, if `server --stop` has ended it.
pub(super) fn describe_stop(directory: &Path) -> Option<String> {
    (read_state(directory) == Some(ServerState::Stopped)).then(|| {
        let command = format_command("--start", directory);
        format!("the personal server is stopped, so its unfinished Jobs wait for {command}")
    })
}

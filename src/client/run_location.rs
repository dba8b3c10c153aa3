//! Finds the `piecework run` in progress that a command means, and connects to its server.

use piecework_batch_api::history::JobOutcome;
use piecework_cli::{JobAccess, JobQuery, JobReference, ServerFlags};
use piecework_explain::text::quote;
use piecework_jobs::sweep::is_here;
use piecework_manifests::error::RunError;

use super::{
    interactive,
    job_location::{is_isolated, limit_lookup, request_job},
    kubeconfig::load_config,
    local_jobs::{LocalHistory, LocalJob},
    print_note, print_warning,
    selection::{self, Selection},
};
use crate::data_dir::live_run::LiveRun;

/// Lists the runs that a command can see, newest first.
pub fn list_runs(flags: &ServerFlags) -> Vec<LiveRun> {
    let data_dir = selection::find_data_dir(flags).filter(|_| !is_isolated(flags));
    data_dir.map(|path| LiveRun::list(&path)).unwrap_or_default()
}

/// Lists the local histories that a command can see, including those of runs with `--no-history`.
pub(super) fn list_histories(flags: &ServerFlags) -> Vec<LocalHistory> {
    let data_dir = selection::find_data_dir(flags).filter(|_| !is_isolated(flags));
    let shared = data_dir.as_deref().and_then(LocalHistory::open);
    list_runs(flags).iter().filter_map(open_scratch_history).chain(shared).collect()
}

/// Builds a client for the temporary server of `run`.
pub async fn connect(run: &LiveRun) -> anyhow::Result<kube::Client> {
    interactive::connect(load_config(&run.directory.join("kubeconfig")).await?)
}

/// Tells the user of a command that looks elsewhere how to reach the objects of `run`.
pub fn point_to_objects(run: &LiveRun) {
    let kubeconfig = run.directory.join("kubeconfig");
    let kubeconfig = quote(&kubeconfig.to_string_lossy()).to_string();
    print_note(&format!("For the objects of {}, add --kubeconfig {kubeconfig}", run.describe()));
}

/// Returns the run that has all the Jobs of `query`, and names it on stderr. Without one,
/// [`super::job_location::locate`] decides.
///
/// # Errors
///
/// Fails if that run is stopped, unless its records in the history are enough for the command.
pub async fn find_run(flags: &ServerFlags, query: &JobQuery) -> Result<Option<LiveRun>, RunError> {
    let mut runs = list_runs(flags);
    if runs.is_empty() || query.access == JobAccess::Purge {
        return Ok(None);
    }
    let mut positions = Vec::new();
    for reference in &query.jobs {
        positions.push(find_position(flags, &runs, reference).await);
    }
    positions.dedup();
    let [Some(position)] = positions[..] else { return Ok(None) };
    let run = runs.swap_remove(position);
    if !run.is_stopped() {
        let names = Vec::from_iter(query.jobs.iter().map(|job| job.format_title()));
        print_note(&format!("Using {} of {}.", names.join(", "), run.describe()));
        return Ok(Some(run));
    }
    let reads = matches!(query.access, JobAccess::Read | JobAccess::Outcome);
    if !reads || open_scratch_history(&run).is_some() {
        return Err(RunError::rejected(run.describe_stop()));
    }
    print_warning(&run.describe_stop());
    Ok(None)
}

/// Returns which of `runs` has the Job that was started last under a name.
async fn find_position(
    flags: &ServerFlags,
    runs: &[LiveRun],
    reference: &JobReference,
) -> Option<usize> {
    let shared = LocalHistory::open(&selection::find_data_dir(flags)?);
    let namespace = reference.namespace.as_deref().unwrap_or("default");
    let job = (runs.iter().filter_map(open_scratch_history).chain(shared.clone()))
        .filter_map(|history| history.find_job(namespace, &reference.name).ok()?)
        .max_by_key(|job| (is_here(job.directory.as_deref()), job.started_at))?;
    let position = runs.iter().position(|run| Some(&run.info.id) == job.run_id.as_ref())?;
    // Once the Job has finished, the run's server is about to stop, so the history is read instead.
    if job.outcome != JobOutcome::Active && open_scratch_history(&runs[position]).is_none() {
        return None;
    }
    let is_superseded = job.metadata.uid != reference.name
        && (shared.is_some_and(|all| !matches!(all.find_later_submission(&job), Ok(None)))
            || may_server_have_later(flags, reference, &job).await);
    (!is_superseded).then_some(position)
}

/// A server that cannot be asked must not keep the user from a run.
pub(super) async fn may_server_have_later(
    flags: &ServerFlags,
    reference: &JobReference,
    local: &LocalJob,
) -> bool {
    let Ok(Selection::Server(server)) = selection::select(flags).await else { return false };
    let found = limit_lookup(request_job(&server, reference)).await.ok().flatten();
    found.is_some_and(|job| job.uid != local.metadata.uid && job.supersedes(local) != Some(false))
}

/// Returns the history of a run with `--no-history`, which ends with it.
fn open_scratch_history(run: &LiveRun) -> Option<LocalHistory> {
    LocalHistory::open(&run.directory)
}

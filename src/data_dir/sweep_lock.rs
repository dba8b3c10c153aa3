//! Lets only one command at a time continue a sweep. Temporary servers cannot see each other's
//! Jobs, and share only their data directory (ADR 0066).

use std::{
    fs::{File, TryLockError},
    io,
    path::Path,
    time::Duration,
};

use piecework_cli::submission::Workload;
use piecework_content::Digest;
use piecework_jobs::submit::request::SubmitRequest;
use piecework_manifests::error::RunError;
use tokio::time::{Instant, sleep};

use crate::client::print_note;

const DIRECTORY: &str = "sweeps";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long `submit` waits, which is enough for another submission.
const DETACHED_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits for the lock of the sweep that `workload` continues, if any. Closing the file releases it.
///
/// # Errors
///
/// Fails if the file cannot be locked, or if a detached command would have to wait for a run.
pub async fn acquire(
    data_dir: &Path,
    workload: &Workload,
    request: &SubmitRequest,
) -> Result<Option<File>, RunError> {
    let Some((name, directory)) = workload.find_continued_sweep() else { return Ok(None) };
    let namespace = &request.namespace;
    let is_detached = request.detach;
    let locks = data_dir.join(DIRECTORY);
    let path = locks.join(Digest::of(format!("{namespace}/{name}/{directory}").as_bytes()).hex());
    let describe = |error: io::Error| {
        RunError::rejected(format!("cannot lock job/{name} in {}: {error}", locks.display()))
    };
    piecework_fs::private::make_directory(&locks).map_err(describe)?;

    let problem = format!("another command is running job/{name}");
    let mut note = (!is_detached).then(|| format!("{problem}; waiting for it to finish"));
    let start = Instant::now();
    loop {
        match piecework_history::try_lock_file(&path) {
            Ok(file) => return Ok(Some(file)),
            Err(TryLockError::Error(error)) => return Err(describe(error)),
            Err(TryLockError::WouldBlock) if is_detached && start.elapsed() > DETACHED_TIMEOUT => {
                return Err(RunError::rejected(format!("{problem}; repeat this one afterwards")));
            }
            Err(TryLockError::WouldBlock) => note.take().iter().for_each(|note| print_note(note)),
        }
        sleep(POLL_INTERVAL).await;
    }
}

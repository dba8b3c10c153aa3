//! Decides when a personal server has nothing left to do.

use std::{fs, io, path::Path, time::Duration};

use k8s_openapi::api::{
    batch::v1::{CronJob, Job},
    core::v1::Pod,
};
use kube::{ResourceExt, api::ListParams};
use piecework_client::Api;
use piecework_jobs::object::status::determine_outcome;

use super::{LOG_FILE, USE_LOCK, open_for_append, record};

/// The server exits when two checks in a row find no work and no command.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A longer log replaces `server.log.1`.
const MAX_LOG_BYTES: u64 = 1 << 20;

/// Resolves when the server may exit. Commands then wait until this process has ended.
pub async fn wait(client: &kube::Client, data_dir: &Path) {
    let mut was_idle = false;
    let mut busy_job = None;
    loop {
        let _ = rotate_log(data_dir);
        tokio::time::sleep(CHECK_INTERVAL).await;
        // No command could reach or stop a server whose directory has been deleted or moved.
        if matches!(data_dir.join(record::FILE).try_exists(), Ok(false)) {
            return;
        }
        // The lock comes first, or a command could submit between the check and the exit.
        let lock = open_for_append(&data_dir.join(USE_LOCK)).ok();
        let is_unused = lock.as_ref().is_none_or(|lock| lock.try_lock().is_ok());
        let is_idle = is_unused && check(client, &mut busy_job).await.unwrap_or(false);
        if is_idle && was_idle {
            return std::mem::forget(lock);
        }
        was_idle = is_idle;
    }
}

/// Returns whether the server is known to have no schedule, unfinished Job or running Pod.
pub async fn is_idle(client: &kube::Client) -> bool {
    check(client, &mut None).await.unwrap_or(false)
}

/// Like [`is_idle`], but lists nothing while the `busy_job` that the last check found is not done.
async fn check(client: &kube::Client, busy_job: &mut Option<Job>) -> kube::Result<bool> {
    // A finalizer stands for a notice or a webhook that is still to be delivered.
    let is_busy = |job: &Job| determine_outcome(job).is_none() || !job.finalizers().is_empty();
    if let Some(job) = busy_job.take() {
        let jobs = Api::<Job>::namespaced(client.clone(), &job.namespace().unwrap_or_default());
        *busy_job = jobs.get_opt(&job.name_any()).await?.filter(is_busy);
    }
    let one = ListParams::default().limit(1);
    let active = one.clone().fields("status.phase!=Succeeded,status.phase!=Failed");
    if busy_job.is_some()
        || !Api::<CronJob>::all(client.clone()).list(&one).await?.items.is_empty()
        || !Api::<Pod>::all(client.clone()).list(&active).await?.items.is_empty()
    {
        return Ok(false);
    }
    let jobs = Api::<Job>::all(client.clone()).list(&ListParams::default()).await?;
    *busy_job = jobs.items.into_iter().find(is_busy);
    Ok(busy_job.is_none())
}

/// Copies the log instead of renaming it, because it is the standard error of several processes.
pub(super) fn rotate_log(data_dir: &Path) -> io::Result<()> {
    let path = data_dir.join(LOG_FILE);
    if path.metadata()?.len() > MAX_LOG_BYTES {
        let _ = fs::copy(&path, path.with_extension("log.1"));
        open_for_append(&path)?.set_len(0)?;
    }
    Ok(())
}

//! Stores the files of an item whose runner was killed before it could hand them over.
//!
//! The agent reads files that the item controls, so it follows no symbolic link. A container's
//! working directory is a separate mount, and cannot have hard links to other files. That of a host
//! process can, and is therefore read with the item's own user ID.

use std::{
    fs::File,
    io,
    os::{fd::AsRawFd, unix::fs::OpenOptionsExt},
    path::Path,
};

use k8s_openapi::api::core::v1::Pod;
use piecework_batch_api::files::{COLLECT_ANNOTATION, WORK_DIRECTORY, parse_patterns};
use piecework_runner::handover::{
    OUTBOX_FILE, PendingItem, REQUEST_FILE, RESPONSE_FILE, Response, open, read_number,
    write_number, write_response,
};
use piecework_runtime::account::run_as;
use piecework_snapshot::{Error, Patterns};
use tokio::{sync::watch, time::sleep};

use super::outbox::store;
use crate::{
    context::{Context, events},
    host::disk,
    limits::{SALVAGE_TIMEOUT, SHUTDOWN_REPORT_TIMEOUT},
    pod::spec,
    volumes::{
        host_directory::{self, DirectoryRecord},
        host_paths,
    },
};

/// Stores the files that the Pod's killed runner has left, and writes the response that the runner
/// would have got. A failure is published as an Event.
pub async fn store_remains(context: &Context, pod: &Pod, mut is_exiting: watch::Receiver<bool>) {
    // A deletion with a shortened grace period is urgent, so do not delay it.
    if spec::grace_period(pod).as_secs() < spec::termination_grace_seconds(pod) {
        return;
    }
    let shutdown = async {
        drop(is_exiting.wait_for(|is_set| *is_set).await);
        sleep(SHUTDOWN_REPORT_TIMEOUT).await;
    };
    let result = tokio::select! {
        biased;
        result = store_pending(context, pod) => result,
        () = sleep(SALVAGE_TIMEOUT) => Err(io::Error::from(io::ErrorKind::TimedOut)),
        () = shutdown => Err(io::Error::other("the agent is stopping")),
    };
    if let Err(error) = result {
        let message = format!("Failed to store the files of the killed item: {error}");
        events::publish_warning(context, pod, None, "FailedTransfer", message);
    }
}

async fn store_pending(context: &Context, pod: &Pod) -> io::Result<()> {
    let directory = context.paths.batch(pod.metadata.uid.as_deref().unwrap_or_default());
    let requests = match open(&directory, REQUEST_FILE) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        result => result?,
    };
    let item = PendingItem::read(&requests)?;
    let responses = open(&directory, RESPONSE_FILE)?;
    if item.number <= read_number(&responses)? {
        return Ok(());
    }
    let permit = context.permits.acquire_outbox(pod).await;
    let Some(bundle) = build_bundle(context, pod, item).await? else { return Ok(()) };
    drop(permit);
    // A full store is not retried, because waiting for room would delay a cancellation.
    let root = store(context, pod, bundle, Error::is_transient).await.map_err(io::Error::other)?;
    let write = move || {
        // Update both files. If their numbers differed, a restarted container would seem to have
        // made a request.
        write_number(&requests, item.number)?;
        write_response(&responses, item.number, Response::Stored(root))?;
        responses.sync_data()
    };
    disk::run_blocking(write).await?
}

/// Returns `None` if the item has no files to collect.
async fn build_bundle(context: &Context, pod: &Pod, item: PendingItem) -> io::Result<Option<File>> {
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let texts = spec::find_annotation(pod, COLLECT_ANNOTATION).map(parse_patterns).transpose();
    let patterns = Patterns::new_or_all(texts.map_err(io::Error::other)?.as_deref());
    let patterns = patterns.map_err(io::Error::other)?;
    let shared = context.paths.batch(uid);
    let work = context.paths.work(uid);
    let on_host = host_directory::load(&context.paths.volumes(uid));
    let member = on_host.as_ref().and_then(|record| record.account.clone());
    let build = move || -> io::Result<Option<File>> {
        open(&shared, OUTBOX_FILE)?.set_len(0)?;
        let bundle = tempfile::tempfile_in(&shared)?;
        let (user, parent) = match on_host {
            Some(DirectoryRecord { path, account }) => {
                let parent = run_as(account.as_ref(), || open_directory(&path))??;
                (account.or(host_directory::find_owner(&parent.metadata()?)), parent)
            }
            None => (None, open_directory(&work)?),
        };
        run_as(user.as_ref(), || copy_changes(&parent, &patterns, item, bundle))?
    };
    host_paths::run_blocking(member.as_ref(), build).await?
}

fn open_directory(path: &Path) -> io::Result<File> {
    File::options().read(true).custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW).open(path)
}

fn copy_changes(
    parent: &File,
    patterns: &Patterns,
    item: PendingItem,
    bundle: File,
) -> io::Result<Option<File>> {
    let (_, name) = WORK_DIRECTORY.rsplit_once('/').unwrap_or_default();
    let directory = format!("/proc/self/fd/{}/{name}", parent.as_raw_fd());
    let found =
        patterns.select(Path::new(&directory), &mut |_, now| now.ctime > item.pristine_ctime);
    let selection = found.map_err(io::Error::other)?.selection;
    if selection.entries().is_empty() {
        return Ok(None);
    }
    let space = rustix::fs::fstatvfs(&bundle)?;
    if selection.size() > space.f_bavail.saturating_mul(space.f_frsize) / 2 {
        return Err(io::Error::other("they exceed half of the node's free space"));
    }
    selection.write_bundle(&bundle)?;
    Ok(Some(bundle))
}

//! Stores the files that a runner hands over (see [`piecework_runner::handover`]).
//!
//! The container can write anything to its outbox, which only ever becomes content of its own
//! namespace.

use std::{fs::File, io, path::Path, sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::Pod;
use piecework_content::Digest;
use piecework_runner::handover::{
    OUTBOX_FILE, REQUEST_FILE, RESPONSE_FILE, Response, is_waiting_for_space, lengthen_pause, open,
    read_number, write_response,
};
use piecework_snapshot::{Bundle, Error, store_bundle};
use tokio::time::timeout;

use super::{open_store, repeat_warning, retry};
use crate::{
    batch::{charges, history::job_pod::find_job_uid, journal},
    context::Context,
    host::disk,
    limits::TRANSFER_RETRY_CAP,
};

const DISK_FULL: &str = "Failed to store the collected files; retrying: the disk of the node's \
                         data directory has no room for a copy of them; free some space there";

/// Answers the requests of the Pod's runner.
pub async fn serve(context: &Context, pod: &Pod) -> ! {
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let directory = context.paths.batch(uid);
    loop {
        if let Err(error) = answer_next(context, pod, &directory).await {
            tracing::warn!(uid, %error, "failed to take an item's files; retrying");
            tokio::time::sleep(TRANSFER_RETRY_CAP).await;
        }
    }
}

async fn answer_next(context: &Context, pod: &Pod, directory: &Path) -> io::Result<()> {
    let requests = open(directory, REQUEST_FILE)?;
    let responses = open(directory, RESPONSE_FILE)?;
    let requests = Arc::new(requests);
    let answered = read_number(&responses)?;
    let mut number = answered;
    let mut pause = Duration::ZERO;
    while number == answered {
        pause = lengthen_pause(pause);
        tokio::time::sleep(pause).await;
        let file = Arc::clone(&requests);
        let read = move || (read_number(&file), is_waiting_for_space(&file));
        let (latest, is_waiting) = disk::run_blocking(read).await?;
        number = latest?;
        if is_waiting {
            let _ = timeout(TRANSFER_RETRY_CAP, repeat_warning(context, pod, DISK_FULL)).await;
        }
    }
    let should_retry = |error: &Error| error.is_transient() || error.is_store_full();
    let outbox = open(directory, OUTBOX_FILE)?;
    charges::note_handover(&context.paths, pod, outbox.metadata()?.len());
    let stored = store(context, pod, outbox, should_retry).await;
    let response =
        stored.map_or_else(|error| Response::Failed(error.to_string()), Response::Stored);
    // A batch's journal also has the digest, so only a single item needs this file synced.
    let needs_sync = journal::find_container(pod).is_none();
    let write = move || {
        write_response(&responses, number, response)?;
        if needs_sync { responses.sync_data() } else { Ok(()) }
    };
    disk::run_blocking(write).await?
}

pub(super) async fn store(
    context: &Context,
    pod: &Pod,
    outbox: File,
    should_retry: fn(&Error) -> bool,
) -> Result<Digest, Error> {
    let blobs = open_store(context, pod);
    let transfer = || async {
        // Released between attempts, so that files without room do not hold up those that fit.
        let _permit = context.permits.acquire_outbox(pod).await;
        let file = outbox.try_clone();
        let bundle = disk::run_blocking(move || Bundle::open(file?)).await;
        let bundle = Arc::new(bundle.flatten().map_err(piecework_content::Error::Io)?);
        let stored = store_bundle(bundle, &blobs).await?;
        // Protect the files from garbage collection, because the report that refers to them can be
        // delayed for any length of time.
        if let Some(job_uid) = find_job_uid(pod) {
            blobs.hold(job_uid, &stored.root).await?;
        }
        Ok(stored.root)
    };
    retry(context, pod, "store the collected files", should_retry, transfer).await
}

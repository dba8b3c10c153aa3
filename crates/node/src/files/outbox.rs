//! Stores the files that a runner hands over (see [`piecework_runner::handover`]).
//!
//! The container can write anything to its outbox, which only ever becomes content of its own
//! namespace.

use std::{
    convert::Infallible, fs::File, io, os::unix::fs::OpenOptionsExt, path::Path, sync::Arc,
    time::Duration,
};

use k8s_openapi::api::core::v1::Pod;
use piecework_runner::handover::{
    OUTBOX_FILE, RECEIPT_FILE, REQUEST_FILE, Receipt, lengthen_pause, read_number, read_receipt,
    write_receipt,
};
use piecework_snapshot::{Bundle, store_bundle};

use super::{open_store, retry};
use crate::{
    batch, context::Context, history::job_pod::find_job_uid, host::disk, limits::TRANSFER_RETRY_CAP,
};

/// Returns the root of an item's files if they are the last that were stored. `position` is its
/// place in the batch, or else its container's restart count. Blocking.
pub fn find_stored(directory: &Path, position: u32) -> Option<String> {
    let receipt = read_receipt(&open(directory, RECEIPT_FILE).ok()?, position + 1).ok()??;
    receipt.ok().map(String::from)
}

/// Answers the requests of the Pod's runner.
pub async fn serve(context: &Context, pod: &Pod) -> Infallible {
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
    let (requests, receipts) = (open(directory, REQUEST_FILE)?, open(directory, RECEIPT_FILE)?);
    let (requests, answered) = (Arc::new(requests), read_number(&receipts)?);
    let (mut number, mut pause) = (answered, Duration::ZERO);
    while number == answered {
        pause = lengthen_pause(pause);
        tokio::time::sleep(pause).await;
        let file = Arc::clone(&requests);
        number =
            disk::run_blocking(move || read_number(&file)).await.map_err(io::Error::other)??;
    }
    let _permit = context.permits.acquire_outbox(pod).await;
    let receipt = store(context, pod, open(directory, OUTBOX_FILE)?).await;
    // The journal of a batch has each root in the same record as the exit.
    let needs_sync = batch::find_container(pod).is_none();
    let write = move || {
        write_receipt(&receipts, number, receipt)?;
        if needs_sync { receipts.sync_data() } else { Ok(()) }
    };
    disk::run_blocking(write).await.map_err(io::Error::other)?
}

pub(super) async fn store(context: &Context, pod: &Pod, outbox: File) -> Receipt {
    let bundle = disk::run_blocking(move || Bundle::open(outbox)).await?;
    let bundle = Arc::new(bundle.map_err(|error| error.to_string())?);
    let blobs = open_store(context, pod);
    let transfer = || async {
        let stored = store_bundle(Arc::clone(&bundle), &blobs).await?;
        // The report that names the root can be delayed for any length of time.
        if let Some(job_uid) = find_job_uid(pod) {
            blobs.hold(job_uid, &stored.root).await?;
        }
        Ok::<_, piecework_snapshot::Error>(stored)
    };
    let stored = retry(context, pod, "store the collected files", transfer).await;
    stored.map(|stored| stored.root).map_err(|error| error.to_string())
}

pub(super) fn open(directory: &Path, name: &str) -> io::Result<File> {
    // A lease on the file would otherwise block the call.
    File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open(directory.join(name))
}

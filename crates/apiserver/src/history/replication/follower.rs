//! The task that copies one peer's changes into the local archive.

use std::{io::Write, sync::Arc};

use http::StatusCode;
use http_body_util::{BodyExt, Limited};
use piecework_history::{Archive, ChangeBatch, MissingOutput};
use piecework_telemetry::format_error_chain;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    CATCH_UP_TIMEOUT, PULL_INTERVAL,
    client::{PEER_TIMEOUT, PeerClient, PeerResult},
};
use crate::history::executor::{ArchiveExecutor, Pool};

/// The largest accepted batch of changes, in bytes.
const MAX_BATCH_BYTES: usize = 64 << 20;

/// When the last pull started, or why the local archive is behind.
type Progress = Result<Option<Instant>, String>;

pub(super) struct Follower {
    pub(super) client: PeerClient,
    progress: watch::Sender<Progress>,
    wake: Arc<Notify>,
    _task: AbortOnDropHandle<()>,
}

impl Follower {
    pub(super) fn spawn(client: PeerClient, executor: Arc<ArchiveExecutor>) -> Self {
        let (progress, wake) = (watch::Sender::new(Ok(None)), Arc::new(Notify::new()));
        let task = tokio::spawn(run(client.clone(), executor, progress.clone(), wake.clone()));
        Follower { client, progress, wake, _task: AbortOnDropHandle::new(task) }
    }

    /// Waits for a pull that starts after this call, or returns a warning.
    pub(super) async fn catch_up(&self) -> Option<String> {
        let (now, mut progress) = (Some(Instant::now()), self.progress.subscribe());
        self.wake.notify_one();
        let settled = progress.wait_for(|progress| !matches!(progress, Ok(start) if *start < now));
        let reason = match timeout(CATCH_UP_TIMEOUT, settled).await {
            Ok(Ok(progress)) => progress.clone().err()?,
            _ => {
                let reason = "copying from it has not finished".to_owned();
                self.progress.send_modify(|progress| *progress = Err(reason.clone()));
                reason
            }
        };
        Some(format!(
            "recent history of the server at {} may be missing: {reason}",
            self.client.address
        ))
    }

    /// Asks the peer to catch up. If this fails, it does so with its next periodic pull.
    pub(super) async fn request_pull(&self) {
        if self.progress.borrow().is_ok() {
            let _ = self.client.get("pull", &[]).await;
        }
    }
}

async fn run(
    client: PeerClient,
    executor: Arc<ArchiveExecutor>,
    progress: watch::Sender<Progress>,
    wake: Arc<Notify>,
) {
    let mut was_failing = false;
    loop {
        let start = Instant::now();
        let result = pull(&client, &executor).await.map_err(|error| format_error_chain(&*error));
        if let Err(error) = &result
            && !was_failing
        {
            tracing::warn!(server = %client.address, error, "failed to copy history; will retry");
        }
        was_failing = result.is_err();
        progress.send_modify(|progress| *progress = result.map(|()| Some(start)));
        let _ = timeout(PULL_INTERVAL, wake.notified()).await;
    }
}

async fn pull(client: &PeerClient, executor: &ArchiveExecutor) -> PeerResult<()> {
    loop {
        let peer = client.server_id.clone();
        let cursor = executor.run(Pool::Read, move |archive| archive.load_cursor(&peer)).await?;
        let query = [("archive", cursor.archive.as_str()), ("after", &cursor.seq.to_string())];
        let body = Limited::new(client.get("changes", &query).await?.into_body(), MAX_BATCH_BYTES);
        let json = timeout(PEER_TIMEOUT, body.collect()).await??.to_bytes();
        let batch: ChangeBatch =
            crate::offload::compute(json.len(), || serde_json::from_slice(&json))?;
        let (next, more) = (batch.next.clone(), batch.more);
        if next == cursor {
            return Ok(());
        }
        let apply = move |archive: &Archive| archive.apply_changes(&batch);
        for output in executor.run(Pool::Upload, apply).await? {
            copy_output(client, executor, output).await?;
        }
        let peer = client.server_id.clone();
        executor
            .run(Pool::Write, move |archive| archive.advance_cursor(&peer, &cursor, &next))
            .await?;
        if !more {
            return Ok(());
        }
    }
}

/// Fails if either side has removed the output since the batch was read. The repeated batch then no
/// longer asks for it.
async fn copy_output(
    client: &PeerClient,
    executor: &ArchiveExecutor,
    output: MissingOutput,
) -> PeerResult<()> {
    let MissingOutput { job_uid, mut attempt } = output;
    let mut response =
        client.get("output", &[("job", &job_uid), ("attempt", &attempt.id())]).await?;
    let create = move |archive: &Archive| archive.create_output(&job_uid);
    let mut writer = executor.run(Pool::Upload, create).await?;
    if response.status() == StatusCode::NO_CONTENT {
        attempt.output = piecework_api::history::OutputState::Lost;
    }
    while let Some(frame) = timeout(PEER_TIMEOUT, response.body_mut().frame()).await? {
        let chunk = frame?.into_data().unwrap_or_default();
        let write = move |_: &Archive| Ok(writer.write_all(&chunk).map(|()| writer)?);
        writer = executor.run(Pool::Upload, write).await?;
    }
    Ok(executor.run(Pool::Upload, move |_| writer.commit(attempt)).await?)
}

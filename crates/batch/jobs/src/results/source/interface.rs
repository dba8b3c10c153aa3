//! What each source provides. The module `tests` checks all of them against the same cases.

use std::sync::Arc;

use async_trait::async_trait;
use futures::stream::BoxStream;
use jiff::Timestamp;
use piecework_batch_api::{
    history::AttemptEntry,
    items::{ItemChanges, ItemRow},
};
use piecework_client::untyped::Failure;

use super::chunk::{ChunkStream, Offset};

/// The changes of a Job's rows. The last one has `has_ended`, and not `has_more`.
pub type Changes = BoxStream<'static, Result<ItemChanges, Failure>>;

/// Selects a form of an attempt's output. The default is the exact bytes of both streams.
#[derive(Debug, Clone, Copy, Default)]
pub struct ReadOptions {
    /// Leaves out earlier lines.
    pub since: Option<Timestamp>,
    /// Starts each line with its time.
    pub timestamps: bool,
    /// Puts the lines of stderr among those of stdout. A kubelet always does.
    pub merges_streams: bool,
    /// Leaves out all but this many of the lines so far. It needs `merges_streams`.
    pub tail_lines: Option<usize>,
    /// Lets the node free what has been delivered, if the item would otherwise wait for room.
    pub consumes: bool,
}

impl ReadOptions {
    /// Returns whether the bytes are those that an attempt's checksum describes.
    pub(super) fn is_exact(&self) -> bool {
        self.since.is_none() && !self.timestamps
    }
}

/// One request for an attempt's output.
#[derive(Clone)]
pub(super) struct OutputRequest {
    pub entry: AttemptEntry,
    pub is_running: bool,
    /// Whether to continue until the attempt ends.
    pub follows: bool,
    /// What the reader already has, which the response leaves out.
    pub offset: Offset,
    /// A source applies only `since`, `timestamps` and `consumes`.
    pub options: ReadOptions,
}

/// Where the rows and the output of one Job come from.
#[async_trait]
pub(super) trait Source: Send + Sync {
    /// Returns the rows of the first of `indexes`, in ascending order.
    async fn list_rows(&self, indexes: &[u32]) -> Result<Vec<ItemRow>, Failure>;

    /// Streams the rows that have attempts, and then each change until the Job has ended.
    fn watch_rows(self: Arc<Self>, with_running: bool) -> Changes;

    /// Sends one request. The caller repeats it, with a later offset, if the stream breaks.
    async fn open_output(&self, request: &OutputRequest) -> Result<ChunkStream, Failure>;

    /// Returns whether output outlasts its Pod.
    fn stores_output(&self) -> bool;

    /// Returns whether the nodes are kubelets. Their logs have one stream, mark no gaps, and send
    /// nothing while the container is quiet.
    fn reads_kubelets(&self) -> bool;
}

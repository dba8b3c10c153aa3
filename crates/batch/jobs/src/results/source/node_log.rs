//! Reads an attempt's output from its node: the container's log, or one item of a runner's journal.

use futures::{
    AsyncBufRead, AsyncBufReadExt, AsyncReadExt, StreamExt, TryStreamExt, io::Cursor, stream,
};
use k8s_openapi::api::core::v1::Pod;
use piecework_batch_api::{attempts::derive_attempts, history::Attempt};
use piecework_client::{
    path::object_path,
    untyped::{ApiClient, Failure, append_query, describe_request_error},
};
use piecework_logs::{OFFSET_RECORD, Stream};

use super::{
    chunk::{self, ByteStream, Chunk, ChunkStream, Offset},
    interface::OutputRequest,
};
use crate::{limits::MAX_LOG_LINE_BYTES, object::requests::decode};

/// The log endpoints of the Pods in one namespace.
#[derive(Clone)]
pub(super) struct NodeLogs {
    pub client: ApiClient,
    pub namespace: String,
    pub are_kubelets: bool,
}

impl NodeLogs {
    /// Opens the log of a container. Fails with a 404 if it is gone.
    pub async fn open_log(&self, request: &OutputRequest) -> Result<ChunkStream, Failure> {
        let OutputRequest { entry, follows, offset, options, .. } = request;
        let attempt = &entry.attempt;
        let is_previous = self.are_kubelets && self.has_restarted(attempt).await?;
        let can_resume = !self.are_kubelets && options.is_exact() && *offset != Offset::default();
        let known = if can_resume { count_bytes(*offset).to_string() } else { String::new() };
        let query = [
            ("offset", known.as_str()),
            ("previous", format_flag(is_previous)),
            ("follow", format_flag(*follows && !is_previous)),
            ("attempt", &attempt.restart.to_string()),
            // The node keeps rotated files while this reader lags.
            ("whole", "true"),
            ("sinceTime", &options.since.map(|time| time.to_string()).unwrap_or_default()),
            ("timestamps", format_flag(options.timestamps)),
        ];
        let mut body = self.client.open_stream(&self.build_path(attempt, &query)).await?;
        let mut first_line = Vec::new();
        if !self.are_kubelets {
            let mut head = (&mut body).take(MAX_LOG_LINE_BYTES as u64);
            head.read_until(b'\n', &mut first_line).await.map_err(describe_read_error)?;
        }
        // An older node starts at the beginning again.
        let has_resumed = can_resume && first_line == OFFSET_RECORD.as_bytes();
        // A kubelet sends both streams as text, even if it has joined a piecework server.
        let has_records =
            piecework_logs::parse(&first_line).is_some_and(|line| line.timestamp().is_some());
        let log = stream_bytes(Cursor::new(first_line).chain(body));
        let chunks = match has_records {
            true => chunk::decode(log, options.since, options.timestamps),
            false => log.map_ok(|bytes| Chunk::Data(Stream::Stdout, bytes)).boxed(),
        };
        Ok(if has_resumed { chunks } else { chunk::skip(chunks, *offset) })
    }

    /// Returns whether the attempt's container has been started again. A kubelet ignores the
    /// parameter `attempt`, and serves only the current log and the previous one.
    async fn has_restarted(&self, attempt: &Attempt) -> Result<bool, Failure> {
        if attempt.has_succeeded() {
            return Ok(false);
        }
        let pod = self.client.get(&object_path::<Pod>(&self.namespace, &attempt.pod)).await?;
        let found = derive_attempts(&decode(&pod)?).into_iter().find(|found| {
            (&found.attempt.container, found.attempt.restart)
                == (&attempt.container, attempt.restart)
        });
        let gone = || Failure::NotFound(format!("pod/{} no longer has this log", attempt.pod));
        Ok(found.ok_or_else(gone)?.is_previous)
    }

    /// Opens an item in a journal. Fails with a 404 if the journal is gone, as it is soon after its
    /// items are recorded.
    pub async fn open_journal(&self, request: &OutputRequest) -> Result<ChunkStream, Failure> {
        let options = request.options;
        if !options.is_exact() {
            return Ok(chunk::skip(self.request_journal(request, 0).await?, request.offset));
        }
        let offset = count_bytes(request.offset);
        let response = self.request_journal(request, offset).await?;
        if !options.consumes {
            return Ok(response);
        }
        // The offset of a request tells the node what it may free. The node ends a response to ask
        // for that, so only a response without output is the end.
        let state = (self.clone(), request.clone(), response, offset, offset);
        let chunks = stream::try_unfold(state, |state| async move {
            let (node, request, mut response, mut confirmed, mut offset) = state;
            loop {
                match response.try_next().await? {
                    Some(chunk) => {
                        if let Chunk::Data(_, bytes) = &chunk {
                            offset += bytes.len() as u64;
                        }
                        return Ok(Some((chunk, (node, request, response, confirmed, offset))));
                    }
                    None if offset == confirmed => return Ok(None),
                    None => {
                        confirmed = offset;
                        response = node.request_journal(&request, offset).await?;
                    }
                }
            }
        });
        Ok(chunks.boxed())
    }

    async fn request_journal(
        &self,
        OutputRequest { entry, follows, options, .. }: &OutputRequest,
        offset: u64,
    ) -> Result<ChunkStream, Failure> {
        let attempt = &entry.attempt;
        let query = [
            ("follow", format_flag(*follows)),
            ("attempt", &format!("{}.{}", attempt.restart, attempt.index.unwrap_or(0))),
            ("consume", format_flag(options.consumes)),
            ("offset", &offset.to_string()),
        ];
        let body = self.client.open_stream(&self.build_path(attempt, &query)).await?;
        Ok(chunk::decode(stream_bytes(body), options.since, options.timestamps))
    }

    fn build_path(&self, attempt: &Attempt, query: &[(&str, &str)]) -> String {
        let path = format!("{}/log", object_path::<Pod>(&self.namespace, &attempt.pod));
        let container = [("container", attempt.container.as_str())];
        append_query(&path, &[&container, query, &[("format", "cri"), ("packed", "true")]].concat())
    }
}

fn count_bytes([stdout, stderr]: Offset) -> u64 {
    stdout + stderr
}

/// An empty value leaves the parameter out.
fn format_flag(is_set: bool) -> &'static str {
    if is_set { "true" } else { "" }
}

fn stream_bytes(body: impl AsyncBufRead + Send + Unpin + 'static) -> ByteStream {
    let pieces = stream::try_unfold(body, |mut body| async move {
        let bytes = body.fill_buf().await.map_err(describe_read_error)?.to_vec();
        body.consume_unpin(bytes.len());
        Ok((!bytes.is_empty()).then_some((bytes, body)))
    });
    pieces.boxed()
}

fn describe_read_error(error: std::io::Error) -> Failure {
    Failure::Connection(format!(
        "failed to read the log stream: {}",
        describe_request_error(&error)
    ))
}

//! Judges whether a kubelet's log is whole if no launcher has marked its start.
//!
//! A kubelet serves only what was written since the last rotation. A log therefore counts as whole
//! only if it begins when its container started, or was read from then on and stayed small.

use futures::{StreamExt, TryStreamExt, stream};
use jiff::{SignedDuration, Timestamp};
use piecework_api::history::Attempt;
use piecework_client::untyped::{ApiClient, Failure};

use super::stream::{Chunk, Gap, OutputStream, ReadOptions, request_log};
use crate::submit::preflight::is_piecework;

/// The kubelet's default `containerLogMaxSize`.
const ROTATION_BYTES: usize = 10 << 20;
/// What a log file adds to each line: its time, stream and tag.
const LINE_OVERHEAD_BYTES: usize = 45;
/// How soon the first line must follow the start, which a Pod's status rounds down to a second.
const MAX_FIRST_LINE_DELAY: SignedDuration = SignedDuration::from_secs(2);
/// How soon a reader must open the log. It has to wait for the Pod's status first.
const MAX_OPEN_DELAY: SignedDuration = SignedDuration::from_secs(5);

/// A live log that is being read from its beginning.
pub(super) struct UnmarkedLog {
    pub client: ApiClient,
    pub namespace: String,
    pub attempt: Attempt,
    pub is_previous: bool,
    pub opened_at: Timestamp,
}

impl UnmarkedLog {
    /// Ends the log's `output` with [`Gap::Unverified`] unless it counts as whole.
    pub fn verify(self, output: OutputStream) -> OutputStream {
        stream::try_unfold(Some((Box::new(self), output, 0_usize)), |state| async move {
            let Some((log, mut output, mut size)) = state else { return Ok::<_, Failure>(None) };
            let Some(chunk) = output.try_next().await? else {
                let is_whole = Box::pin(log.is_whole(size)).await?;
                return Ok((!is_whole).then_some((Chunk::Gap(Gap::Unverified), None)));
            };
            if let Chunk::Data(_, bytes) = &chunk {
                let lines = bytes.iter().filter(|byte| **byte == b'\n').count();
                size += bytes.len() + lines * LINE_OVERHEAD_BYTES;
            }
            Ok(Some((chunk, Some((log, output, size)))))
        })
        .boxed()
    }

    /// `size` is the number of bytes that the output took in the log's files.
    async fn is_whole(&self, size: usize) -> Result<bool, Failure> {
        let Some(start) = self.attempt.started_at else { return Ok(true) };
        let was_watched = self.opened_at.duration_since(start).abs() <= MAX_OPEN_DELAY;
        // The empty log of a piecework node looks like a kubelet's.
        if (was_watched && size < ROTATION_BYTES) || is_piecework(&self.client).await? {
            return Ok(true);
        }
        let end = self.attempt.exit_code.map(|_| self.attempt.finished_at);
        let first = self.read_first_time().await?.or(end);
        Ok(first.is_some_and(|time| time.duration_since(start) <= MAX_FIRST_LINE_DELAY))
    }

    async fn read_first_time(&self) -> Result<Option<Timestamp>, Failure> {
        let Self { client, namespace, attempt, is_previous, .. } = self;
        let limit_bytes = Some(LINE_OVERHEAD_BYTES);
        let options = ReadOptions { timestamps: true, limit_bytes, ..ReadOptions::default() };
        let (mut output, _) =
            request_log(client, namespace, attempt, *is_previous, options).await?;
        let mut head = Vec::<u8>::new();
        while let Some(Chunk::Data(_, bytes)) = output.try_next().await? {
            head.extend(bytes);
        }
        Ok(String::from_utf8_lossy(&head).split(' ').next().and_then(|time| time.parse().ok()))
    }
}

#[cfg(test)]
mod tests {
    use piecework_client::untyped::Silent;

    use super::*;

    #[tokio::test]
    async fn a_log_is_whole_only_if_its_start_was_seen() {
        let (early, late) = ("1970-01-01T00:00:01.5Z a\n", "1970-01-01T00:00:09Z a\n");
        for (head, opened, size, expected) in [
            (early, 60, ROTATION_BYTES, true),
            (late, 60, 2, false),
            ("", 60, 0, false),
            (late, 1, 2, true),
            (late, 1, ROTATION_BYTES, false),
        ] {
            let respond = move |uri: axum::http::Uri| {
                std::future::ready(if uri.path() == "/version" { "{}" } else { head })
            };
            let router: axum::Router = axum::Router::new().fallback(respond);
            let started_at = Some(Timestamp::UNIX_EPOCH);
            let log = UnmarkedLog {
                client: ApiClient::new(kube::Client::new(router, "default"), Silent),
                namespace: "default".into(),
                attempt: Attempt { pod: "p".into(), started_at, ..Attempt::default() },
                is_previous: false,
                opened_at: Timestamp::from_second(opened).unwrap(),
            };
            assert_eq!(log.is_whole(size).await.unwrap(), expected, "{head} {opened} {size}");
        }
    }
}

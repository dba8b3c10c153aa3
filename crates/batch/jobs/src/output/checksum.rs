//! Compares a kubelet's log with the checksum from its launcher (ADR 0062).

use futures::{StreamExt, TryStreamExt, stream};
use piecework_batch_api::launcher::LogChecksum;
use sha2::{Digest, Sha256};

use super::stream::{Chunk, Gap, OutputStream};

/// Tells the reader of a Job on Kubernetes that a successful attempt has no checksum.
pub const UNVERIFIED_WARNING: &str = "Warning: the output is unverified, and Kubernetes can cut or \
    change a log. Only a command in an image with `sh` and the basic utilities reports a checksum, \
    and only if no background process keeps its output open; see docs/how-to/existing-cluster.md";

/// Computes the checksum of a log as it is read.
#[derive(Default)]
pub(super) struct LogHasher {
    bytes: u64,
    sha256: Sha256,
}

impl LogHasher {
    pub fn update(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len() as u64;
        self.sha256.update(bytes);
    }

    /// Returns a gap unless the log was the `expected` one.
    pub fn find_damage(self, expected: &LogChecksum) -> Option<Gap> {
        let sha256 = format!("{:x}", self.sha256.finalize());
        (LogChecksum { bytes: self.bytes, sha256 } != *expected).then_some(Gap::Damaged)
    }
}

/// Ends a whole log with a gap unless it is the `expected` one.
pub(super) fn verify(log: OutputStream, expected: LogChecksum) -> OutputStream {
    stream::try_unfold(Some((log, LogHasher::default(), expected)), |state| async move {
        let Some((mut log, mut hasher, expected)) = state else { return Ok(None) };
        let Some(chunk) = log.try_next().await? else {
            return Ok(hasher.find_damage(&expected).map(|gap| (Chunk::Gap(gap), None)));
        };
        if let Chunk::Data(_, bytes) = &chunk {
            hasher.update(bytes);
        }
        Ok(Some((chunk, Some((log, hasher, expected)))))
    })
    .boxed()
}

#[cfg(test)]
mod tests {
    use piecework_logs::Stream;

    use super::*;

    #[tokio::test]
    async fn only_the_reported_log_has_no_gap() {
        let sha256 = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        let expected = LogChecksum { bytes: 3, sha256: sha256.into() };
        for log in ["abc", "ab", "bc", "abd", ""] {
            let pieces = log.bytes().map(|byte| Ok(Chunk::Data(Stream::Stdout, vec![byte])));
            let output = verify(stream::iter(pieces).boxed(), expected.clone());
            let chunks: Vec<Chunk> = output.try_collect().await.unwrap();
            assert_eq!(chunks.last() == Some(&Chunk::Gap(Gap::Damaged)), log != "abc", "{log}");
        }
    }
}

//! The retry policy for blob downloads. Only substantial progress resets the attempt count, so a
//! registry that trickles data cannot cause endless retries.

use std::time::Duration;

use crate::limits::{DOWNLOAD_PROGRESS_BYTES, DOWNLOAD_RETRY_DELAY, MAX_DOWNLOAD_ATTEMPTS};

/// The retry state of one blob download.
#[derive(Debug, Default)]
pub struct DownloadRetries {
    /// Bytes downloaded when progress was last recorded.
    progress_bytes: u64,
    /// Attempts since then.
    stalled_attempts: u32,
}

impl DownloadRetries {
    /// Records an incomplete attempt with `total` bytes downloaded. Returns the retry delay, or
    /// `None` to give up.
    pub fn next_delay(&mut self, total: u64) -> Option<Duration> {
        if total >= self.progress_bytes.saturating_add(DOWNLOAD_PROGRESS_BYTES) {
            *self = Self { progress_bytes: total, stalled_attempts: 0 };
            return Some(DOWNLOAD_RETRY_DELAY);
        }
        self.stalled_attempts += 1;
        (self.stalled_attempts < MAX_DOWNLOAD_ATTEMPTS)
            .then(|| DOWNLOAD_RETRY_DELAY * 4_u32.pow(self.stalled_attempts - 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_progress_resets_attempts() {
        const MIB: u64 = 1 << 20;
        // (bytes after each attempt, delays as multiples of the base delay, where 0 means giving
        // up)
        let cases: [(&[u64], &[u128]); 4] = [
            (&[0, 0, 0, 0], &[1, 4, 16, 0]),
            (&[1, 2, 3, 4], &[1, 4, 16, 0]),
            (&[MIB, 2 * MIB, 3 * MIB, 4 * MIB, 5 * MIB, 5 * MIB], &[1, 1, 1, 1, 1, 1]),
            // Downloading the same bytes again is not progress.
            (&[2 * MIB, MIB, 2 * MIB, 3 * MIB, 3 * MIB], &[1, 1, 4, 1, 1]),
        ];
        for (totals, delays) in cases {
            let mut retries = DownloadRetries::default();
            let actual: Vec<u128> = totals
                .iter()
                .map(|total| {
                    retries
                        .next_delay(*total)
                        .map_or(0, |delay| delay.as_millis() / DOWNLOAD_RETRY_DELAY.as_millis())
                })
                .collect();
            assert_eq!(actual, delays, "{totals:?}");
        }
    }
}

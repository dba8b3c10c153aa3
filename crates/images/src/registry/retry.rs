//! Whether a blob is asked for once more, and when.
//!
//! In: how far its download came. Out: the pause before the next request. Never: requests without end to a registry that gives next to
//! nothing with each.

use crate::limits::{DOWNLOAD_PAUSE, DOWNLOAD_PROGRESS_BYTES, DOWNLOAD_TRIES};
use std::time::Duration;

/// The requests for one blob.
#[derive(Debug, Default)]
pub struct Tries {
    /// Bytes that were there at the last progress.
    furthest: u64,
    /// Requests since then that brought none.
    fruitless: u32,
}

impl Tries {
    /// After a request that did not end the download, with `total` bytes there. None: it was the last.
    pub fn next_pause(&mut self, total: u64) -> Option<Duration> {
        if total >= self.furthest.saturating_add(DOWNLOAD_PROGRESS_BYTES) {
            *self = Self { furthest: total, fruitless: 0 };
            return Some(DOWNLOAD_PAUSE);
        }
        self.fruitless += 1;
        (self.fruitless < DOWNLOAD_TRIES).then(|| DOWNLOAD_PAUSE * 4_u32.pow(self.fruitless - 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_progress_gives_tries_back() {
        const MIB: u64 = 1 << 20;
        // Bytes that are there after each request, and how many times the shortest pause follows; 0: no further request.
        let cases: [(&[u64], &[u128]); 4] = [
            (&[0, 0, 0, 0], &[1, 4, 16, 0]),
            (&[1, 2, 3, 4], &[1, 4, 16, 0]),
            (&[MIB, 2 * MIB, 3 * MIB, 4 * MIB, 5 * MIB, 5 * MIB], &[1, 1, 1, 1, 1, 1]),
            // From the beginning again: what was there before is no progress.
            (&[2 * MIB, MIB, 2 * MIB, 3 * MIB, 3 * MIB], &[1, 1, 4, 1, 1]),
        ];
        for (totals, pauses) in cases {
            let mut tries = Tries::default();
            let got: Vec<u128> = totals
                .iter()
                .map(|total| tries.next_pause(*total).map_or(0, |pause| pause.as_millis() / DOWNLOAD_PAUSE.as_millis()))
                .collect();
            assert_eq!(got, pauses, "{totals:?}");
        }
    }
}

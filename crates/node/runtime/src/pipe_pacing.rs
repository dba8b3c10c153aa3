//! Lets a pipe fill between reads of bulk output.

use std::{ops::Range, time::Duration};

/// Reads of at least one stdio buffer, and less than half of a pipe.
const PACED_READ_BYTES: Range<usize> = (4 << 10)..(32 << 10);
/// About the time in which a fast program fills a pipe.
const PAUSE: Duration = Duration::from_micros(100);

/// Blocks briefly if a read of `bytes` suggests that a program is flushing one buffer after
/// another. Otherwise each of its writes would cost a wakeup and a write to the log.
#[allow(clippy::disallowed_methods)] // a pipe has no event for a fill level
pub fn pause_after_read(bytes: usize) {
    if PACED_READ_BYTES.contains(&bytes) {
        std::thread::sleep(PAUSE);
    }
}

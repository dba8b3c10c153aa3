//! Sets disk space aside, so that a full disk hides neither a program's outcome nor its notice.
//!
//! Any program can take the space that is released. It is therefore released in small steps and
//! only on demand, and whatever stays unused is reserved again. Half of it is kept for
//! `--on-failure` commands, called notices.

use std::{path::Path, time::Duration};

use piecework_jobs::state::notice_need::Need;
use piecework_runtime::full_disk::is_full;
use rustix::fs::{FallocateFlags, fallocate, statvfs};

/// The unit of the reserve.
const CHUNK_BYTES: u64 = 512 << 10;
/// The free inodes that count as much as the bytes of a chunk.
const CHUNK_INODES: u64 = 16;
const MAX_CHUNKS: usize = 64;
/// The room that is enough to start a Pod and record a short output.
const START_CHUNKS: usize = 2;
/// With less room, the archive refuses a large output.
const OUTPUT_CHUNKS: usize = 24;
const POLL_PERIOD: Duration = Duration::from_millis(500);

/// Reserves space in `directory` if it can. Once the disk is full, releases as much as the result
/// of `find_need` calls for.
pub async fn hold(directory: &Path, find_need: impl AsyncFn() -> Need) -> ! {
    let Ok(space) = tempfile::tempfile_in(directory) else { std::future::pending().await };
    // Each chunk comes with an empty file, because a disk can also run out of inodes.
    let mut chunks = Vec::new();
    let mut capacity = 0;
    let mut was_full = false;
    loop {
        let room = count_free_chunks(directory);
        capacity = MAX_CHUNKS.min((room + chunks.len()) / 4).max(capacity);
        // Waiting for one period lets the program fail first.
        let need = if was_full { find_need().await } else { Need::Nothing };
        let can_restore = room + chunks.len() >= capacity + OUTPUT_CHUNKS;
        was_full = is_full(directory) || (was_full && !can_restore);
        let size = choose_size(need, capacity, chunks.len(), room);
        if size < chunks.len() {
            chunks.truncate(size);
            let _ = space.set_len(size as u64 * CHUNK_BYTES);
        }
        chunks.extend((chunks.len()..size).map_while(|index| {
            fallocate(&space, FallocateFlags::empty(), index as u64 * CHUNK_BYTES, CHUNK_BYTES)
                .ok()?;
            tempfile::tempfile_in(directory).ok()
        }));
        tokio::time::sleep(POLL_PERIOD).await;
    }
}

/// Returns how many chunks to hold next. `room` is the free space in chunks. At most twice as much
/// is made free, so a program that keeps filling the disk gets only one chunk at a time.
fn choose_size(need: Need, capacity: usize, held: usize, room: usize) -> usize {
    let (kept, wanted) = match need {
        Need::Nothing => return capacity,
        Need::Start => (capacity / 2, START_CHUNKS),
        Need::Outcome => (capacity / 2, OUTPUT_CHUNKS),
        Need::Notice => (0, START_CHUNKS),
    };
    (held + room).saturating_sub(wanted.min((room * 2).max(1))).clamp(kept, capacity)
}

fn count_free_chunks(directory: &Path) -> usize {
    let Ok(disk) = statvfs(directory) else { return 0 };
    // A total of zero means that there is no limit.
    let by_inodes = if disk.f_files == 0 { u64::MAX } else { disk.f_ffree / CHUNK_INODES };
    by_inodes.min(disk.f_bavail.saturating_mul(disk.f_frsize) / CHUNK_BYTES) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the chunks that are held after many periods, in which a writer may take all room.
    fn converge(need: Need, mut held: usize, mut room: usize, has_writer: bool) -> usize {
        for _ in 0..2 * MAX_CHUNKS {
            let size = choose_size(need, MAX_CHUNKS, held, room).min(held + room);
            room = if has_writer { 0 } else { held + room - size };
            held = size;
        }
        held
    }

    #[test]
    fn only_the_needed_room_is_released() {
        assert_eq!(converge(Need::Start, 64, 0, false), 64 - START_CHUNKS);
        assert_eq!(converge(Need::Outcome, 64, 0, false), 64 - OUTPUT_CHUNKS);
        assert_eq!(converge(Need::Notice, 32, 0, false), 32 - START_CHUNKS);
    }

    #[test]
    fn a_writer_cannot_take_the_space_of_later_notices() {
        assert_eq!(converge(Need::Nothing, 64, 0, true), 64);
        assert_eq!(converge(Need::Start, 64, 0, true), 32);
        assert_eq!(converge(Need::Outcome, 64, 0, true), 32);
    }

    #[test]
    fn unused_room_is_taken_back() {
        assert_eq!(converge(Need::Nothing, 40, 20, false), 60);
        assert_eq!(converge(Need::Start, 40, 20, false), 60 - START_CHUNKS);
    }
}

//! The file through which the runner reports items and their output to the agent (ADR 0065).
//!
//! Each slot of the runner has one. It starts with a few [`HeaderField`]s, which change in place.
//! [`Frame`]s follow: for each item a start, its output and its exit, in the plan's order. A frame
//! is its kind (1 byte), the length of its payload (8), a number (8), the CRC-32 of all other
//! fields (4) and the payload. Integers are little-endian. The file is not synced, so a power
//! failure can end it at any frame.

#[cfg(test)]
mod tests;
mod writer;

use std::{
    fs::File,
    io,
    ops::Range,
    os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt},
    path::Path,
};

use piecework_logs::Stream;
use rustix::fs::{FallocateFlags, fallocate};
pub use writer::{JournalWriter, MAX_OUTPUT_BYTES};

use crate::exit::ItemExit;

/// The name of the first slot's journal.
pub const JOURNAL_FILE: &str = "frames";
/// The offset of the first frame.
pub const FIRST_FRAME: u64 = 32;
/// Below this size, output that a consumer has received is not freed on a full disk. Such a small
/// journal is not the cause of the shortage.
pub const MIN_CONSUMED_BYTES: u64 = 4 << 20;
const MAX_PAYLOAD_BYTES: usize = 1 << 20;
const HEADER_BYTES: usize = 21;
const CRC_OFFSET: usize = 17;

const START: u8 = 1;
const STDOUT: u8 = 2;
const STDERR: u8 = 3;
const FREED: u8 = 4;
const RELEASE: u8 = 5;
const EXIT: u8 = 6;
const END: u8 = 7;

/// Returns the name of a slot's journal.
pub fn format_name(slot: usize) -> String {
    if slot == 0 { JOURNAL_FILE.into() } else { format!("{JOURNAL_FILE}.{slot}") }
}

/// A number at the start of the journal. Writing it needs no free space.
#[derive(Clone, Copy)]
pub enum HeaderField {
    /// How many items the history has acknowledged.
    Acknowledged,
    /// 1 while the runner waits for room.
    Waiting,
    /// 1 once a consumer has confirmed all output of the only item. A consumer is a client that
    /// streams the output and lets the node free what it has received.
    Delivered,
    /// 1 while the storage budget has no room for more than [`MIN_CONSUMED_BYTES`] of output.
    Paused,
}

/// An entry of the journal. Times are nanoseconds since the Unix epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Frame {
    /// The item at this position of the plan starts. Without a position, it is the next one.
    Start {
        time: u64,
        position: Option<u32>,
    },
    Output {
        time: u64,
        stream: Stream,
        bytes: Vec<u8>,
    },
    /// Replaces frames that had this many bytes of output. See [`Journal::free`].
    Freed {
        bytes: u64,
    },
    /// The items from this position on will not start, so other Pods can take them. Without a
    /// position, they are those after the running item.
    Release {
        position: Option<u32>,
    },
    Exit {
        time: u64,
        exit: ItemExit,
    },
    /// The runner has nothing more to report.
    End,
}

impl Frame {
    /// Returns the frame as it is stored.
    pub fn encode(&self) -> Vec<u8> {
        let json;
        let position = match self {
            Frame::Start { position, .. } | Frame::Release { position } => *position,
            _ => None,
        };
        let position = position.map(u32::to_le_bytes);
        let (kind, number, payload): (u8, u64, &[u8]) = match self {
            Frame::Start { time, .. } => (START, *time, position.as_slice().as_flattened()),
            Frame::Output { time, stream: Stream::Stdout, bytes } => (STDOUT, *time, bytes),
            Frame::Output { time, stream: Stream::Stderr, bytes } => (STDERR, *time, bytes),
            Frame::Freed { bytes } => (FREED, *bytes, &[]),
            Frame::Release { .. } => (RELEASE, 0, position.as_slice().as_flattened()),
            Frame::Exit { time, exit } => {
                json = serde_json::to_vec(exit).unwrap_or_default();
                (EXIT, *time, &json)
            }
            Frame::End => (END, 0, &[]),
        };
        [&encode_header(kind, payload.len() as u64, number, payload), payload].concat()
    }
}

fn encode_header(kind: u8, length: u64, number: u64, payload: &[u8]) -> [u8; HEADER_BYTES] {
    let mut header = [kind; HEADER_BYTES];
    header[1..9].copy_from_slice(&length.to_le_bytes());
    header[9..CRC_OFFSET].copy_from_slice(&number.to_le_bytes());
    let mut crc = crc32fast::Hasher::new();
    crc.update(&header[..CRC_OFFSET]);
    crc.update(payload);
    header[CRC_OFFSET..].copy_from_slice(&crc.finalize().to_le_bytes());
    header
}

/// An open journal. The methods block.
pub struct Journal(File);

#[allow(clippy::missing_errors_doc, reason = "they return the error of the file operation")]
impl Journal {
    /// Opens an existing file.
    pub fn open(path: &Path) -> io::Result<Self> {
        // A lease on the file would otherwise block the call.
        let file = File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open(path);
        file.map(Self).map_err(crate::add_path(path))
    }

    /// Reads the frame at `offset` and moves past it. Returns `None` if it is partial or invalid.
    pub fn read_frame(&self, offset: &mut u64) -> Option<Frame> {
        let mut header = [0; HEADER_BYTES];
        self.0.read_exact_at(&mut header, *offset).ok()?;
        let kind = header[0];
        let length = u64::from_le_bytes(*header[1..].first_chunk()?);
        let number = u64::from_le_bytes(*header[9..].first_chunk()?);
        let start = *offset + HEADER_BYTES as u64;
        let mut payload = Vec::new();
        if kind != FREED {
            payload = vec![0; usize::try_from(length).ok().filter(|n| *n <= MAX_PAYLOAD_BYTES)?];
            self.0.read_exact_at(&mut payload, start).ok()?;
        }
        if header != encode_header(kind, length, number, &payload) {
            return None;
        }
        let position = payload.first_chunk().copied().map(u32::from_le_bytes);
        let frame = match kind {
            START => Frame::Start { time: number, position },
            STDOUT => Frame::Output { time: number, stream: Stream::Stdout, bytes: payload },
            STDERR => Frame::Output { time: number, stream: Stream::Stderr, bytes: payload },
            FREED => Frame::Freed { bytes: number },
            RELEASE => Frame::Release { position },
            EXIT => Frame::Exit { time: number, exit: serde_json::from_slice(&payload).ok()? },
            END => Frame::End,
            _ => return None,
        };
        *offset = start.checked_add(length)?;
        Some(frame)
    }

    /// Returns the offset at which the item at position `wanted` starts, without reading output.
    pub fn find_start(&self, wanted: u32) -> Option<u64> {
        let mut offset = FIRST_FRAME;
        let mut next = 0;
        while next <= wanted {
            let mut header = [0; HEADER_BYTES];
            self.0.read_exact_at(&mut header, offset).ok()?;
            if header[0] == START
                && let Frame::Start { position, .. } = self.read_frame(&mut { offset })?
            {
                let position = position.unwrap_or(next);
                if position == wanted {
                    return Some(offset);
                }
                next = position.checked_add(1)?;
            }
            let length = u64::from_le_bytes(*header[1..].first_chunk()?);
            offset = (offset + HEADER_BYTES as u64).checked_add(length)?;
        }
        None
    }

    /// Replaces `frames`, which have `bytes` of output, with one frame whose payload is a hole. On
    /// a filesystem without holes, the space is returned only with the Pod.
    pub fn free(&self, frames: Range<u64>, bytes: u64) -> io::Result<()> {
        let start = frames.start + HEADER_BYTES as u64;
        let Some(length @ 1..) = frames.end.checked_sub(start) else { return Ok(()) };
        self.0.write_all_at(&encode_header(FREED, length, bytes, &[]), frames.start)?;
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        Ok(fallocate(&self.0, flags, start, length)?)
    }

    /// Returns the value of a field, which is 0 at first.
    pub fn get(&self, field: HeaderField) -> u64 {
        let mut bytes = [0; 8];
        self.0.read_exact_at(&mut bytes, field as u64 * 8).map_or(0, |()| u64::from_le_bytes(bytes))
    }

    /// Sets the value of a field.
    pub fn set(&self, field: HeaderField, value: u64) -> io::Result<()> {
        self.0.write_all_at(&value.to_le_bytes(), field as u64 * 8)
    }

    /// Tells the runner that a consumer is reading, until this handle is closed. The lock that
    /// shows this fails while the runner tests for it, so call this repeatedly.
    pub fn announce_consumer(&self) {
        let _ = self.0.try_lock_shared();
    }

    /// Returns whether another handle has announced a consumer.
    pub fn has_consumer(&self) -> bool {
        let result = self.0.try_lock();
        let _ = self.0.unlock();
        matches!(result, Err(std::fs::TryLockError::WouldBlock))
    }

    /// Returns the disk space that the file takes, in bytes.
    pub fn measure(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.blocks() * 512)
    }
}

//! Appends to the journal, and holds items back while their results cannot be stored.

use std::{collections::VecDeque, io, os::unix::fs::FileExt, path::Path, time::Duration};

use nix::sys::{
    signal::{SigSet, Signal},
    signalfd::SignalFd,
};
use piecework_logs::{Checksum, Stream};
use piecework_runtime::{HostProcess, full_disk};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    time::ClockId,
};

use super::{FIRST_FRAME, Frame, HeaderField, Journal, MAX_PAYLOAD_BYTES, MIN_CONSUMED_BYTES};
use crate::{
    exit::{ItemExit, MAX_MESSAGE_LENGTH},
    sys::read_clock,
};

/// The most output that the journal holds at once. It is the default size of the whole history.
pub const MAX_OUTPUT_BYTES: u64 = 10 << 30;
/// No item starts while a result is unacknowledged after this time, or after this much output.
const MAX_UNACKNOWLEDGED_TIME: Duration = Duration::from_secs(2);
const MAX_UNACKNOWLEDGED_BYTES: u64 = 64 << 20;
/// Free space is checked after this much output. A smaller journal may use the last free blocks.
const CHECK_BYTES: u64 = 1 << 20;
/// The disk space that is left to the server's databases.
const RESERVED_BYTES: u64 = 10 << 20;
const PAUSE: Timespec = Timespec { tv_sec: 0, tv_nsec: 20_000_000 };

/// Writes the journal. It buffers nothing, because the container may be killed at any time.
///
/// Its methods wait while the disk has no room. They fail if a stop signal arrives meanwhile, or if
/// the file cannot be written for another reason.
pub struct JournalWriter {
    journal: Journal,
    end: u64,
    /// The value of `end` when the free space was last checked.
    checked: u64,
    /// The checksum of the current item's output.
    checksum: Checksum,
    finished: u64,
    /// The monotonic time and the size of the output of each item that may be unacknowledged.
    pending: VecDeque<(Duration, u64)>,
    waited: Duration,
}

#[allow(clippy::missing_errors_doc, reason = "documented on the type")]
impl JournalWriter {
    /// Opens an empty journal.
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(JournalWriter {
            journal: Journal::open(path)?,
            end: FIRST_FRAME,
            checked: 0,
            checksum: Checksum::default(),
            finished: 0,
            pending: VecDeque::new(),
            waited: Duration::ZERO,
        })
    }

    /// Waits until the history has caught up enough for another item, or a stop signal is pending.
    pub(crate) fn wait_for_acknowledgement(&mut self) {
        while self.is_too_far_ahead(read_clock(ClockId::Monotonic)) && pause_unless_stopping() {}
    }

    pub(super) fn is_too_far_ahead(&mut self, now: Duration) -> bool {
        let count = self.finished.saturating_sub(self.journal.get(HeaderField::Acknowledged));
        self.pending.drain(..self.pending.len().saturating_sub(count as usize));
        self.pending.front().is_some_and(|(time, _)| *time + MAX_UNACKNOWLEDGED_TIME < now)
            || self.pending.iter().map(|(_, bytes)| bytes).sum::<u64>() > MAX_UNACKNOWLEDGED_BYTES
    }

    /// Records that the item at this position of the plan is about to start.
    pub fn record_start(&mut self, position: usize) -> io::Result<()> {
        self.checksum = Checksum::default();
        self.append(&Frame::Start { time: read_wall_clock(), position: Some(position as u32) })?;
        self.waited = Duration::ZERO;
        Ok(())
    }

    /// Records output of the current item. Fails with `FileTooLarge` at [`MAX_OUTPUT_BYTES`].
    pub fn record_output(&mut self, stream: Stream, bytes: &[u8]) -> io::Result<()> {
        for bytes in bytes.chunks(MAX_PAYLOAD_BYTES) {
            if self.end - self.checked >= CHECK_BYTES {
                let is_short = self.end < MIN_CONSUMED_BYTES;
                self.retry_while_full(|journal| match is_short && journal.has_consumer() {
                    true => Ok(()),
                    false => check_room(journal),
                })?;
                self.checked = self.end;
            }
            self.append(&Frame::Output { time: read_wall_clock(), stream, bytes: bytes.into() })?;
            self.checksum.update(stream, bytes);
        }
        Ok(())
    }

    /// Records the current item's result, with the checksum of its output.
    pub fn record_exit(&mut self, exit: &ItemExit) -> io::Result<()> {
        let message = exit.message.chars().take(MAX_MESSAGE_LENGTH).collect();
        let exit = ItemExit { message, checksum: self.checksum, ..exit.clone() };
        self.append(&Frame::Exit { time: read_wall_clock(), exit })?;
        self.finished += 1;
        self.pending.push_back((read_clock(ClockId::Monotonic), self.checksum.count_bytes()));
        Ok(())
    }

    /// Appends a frame as it is.
    pub fn append(&mut self, frame: &Frame) -> io::Result<()> {
        let bytes = frame.encode();
        let offset = self.end;
        self.retry_while_full(|journal| journal.0.write_all_at(&bytes, offset))?;
        self.end += bytes.len() as u64;
        Ok(())
    }

    /// Returns how long the current item has waited for room since the last call.
    pub(crate) fn take_waiting_time(&mut self) -> Duration {
        std::mem::take(&mut self.waited)
    }

    fn retry_while_full(&mut self, step: impl Fn(&Journal) -> io::Result<()>) -> io::Result<()> {
        let is_full =
            |result: &io::Result<()>| result.as_ref().is_err_and(full_disk::is_out_of_space);
        let mut result = step(&self.journal);
        if is_full(&result) {
            let start = read_clock(ClockId::Monotonic);
            let _ = self.journal.set(HeaderField::Waiting, 1);
            while is_full(&result) && pause_unless_stopping() {
                result = step(&self.journal);
            }
            let _ = self.journal.set(HeaderField::Waiting, 0);
            self.waited += read_clock(ClockId::Monotonic).saturating_sub(start);
        }
        result
    }
}

fn check_room(journal: &Journal) -> io::Result<()> {
    let size = journal.measure()?;
    if size > MIN_CONSUMED_BYTES && journal.get(HeaderField::Paused) == 1 {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let disk = rustix::fs::fstatvfs(&journal.0)?;
    // A total of zero means that there is no limit.
    let free =
        if disk.f_blocks == 0 { u64::MAX } else { disk.f_bavail.saturating_mul(disk.f_frsize) };
    decide_room(size, free, journal.has_consumer()).map_err(Into::into)
}

/// Decides whether a journal of `size` bytes may grow on a disk with `free` bytes.
pub(super) fn decide_room(size: u64, free: u64, has_consumer: bool) -> Result<(), io::ErrorKind> {
    // The archive can be on the same disk, and must store an output before it is freed here.
    let needed = RESERVED_BYTES + size.min(MAX_UNACKNOWLEDGED_BYTES);
    match size {
        ..CHECK_BYTES => Ok(()),
        MAX_OUTPUT_BYTES.. if has_consumer => Err(io::ErrorKind::StorageFull),
        MAX_OUTPUT_BYTES.. => Err(io::ErrorKind::FileTooLarge),
        _ if free < needed => Err(io::ErrorKind::StorageFull),
        _ => Ok(()),
    }
}

/// Pauses briefly. Returns `false` if a stop signal is pending, and leaves that to the supervisor.
pub(crate) fn pause_unless_stopping() -> bool {
    let signals = [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, HostProcess::ORPHANED_SIGNAL];
    SignalFd::new(&SigSet::from_iter(signals)).is_ok_and(|pending| {
        !matches!(poll(&mut [PollFd::new(&pending, PollFlags::IN)], Some(&PAUSE)), Ok(1..))
    })
}

fn read_wall_clock() -> u64 {
    read_clock(ClockId::Realtime).as_nanos() as u64
}

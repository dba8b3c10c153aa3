//! Copies the output of an item to the journal and to the container's log.

use std::{
    fs::File,
    io::{self, PipeReader, PipeWriter, Read, Write},
    os::fd::{AsFd, BorrowedFd},
};

use piecework_logs::Stream;
use piecework_runtime::pipe_pacing;

use crate::journal::JournalWriter;

/// The capacity of a new pipe, with 4 KiB pages.
const DEFAULT_PIPE_BYTES: usize = 64 << 10;
/// A larger pipe lets a fast program and the runner wake each other less often.
const BULK_PIPE_BYTES: usize = 256 << 10;

/// An item's stdout and stderr. The runner keeps the write ends open, so that it wakes only for
/// output and for the exit.
pub struct ItemPipes<'a> {
    pipes: [(PipeReader, PipeWriter); 2],
    pub journal: &'a mut JournalWriter,
    logs: Option<&'a [File; 2]>,
    /// Set once the journal has refused output. The rest is discarded.
    pub error: Option<io::Error>,
}

impl<'a> ItemPipes<'a> {
    /// Creates the pipes. `logs` are the container's stdout and stderr.
    ///
    /// # Errors
    ///
    /// Fails if there are no free descriptors.
    pub fn new(journal: &'a mut JournalWriter, logs: Option<&'a [File; 2]>) -> io::Result<Self> {
        Ok(Self { pipes: [io::pipe()?, io::pipe()?], journal, logs, error: None })
    }

    /// Returns the runner's ends.
    pub fn readers(&self) -> [BorrowedFd<'_>; 2] {
        self.pipes.each_ref().map(|(reader, _)| reader.as_fd())
    }

    /// Returns the item's ends.
    pub fn writers(&self) -> [BorrowedFd<'_>; 2] {
        self.pipes.each_ref().map(|(_, writer)| writer.as_fd())
    }

    /// Copies what the pipes hold now.
    pub fn copy(&mut self) -> io::Result<()> {
        let mut copied = 0;
        for stream in [Stream::Stdout, Stream::Stderr] {
            let mut pipe = &self.pipes[stream as usize].0;
            let mut bytes = vec![0; rustix::io::ioctl_fionread(pipe)? as usize];
            pipe.read_exact(&mut bytes)?;
            if bytes.len() == DEFAULT_PIPE_BYTES {
                // A user's pipes have a limit in total, so only those that fill up are enlarged.
                let _ = rustix::pipe::fcntl_setpipe_size(pipe, BULK_PIPE_BYTES);
            }
            self.write(stream, &bytes);
            copied += bytes.len();
        }
        pipe_pacing::pause_after_read(copied);
        Ok(())
    }

    /// Adds `bytes` to the item's output.
    pub fn write(&mut self, stream: Stream, bytes: &[u8]) {
        if self.error.is_none() {
            self.error = self.journal.record_output(stream, bytes).err();
        }
        if let Some(logs) = self.logs {
            // The history still gets the output if the runtime has stopped reading.
            let _ = (&logs[stream as usize]).write_all(bytes);
        }
    }
}

//! Reads this process's standard input, from its start for each attempt of a command.

use std::io;

use bytes::Bytes;
use piecework_client::untyped::Failure;
use rustix::{
    event::{PollFd, PollFlags, poll},
    io::Errno,
};
use tokio::sync::mpsc;

use crate::limits::MAX_REPLAYED_INPUT_BYTES;

/// The capacity of a pipe.
pub const CHUNK_BYTES: usize = 64 << 10;

/// Standard input. Nothing is read before the first call of [`Self::next`].
#[derive(Default)]
pub struct InputSource {
    receiver: Option<mpsc::Receiver<io::Result<Bytes>>>,
    kept: Vec<Bytes>,
    /// The index in `kept` of the next chunk.
    position: usize,
    pub total_bytes: usize,
    pub has_ended: bool,
}

impl InputSource {
    /// Goes back to the start.
    ///
    /// # Errors
    ///
    /// Fails if too much has been read to keep it.
    pub fn rewind(&mut self) -> Result<(), Failure> {
        self.position = 0;
        if self.total_bytes <= MAX_REPLAYED_INPUT_BYTES {
            return Ok(());
        }
        Err(Failure::usage(format!(
            "cannot retry a command that has read over {} MiB of standard input; pass it a file",
            MAX_REPLAYED_INPUT_BYTES >> 20
        )))
    }

    /// Returns the next chunk, or `None` at the end. Cancel safe.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        if self.position == self.kept.len() {
            let Some(chunk) = self.receiver.get_or_insert_with(spawn_reader).recv().await else {
                self.has_ended = true;
                return Ok(None);
            };
            let chunk = chunk
                .map_err(|error| Failure::usage(format!("cannot read standard input: {error}")))?;
            self.total_bytes += chunk.len();
            if self.total_bytes > MAX_REPLAYED_INPUT_BYTES {
                self.kept = Vec::new();
                self.position = 0;
            }
            self.kept.push(chunk);
        }
        self.position += 1;
        Ok(Some(self.kept[self.position - 1].clone()))
    }
}

/// Unlike `tokio::io::stdin`, a plain thread does not keep the runtime from shutting down.
fn spawn_reader() -> mpsc::Receiver<io::Result<Bytes>> {
    let (sender, receiver) = mpsc::channel(1);
    std::thread::spawn(move || {
        let stdin = io::stdin();
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            // The descriptor may be non-blocking.
            let ready = poll(&mut [PollFd::new(&stdin, PollFlags::IN)], None);
            let chunk = match ready.and_then(|_| rustix::io::read(&stdin, &mut buffer[..])) {
                Ok(0) => return,
                Ok(count) => Ok(Bytes::copy_from_slice(&buffer[..count])),
                Err(Errno::INTR | Errno::AGAIN) => continue,
                Err(error) => Err(error.into()),
            };
            if sender.blocking_send(chunk).is_err() {
                return;
            }
        }
    });
    receiver
}

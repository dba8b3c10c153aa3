//! Holds output until it can be printed: a little in memory, and the rest in one unnamed file.

use std::{
    collections::VecDeque, env, fs::File, io, ops::Range, os::unix::fs::FileExt, path::PathBuf,
    sync::Arc,
};

use parking_lot::Mutex;
use piecework_logs::Stream;
use rustix::fs::{FallocateFlags, fallocate};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::spawn_blocking,
};

use crate::limits::SPOOL_BLOCK_BYTES;

/// The storage that all outputs of a run share.
pub struct Spool {
    /// Candidates for the file's directory, best first.
    directories: Vec<PathBuf>,
    /// The file and its length. It is created on first use.
    file: Mutex<Option<(File, u64)>>,
    /// One permit for each byte that finished outputs may keep in memory.
    memory: Arc<Semaphore>,
}

/// Returns the places for large temporary files, best first: `$TMPDIR`, or else `/var/tmp` before
/// `/tmp`, which is often memory.
pub fn list_spool_directories() -> Vec<PathBuf> {
    match env::var_os("TMPDIR").filter(|path| !path.is_empty()) {
        Some(directory) => vec![directory.into()],
        None => vec!["/var/tmp".into(), "/tmp".into()],
    }
}

impl Spool {
    /// Creates a spool in one of [`list_spool_directories`].
    pub fn new(memory_bytes: usize) -> Self {
        let directories = list_spool_directories();
        Self { directories, file: Mutex::default(), memory: Arc::new(Semaphore::new(memory_bytes)) }
    }

    fn create_file(&self) -> io::Result<File> {
        let mut file = Err(io::Error::from(io::ErrorKind::NotFound));
        for directory in &self.directories {
            file = file.or_else(|_| tempfile::tempfile_in(directory));
        }
        file
    }

    fn append(&self, bytes: &[u8]) -> io::Result<Range<u64>> {
        let mut state = self.file.lock();
        let opened = match state.take() {
            Some(opened) => opened,
            None => (self.create_file()?, 0),
        };
        let (file, length) = state.insert(opened);
        let start = *length;
        file.write_all_at(bytes, start)?;
        *length += bytes.len() as u64;
        Ok(start..*length)
    }

    /// Reads a range and frees its disk space.
    fn take(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let state = self.file.lock();
        let (file, _) = state.as_ref().ok_or(io::ErrorKind::NotFound)?;
        let mut bytes = vec![0; (range.end - range.start) as usize];
        file.read_exact_at(&mut bytes, range.start)?;
        // A filesystem without holes frees the space when the run ends.
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        let _ = fallocate(file, flags, range.start, range.end - range.start);
        Ok(bytes)
    }
}

/// The stdout and stderr of one attempt, which are written and then read once.
pub struct SpooledOutput {
    spool: Arc<Spool>,
    /// Each stream's parts of the file, followed by its bytes in `tails`.
    blocks: [VecDeque<Range<u64>>; 2],
    tails: [Vec<u8>; 2],
    _memory: Option<OwnedSemaphorePermit>,
    error: Option<io::Error>,
}

impl SpooledOutput {
    /// Creates an empty output.
    pub fn new(spool: Arc<Spool>) -> Self {
        let (blocks, tails) = Default::default();
        Self { spool, blocks, tails, _memory: None, error: None }
    }

    /// Appends `bytes`, unless an earlier write has failed.
    pub async fn write(&mut self, stream: Stream, bytes: &[u8]) {
        if self.error.is_none() {
            self.tails[stream as usize].extend_from_slice(bytes);
        }
        if self.tails[stream as usize].len() >= SPOOL_BLOCK_BYTES {
            self.spill(stream).await;
        }
    }

    /// Ends writing. What does not fit in the spool's memory moves to its file.
    pub async fn finish(&mut self) {
        self.tails.iter_mut().for_each(Vec::shrink_to_fit);
        let bytes = self.tails[0].len() + self.tails[1].len();
        match self.spool.memory.clone().try_acquire_many_owned(bytes as u32) {
            Ok(permit) => self._memory = Some(permit),
            Err(_) => {
                self.spill(Stream::Stdout).await;
                self.spill(Stream::Stderr).await;
            }
        }
    }

    async fn spill(&mut self, stream: Stream) {
        let spool = self.spool.clone();
        let bytes = std::mem::take(&mut self.tails[stream as usize]);
        if !bytes.is_empty() {
            match run_blocking(move || spool.append(&bytes)).await {
                Ok(range) => self.blocks[stream as usize].push_back(range),
                Err(error) => self.error = Some(error),
            }
        }
    }

    /// Removes and returns the next part of `stream`. Returns `None` at its end or after an error.
    pub async fn read(&mut self, stream: Stream) -> Option<Vec<u8>> {
        let Some(range) = self.blocks[stream as usize].pop_front() else {
            let tail = std::mem::take(&mut self.tails[stream as usize]);
            return (!tail.is_empty()).then_some(tail);
        };
        let spool = self.spool.clone();
        let result = run_blocking(move || spool.take(range)).await;
        result.map_err(|error| self.error = Some(error)).ok()
    }

    /// Returns a message if a write or a read has failed.
    pub fn describe_error(&self) -> Option<String> {
        Some(format!(
            "failed to buffer output in {}: {}; set TMPDIR to a directory with free space",
            self.spool.directories.first()?.display(),
            self.error.as_ref()?
        ))
    }
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(work).await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn outputs_that_share_the_file_stay_apart() {
        let spool = Arc::new(Spool::new(0));
        let mut outputs = [1u8, 2].map(|byte| (byte, SpooledOutput::new(spool.clone())));
        for _ in 0..5 {
            for (byte, output) in &mut outputs {
                output.write(Stream::Stdout, &vec![*byte; SPOOL_BLOCK_BYTES - 1]).await;
            }
        }
        for (byte, mut output) in outputs {
            output.finish().await;
            assert!(output.tails[0].is_empty());
            let mut bytes = Vec::new();
            while let Some(block) = output.read(Stream::Stdout).await {
                bytes.extend(block);
            }
            assert!(bytes == vec![byte; 5 * (SPOOL_BLOCK_BYTES - 1)]);
        }
    }
}

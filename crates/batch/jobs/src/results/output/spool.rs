//! Holds output until it can be printed: a little in memory, and the rest in one unnamed file.

use std::{env, fs::File, io, ops::Range, os::unix::fs::FileExt, path::PathBuf, sync::Arc};

use futures::{StreamExt, stream};
use parking_lot::Mutex;
use piecework_client::untyped::ApiClient;
use piecework_logs::Stream;
use rustix::fs::{FallocateFlags, fallocate};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::spawn_blocking,
};

use crate::results::source::{Chunk, Gap, Output};

/// The storage that all outputs of a reader share.
pub(super) struct Spool {
    /// Takes the warning if the file fails.
    client: ApiClient,
    /// The file and its length. It is created on first use.
    file: Mutex<Option<(File, u64)>>,
    /// One permit for each byte that may stay in memory.
    memory: Arc<Semaphore>,
}

enum SavedChunk {
    InMemory(Chunk, Option<OwnedSemaphorePermit>),
    InFile(Stream, Range<u64>),
}

/// Returns the directories for large temporary files, best first: `$TMPDIR`, or else `/var/tmp`
/// before `/tmp`, which is often memory.
pub fn list_spool_directories() -> Vec<PathBuf> {
    match env::var_os("TMPDIR").filter(|path| !path.is_empty()) {
        Some(directory) => vec![directory.into()],
        None => vec!["/var/tmp".into(), "/tmp".into()],
    }
}

impl Spool {
    pub fn new(client: &ApiClient, memory_bytes: usize) -> Self {
        let memory = Arc::new(Semaphore::new(memory_bytes));
        Self { client: client.clone(), file: Mutex::default(), memory }
    }

    /// Reads `output` to its end, and returns a stream that repeats it.
    pub async fn save(self: Arc<Self>, mut output: Output) -> Output {
        let mut saved = Vec::new();
        while let Some(chunk) = output.next().await {
            match self.clone().store(chunk).await {
                Ok(chunk) => saved.push(chunk),
                Err(error) => {
                    saved.push(SavedChunk::InMemory(self.report(&error), None));
                    // The caller of a followed attempt relies on this returning only at its end.
                    while output.next().await.is_some() {}
                    break;
                }
            }
        }
        stream::iter(saved).then(move |chunk| self.clone().load(chunk)).boxed()
    }

    async fn store(self: Arc<Self>, chunk: Chunk) -> io::Result<SavedChunk> {
        let Chunk::Data(stream, bytes) = chunk else {
            return Ok(SavedChunk::InMemory(chunk, None));
        };
        match self.memory.clone().try_acquire_many_owned(bytes.len() as u32) {
            Ok(permit) => Ok(SavedChunk::InMemory(Chunk::Data(stream, bytes), Some(permit))),
            Err(_) => {
                Ok(SavedChunk::InFile(stream, spawn_blocking(move || self.append(&bytes)).await??))
            }
        }
    }

    async fn load(self: Arc<Self>, saved: SavedChunk) -> Chunk {
        let (stream, range) = match saved {
            SavedChunk::InMemory(chunk, _permit) => return chunk,
            SavedChunk::InFile(stream, range) => (stream, range),
        };
        let spool = self.clone();
        let result = spawn_blocking(move || spool.take(range)).await.map_err(io::Error::from);
        result
            .flatten()
            .map_or_else(|error| self.report(&error), |bytes| Chunk::Data(stream, bytes))
    }

    fn report(&self, error: &io::Error) -> Chunk {
        self.client.warn_once(&format!(
            "failed to buffer output in {}: {error}; set TMPDIR to a directory with free space",
            list_spool_directories()[0].display()
        ));
        Chunk::Gap(Gap::Unavailable)
    }

    fn append(&self, bytes: &[u8]) -> io::Result<Range<u64>> {
        let mut state = self.file.lock();
        let opened = match state.take() {
            Some(opened) => opened,
            None => (create_file()?, 0),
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

pub(super) fn create_file() -> io::Result<File> {
    let mut file = Err(io::Error::from(io::ErrorKind::NotFound));
    for directory in list_spool_directories() {
        file = file.or_else(|_| tempfile::tempfile_in(directory));
    }
    file
}

#[cfg(test)]
mod tests {
    use piecework_client::untyped::Silent;

    use super::*;

    #[tokio::test]
    async fn outputs_that_share_memory_and_the_file_stay_apart() {
        let client = ApiClient::new(kube::Client::new(axum::Router::new(), "default"), Silent);
        let spool = Arc::new(Spool::new(&client, 250));
        let build = |byte: u8| {
            (0..5_u8).map(move |number| Chunk::Data(Stream::Stdout, vec![byte + number; 100]))
        };
        let save = |byte| spool.clone().save(stream::iter(build(byte)).boxed());
        let (first, second) = tokio::join!(save(10), save(20));
        assert!(spool.file.lock().is_some());
        for (byte, output) in [(20, second), (10, first)] {
            assert_eq!(output.collect::<Vec<_>>().await, Vec::from_iter(build(byte)));
        }
    }
}

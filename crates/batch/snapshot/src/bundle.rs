//! A tree of files in a single file, which a node and a container can pass to each other.
//!
//! A bundle has the length of its index in eight bytes, the index as JSON, and then the contents of
//! the files in order.

use std::{
    fs::File,
    io::{self, Read, Seek, SeekFrom},
    os::unix::fs::FileExt,
    path::Path,
    sync::Arc,
};

use piecework_content::{BlobStore, MAX_ROOT_BYTES};
use rustix::{
    fs::{
        SeekFrom::{Data, Hole},
        seek,
    },
    io::Errno,
};

use crate::{
    Entry, Error, Result, Selection, Snapshot,
    error::run_blocking,
    limits::{MAX_ENTRIES, MAX_HOLE_BYTES, MAX_SNAPSHOT_BYTES},
    restore::{create, set_attributes},
    selection::open_beneath,
};

const HEADER_BYTES: u64 = 8;
/// Larger files start at a multiple of this, so that btrfs and XFS can share their blocks.
const BLOCK_BYTES: u64 = 4096;

/// An open bundle.
#[derive(Debug)]
pub struct Bundle {
    pub(crate) file: File,
    entries: Vec<Entry>,
    /// Where the contents of each entry start.
    pub(crate) offsets: Vec<u64>,
}

impl Bundle {
    /// Reads the index, which need not be trusted. Blocks.
    ///
    /// # Errors
    ///
    /// Fails if it is unreadable or malformed, or exceeds the limits of a snapshot.
    pub fn open(file: File) -> io::Result<Self> {
        let mut header = [0; HEADER_BYTES as usize];
        file.read_exact_at(&mut header, 0)?;
        let length = u64::from_le_bytes(header);
        if length > MAX_ROOT_BYTES {
            return Err(io::Error::other("the list of files is too long"));
        }
        let mut index = vec![0; length as usize];
        file.read_exact_at(&mut index, HEADER_BYTES)?;
        let entries: Vec<Entry> = serde_json::from_slice(&index)?;
        Ok(Self { offsets: compute_offsets(&entries, length)?, file, entries })
    }

    /// Returns the entries, with each directory before its contents.
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Fails with [`Error::TooSparse`] unless nearly all contents have been written. Blocks.
    pub(crate) fn check_holes(&self) -> Result<()> {
        let last = self.entries.last().zip(self.offsets.last());
        let end = last.map_or(0, |(entry, offset)| offset + entry.size());
        if measure_holes(&self.file, end) > MAX_HOLE_BYTES { Err(Error::TooSparse) } else { Ok(()) }
    }

    /// Creates the entry with this `index` at `path`. Blocks.
    ///
    /// # Errors
    ///
    /// Fails if `path` exists or cannot be written, or if the bundle is too short.
    pub fn extract(&self, index: usize, path: &Path) -> io::Result<()> {
        let entry = &self.entries[index];
        create(path, entry)?;
        if entry.size() > 0 {
            (&self.file).seek(SeekFrom::Start(self.offsets[index]))?;
            copy_exact(&self.file, &File::options().write(true).open(path)?, entry.size())?;
        }
        set_attributes(path, entry)
    }
}

impl Selection {
    /// Copies the files into `bundle`. Blocks.
    ///
    /// # Errors
    ///
    /// Fails if the files are too large or too sparse, or cannot be copied.
    pub fn write_bundle(&self, mut bundle: &File) -> io::Result<()> {
        let mut holes = 0;
        for (entry, offset) in self.entries.iter().zip(write_index(bundle, &self.entries)?) {
            if entry.size() > 0 {
                let mut source = open_beneath(&self.root, &entry.path)?;
                if !source.metadata()?.is_file() {
                    return Err(io::Error::other(Error::Changed(entry.path.clone())));
                }
                holes += measure_holes(&source, entry.size());
                if holes > MAX_HOLE_BYTES {
                    return Err(io::Error::other(Error::TooSparse));
                }
                source.rewind()?;
                bundle.seek(SeekFrom::Start(offset))?;
                copy_exact(&source, bundle, entry.size())?;
            }
        }
        Ok(())
    }
}

impl Snapshot {
    /// Fetches the files into `bundle`, which is incomplete until this succeeds.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::restore`].
    pub async fn write_bundle(&self, store: &dyn BlobStore, bundle: File) -> Result<()> {
        let bundle = Arc::new(bundle);
        let snapshot = self.clone();
        let file = bundle.clone();
        let offsets = run_blocking(move || {
            write_index(&file, snapshot.entries()).map_err(|error| Error::Write(".".into(), error))
        })
        .await?;
        let write = move |index: usize, offset: u64, bytes: &[u8]| {
            bundle.write_all_at(bytes, offsets[index] + offset)
        };
        self.fetch_contents(store, Arc::new(write), &|_, _| {}).await
    }
}

/// Returns where the contents of each entry belong.
fn write_index(bundle: &File, entries: &[Entry]) -> io::Result<Vec<u64>> {
    let index = serde_json::to_vec(entries)?;
    let length = index.len() as u64;
    bundle.write_all_at(&length.to_le_bytes(), 0)?;
    bundle.write_all_at(&index, HEADER_BYTES)?;
    compute_offsets(entries, length)
}

fn compute_offsets(entries: &[Entry], index_bytes: u64) -> io::Result<Vec<u64>> {
    let size = entries.iter().map(Entry::size).fold(0, u64::saturating_add);
    if size > MAX_SNAPSHOT_BYTES || entries.len() > MAX_ENTRIES {
        return Err(io::Error::other(Error::TooLarge));
    }
    let mut end = HEADER_BYTES + index_bytes;
    let place = |size: u64| {
        let start = if size > BLOCK_BYTES { end.next_multiple_of(BLOCK_BYTES) } else { end };
        end = start + size;
        start
    };
    Ok(entries.iter().map(Entry::size).map(place).collect())
}

/// Returns how many of the first `size` bytes are in holes or missing. Moves the file's position.
fn measure_holes(file: &File, size: u64) -> u64 {
    let mut position = 0;
    let mut holes = 0;
    while position < size {
        let data = match seek(file, Data(position)) {
            Ok(data) => data.clamp(position, size),
            Err(Errno::NXIO) => size,
            Err(_) => break,
        };
        holes += data - position;
        position = seek(file, Hole(data)).ok().filter(|hole| *hole > data).unwrap_or(size);
    }
    holes
}

fn copy_exact(source: &File, mut target: &File, size: u64) -> io::Result<()> {
    match io::copy(&mut source.take(size), &mut target)? == size {
        true => Ok(()),
        false => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

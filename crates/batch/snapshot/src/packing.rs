//! Stores selected files. Small files share a blob, and large ones are split.
//!
//! The root is stored last, so a snapshot that can be loaded is complete.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{Read, Seek, SeekFrom},
    os::{fd::OwnedFd, unix::fs::FileExt},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use futures::{
    StreamExt, TryStreamExt,
    future::{try_join, try_join_all},
    stream,
};
use piecework_content::{BlobStore, Digest, Limits, stream_bytes};
use rustix::fs::fstat;

use crate::{
    Bundle, Entry, Error, Kind, Result, Selection, Stamp,
    cache::{Cache, wait_until_cacheable},
    error::run_blocking,
    format::{Extent, encode},
    limits::{
        BLOB_BYTES, CONCURRENT_BLOBS, MAX_PACKED_BYTES, MAX_SNAPSHOT_BYTES, MAX_UNASKED_BYTES,
    },
    selection::open_beneath,
};

/// Receives the number of bytes that are done, and their total.
pub type Progress<'a> = &'a (dyn Fn(u64, u64) + Sync);

/// A snapshot that has been stored.
#[derive(Clone, Copy, Debug)]
pub struct Stored {
    pub root: Digest,
    /// The bytes of file contents that the store did not have.
    pub sent_bytes: u64,
}

/// Stores the files as a snapshot.
///
/// # Errors
///
/// Fails if they are too large, if one is unreadable or has changed, or if the store fails.
pub async fn store(
    selection: &Selection,
    store: &dyn BlobStore,
    progress: Progress<'_>,
) -> Result<Stored> {
    Plan::new(selection, selection.entries.clone())?.send(store, progress).await
}

/// Like [`store`], but checks for room first, and reads only the files that have changed since the
/// last call with the same `cache_file`.
///
/// # Errors
///
/// Fails if the store [is full](Error::is_store_full), or like [`store`].
pub async fn upload(
    selection: &Selection,
    store: &dyn BlobStore,
    cache_file: Option<&Path>,
    progress: Progress<'_>,
) -> Result<Stored> {
    let limits = store.limits().await?;
    let cache = cache_file.map(Cache::read).unwrap_or_default();
    let known = Vec::from_iter(cache.sizes.keys().copied());
    let missing = store.find_missing(&known).await?;
    let mut entries = selection.entries.clone();
    let mut sizes = BTreeMap::new();
    for (index, content) in cache.find_reusable(selection, missing) {
        sizes.extend(content.blobs.iter().map(|digest| (*digest, cache.sizes[digest])));
        entries[index].kind = Kind::File(content);
    }
    let mut plan = Plan::new(selection, entries)?;
    let stamps = wait_until_cacheable(&selection.stamps).await;
    plan.check_room(store, limits).await?;
    let stored = plan.send(store, progress).await?;
    if let Some(path) = cache_file {
        sizes.extend(plan.sizes);
        // Without a cache, the next upload is only slower.
        let _ = Cache { sizes, files: plan.entries.into_iter().zip(stamps).collect() }.write(path);
    }
    Ok(stored)
}

/// Stores the files of an untrusted bundle. Its paths are never opened.
///
/// # Errors
///
/// Fails if the bundle is too short or sparse, or if the store is full or fails.
pub async fn store_bundle(bundle: Arc<Bundle>, store: &dyn BlobStore) -> Result<Stored> {
    let bundle = run_blocking(move || bundle.check_holes().map(|()| bundle)).await?;
    let entries = bundle.entries().to_vec();
    let mut plan = Plan::assign_packs(Source::Bundle(bundle), entries);
    if plan.total <= MAX_UNASKED_BYTES {
        return plan.send_at_once(store).await;
    }
    if plan.packs.len() > 1 {
        // Storing only a part would use up the room for nothing.
        let limits = store.limits().await?;
        plan.check_room(store, limits).await?;
    }
    plan.send(store, &|_, _| {}).await
}

/// Where the contents of the entries are.
enum Source {
    /// With the stamp of each entry.
    Directory(Arc<OwnedFd>, Vec<Stamp>),
    Bundle(Arc<Bundle>),
}

/// A part of the entry `index`.
#[derive(Clone)]
struct Piece {
    index: usize,
    path: Arc<PathBuf>,
    extent: Extent,
}

/// The pieces that make up one blob.
#[derive(Clone, Default)]
struct Pack {
    pieces: Vec<Piece>,
    size: u64,
}

struct Plan {
    source: Arc<Source>,
    entries: Vec<Entry>,
    packs: Vec<Pack>,
    /// The bytes in all packs.
    total: u64,
    /// The length of each blob that [`Self::send`] has made.
    sizes: BTreeMap<Digest, u64>,
}

impl Plan {
    fn new(selection: &Selection, entries: Vec<Entry>) -> Result<Self> {
        if selection.size() > MAX_SNAPSHOT_BYTES {
            return Err(Error::TooLarge);
        }
        let source = Source::Directory(selection.root.clone(), selection.stamps.clone());
        Ok(Self::assign_packs(source, entries))
    }

    /// Assigns the files that have no blobs yet to packs.
    fn assign_packs(source: Source, mut entries: Vec<Entry>) -> Self {
        let mut packs = Vec::new();
        let mut shared = Pack::default();
        for (index, entry) in entries.iter_mut().enumerate() {
            let content = match &mut entry.kind {
                Kind::File(content) if content.blobs.is_empty() => content,
                _ => continue,
            };
            let path = Arc::new(entry.path.clone());
            for extent in content.split() {
                let piece = Piece { index, path: path.clone(), extent };
                if content.size > MAX_PACKED_BYTES {
                    packs.push(Pack { pieces: vec![piece], size: extent.length });
                    continue;
                }
                if shared.size + content.size > BLOB_BYTES {
                    packs.push(std::mem::take(&mut shared));
                }
                content.offset = shared.size;
                shared.size += content.size;
                shared.pieces.push(piece);
            }
        }
        if shared.size > 0 {
            packs.push(shared);
        }
        let total = packs.iter().map(|pack| pack.size).sum();
        Self { source: Arc::new(source), entries, packs, total, sizes: BTreeMap::new() }
    }

    async fn check_room(&self, store: &dyn BlobStore, limits: Limits) -> Result<()> {
        let available_bytes = limits.available_bytes();
        let free_disk_bytes = limits.free_disk_bytes.unwrap_or(u64::MAX);
        if self.total <= available_bytes.min(free_disk_bytes) {
            return Ok(());
        }
        // They may still fit, if the store has some of them.
        let mut seen = BTreeSet::new();
        let mut needed = 0;
        for pack in &self.packs {
            let (digest, _) = read_pack(self.source.clone(), pack.clone()).await?;
            if seen.insert(digest) && !store.find_missing(&[digest]).await?.is_empty() {
                needed += pack.size;
            }
            if needed > available_bytes {
                return Err(limits.build_error().into());
            }
            if needed > free_disk_bytes {
                return Err(Error::Store(piecework_content::Error::Full(format!(
                    "the disk of the server's content store has room for only {} MiB more; free \
                     some space there",
                    free_disk_bytes >> 20
                ))));
            }
        }
        Ok(())
    }

    async fn send(&mut self, store: &dyn BlobStore, progress: Progress<'_>) -> Result<Stored> {
        let source = self.source.clone();
        let mut transfers = stream::iter(std::mem::take(&mut self.packs))
            .map(move |pack| send_pack(store, source.clone(), pack))
            .buffered(CONCURRENT_BLOBS)
            .boxed();
        let mut done = 0;
        let mut sent_bytes = 0;
        while let Some((pack, digest, sent)) = transfers.try_next().await? {
            self.record(&pack, digest);
            sent_bytes += sent;
            done += pack.size;
            progress(done, self.total);
        }
        let (blobs, bytes) = encode(&self.entries)?;
        // Nothing refers to the first blobs yet, and a slow transfer can outlast their protection.
        if let Some(lost) = store.find_missing(&blobs).await?.pop() {
            let message = format!("{lost} was removed during the upload; try again");
            return Err(piecework_content::Error::Unavailable(message).into());
        }
        let root = Digest::of(&bytes);
        send_blob(store, root, bytes).await?;
        Ok(Stored { root, sent_bytes })
    }

    /// Sends a few bytes and their root concurrently, without asking which blobs the store has.
    async fn send_at_once(mut self, store: &dyn BlobStore) -> Result<Stored> {
        let mut puts = Vec::new();
        for pack in std::mem::take(&mut self.packs) {
            let (digest, bytes) = read_pack(self.source.clone(), pack.clone()).await?;
            self.record(&pack, digest);
            puts.push(store.put_bytes(bytes));
        }
        let (_, bytes) = encode(&self.entries)?;
        let (_, root) = try_join(try_join_all(puts), store.put_bytes(bytes)).await?;
        Ok(Stored { root, sent_bytes: self.total })
    }

    /// Notes that the pieces of `pack` are in the blob `digest`.
    fn record(&mut self, pack: &Pack, digest: Digest) {
        for piece in &pack.pieces {
            if let Kind::File(content) = &mut self.entries[piece.index].kind {
                content.blobs.push(digest);
            }
        }
        self.sizes.insert(digest, pack.size);
    }
}

async fn send_pack(
    store: &dyn BlobStore,
    source: Arc<Source>,
    pack: Pack,
) -> Result<(Pack, Digest, u64)> {
    let (digest, bytes) = read_pack(source, pack.clone()).await?;
    let sent = send_blob(store, digest, bytes).await?;
    Ok((pack, digest, sent))
}

/// Returns the number of bytes sent.
async fn send_blob(store: &dyn BlobStore, digest: Digest, bytes: Bytes) -> Result<u64> {
    if store.find_missing(&[digest]).await?.is_empty() {
        return Ok(0);
    }
    let size = bytes.len() as u64;
    store.put(&digest, size, stream_bytes(bytes)).await?;
    Ok(size)
}

async fn read_pack(source: Arc<Source>, pack: Pack) -> Result<(Digest, Bytes)> {
    run_blocking(move || {
        let mut bytes = Vec::with_capacity(pack.size as usize);
        for piece in &pack.pieces {
            match append(&source, piece, &mut bytes) {
                Ok(true) => {}
                Ok(false) => return Err(Error::Changed(piece.path.to_path_buf())),
                Err(error) => return Err(Error::read(&piece.path, error)),
            }
        }
        Ok((Digest::of(&bytes), Bytes::from(bytes)))
    })
    .await
}

/// Reads a piece, and returns whether its file is still as it was selected.
fn append(source: &Source, piece: &Piece, bytes: &mut Vec<u8>) -> std::io::Result<bool> {
    let (root, stamp) = match source {
        Source::Directory(root, stamps) => (root, stamps[piece.index]),
        Source::Bundle(bundle) => {
            let start = bytes.len();
            let offset = bundle.offsets[piece.index] + piece.extent.file_offset;
            bytes.resize(start + piece.extent.length as usize, 0);
            return bundle.file.read_exact_at(&mut bytes[start..], offset).map(|()| true);
        }
    };
    let mut file = open_beneath(root, &piece.path)?;
    file.seek(SeekFrom::Start(piece.extent.file_offset))?;
    let length = (&file).take(piece.extent.length).read_to_end(bytes)?;
    Ok(length as u64 == piece.extent.length && Stamp::from(fstat(&file)?) == stamp)
}

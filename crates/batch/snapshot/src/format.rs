//! The root of a snapshot: a sorted list of entries that point into blobs.

use std::{
    collections::BTreeSet,
    os::unix::ffi::OsStrExt,
    path::{Component, Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use piecework_content::{BlobStore, Digest, MAX_ROOT_BYTES};
use serde::{Deserialize, Serialize};

use crate::{
    Error, Result,
    error::run_blocking,
    limits::{BLOB_BYTES, MAX_DEPTH, MAX_ENTRIES, MAX_PATH_BYTES, MAX_SNAPSHOT_BYTES},
};

const VERSION: u32 = 1;

/// A file, directory or symbolic link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Relative, and without `.` or `..`. It may contain control characters and invalid UTF-8.
    #[serde(with = "escaped_path")]
    pub path: PathBuf,
    /// The permission bits, at most `0o777`.
    pub mode: u32,
    /// The modification time, in nanoseconds since 1970.
    pub mtime: i64,
    pub kind: Kind,
}

/// What an [`Entry`] is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Kind {
    Directory,
    File(Content),
    /// A symbolic link with this relative target.
    Link(#[serde(with = "escaped_path")] PathBuf),
}

/// Where the bytes of a file are. Equal values mean equal bytes, but not the other way round.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    /// The length in bytes.
    pub size: u64,
    /// One blob for every [`BLOB_BYTES`] of the file.
    pub(crate) blobs: Vec<Digest>,
    /// Where the file starts in a blob that it shares.
    pub(crate) offset: u64,
}

/// The part of a file that is in one blob.
#[derive(Clone, Copy)]
pub(crate) struct Extent {
    pub file_offset: u64,
    pub blob_offset: u64,
    pub length: u64,
}

impl Content {
    /// Divides the file into one extent for each blob.
    pub(crate) fn split(&self) -> impl Iterator<Item = Extent> + use<> {
        let size = self.size;
        let blob_offset = self.offset;
        (0..size).step_by(BLOB_BYTES as usize).map(move |file_offset| Extent {
            file_offset,
            blob_offset,
            length: BLOB_BYTES.min(size - file_offset),
        })
    }

    pub(crate) fn list_extents(&self) -> Vec<(Digest, Extent)> {
        self.blobs.iter().copied().zip(self.split()).collect()
    }
}

impl Entry {
    /// Returns the content if this is a regular file.
    pub fn content(&self) -> Option<&Content> {
        match &self.kind {
            Kind::File(content) => Some(content),
            Kind::Directory | Kind::Link(_) => None,
        }
    }

    /// Returns the length of a regular file in bytes, or else 0.
    pub fn size(&self) -> u64 {
        self.content().map_or(0, |content| content.size)
    }
}

#[derive(Serialize, Deserialize)]
struct Root<E> {
    version: u32,
    blobs: BTreeSet<Digest>,
    entries: E,
}

/// A validated list of stored files. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    pub(crate) entries: Arc<Vec<Entry>>,
}

impl Snapshot {
    /// Reads and validates the root `digest`, which need not be trusted.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Store`], [`Error::TooLarge`] or [`Error::Invalid`].
    pub async fn load(store: &dyn BlobStore, digest: &Digest) -> Result<Self> {
        let bytes = store.get_bytes(digest, MAX_ROOT_BYTES).await?;
        run_blocking(move || Self::decode(&bytes)).await
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self> {
        // The parser's message could quote the blob to a user who may not read it.
        let root = serde_json::from_slice::<Root<Vec<Entry>>>(bytes).ok();
        let Some(Root { version: VERSION, blobs, entries }) = root else {
            return Err(Error::Invalid("it is not a list of files in a known format".into()));
        };
        if entries.len() > MAX_ENTRIES || !entries.is_sorted_by(|a, b| a.path < b.path) {
            return Err(Error::Invalid("its entries are too many, repeated or unsorted".into()));
        }
        let snapshot = Self { entries: Arc::new(entries) };
        if let Some(entry) = snapshot.entries.iter().find(|each| !snapshot.is_valid(each, &blobs)) {
            let path: String = entry.path.to_string_lossy().chars().take(200).collect();
            return Err(Error::Invalid(format!("{path:?} is malformed or leaves the directory")));
        }
        if snapshot.size() > MAX_SNAPSHOT_BYTES {
            return Err(Error::TooLarge);
        }
        Ok(snapshot)
    }

    fn is_valid(&self, entry: &Entry, blobs: &BTreeSet<Digest>) -> bool {
        let parent = entry.path.parent().filter(|parent| !parent.as_os_str().is_empty());
        is_valid_path(&entry.path)
            && entry.mode <= 0o777
            && parent.is_none_or(|path| self.find(path).is_some_and(|e| e.kind == Kind::Directory))
            && match &entry.kind {
                Kind::Directory => true,
                Kind::Link(target) => stays_inside(&entry.path, target),
                Kind::File(content) => {
                    content.blobs.len() as u64 == content.size.div_ceil(BLOB_BYTES)
                        && content.offset <= BLOB_BYTES.saturating_sub(content.size)
                        && content.blobs.iter().all(|digest| blobs.contains(digest))
                }
            }
    }

    /// Returns the entries, sorted by path. The parent of each is an earlier [`Kind::Directory`].
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Returns the entry with this relative path.
    pub fn find(&self, path: &Path) -> Option<&Entry> {
        find_entry(&self.entries, path)
    }

    /// Returns the bytes in all files. Files can share blobs, so no quota limits this.
    pub fn size(&self) -> u64 {
        self.entries.iter().map(Entry::size).sum()
    }
}

pub(crate) fn find_entry<'a>(entries: &'a [Entry], path: &Path) -> Option<&'a Entry> {
    entries.get(entries.binary_search_by(|entry| entry.path.as_path().cmp(path)).ok()?)
}

/// Returns the blobs that the entries need, and their root.
pub(crate) fn encode(entries: &[Entry]) -> Result<(Vec<Digest>, Bytes)> {
    let blobs = entries.iter().filter_map(Entry::content).flat_map(|content| &content.blobs);
    let root = Root { version: VERSION, blobs: blobs.copied().collect(), entries };
    let bytes = serde_json::to_vec(&root).map_err(|error| Error::Invalid(error.to_string()))?;
    if bytes.len() as u64 > MAX_ROOT_BYTES {
        return Err(Error::Invalid(format!("its list of files exceeds {MAX_ROOT_BYTES} bytes")));
    }
    Ok((Vec::from_iter(root.blobs), bytes.into()))
}

pub(crate) fn is_valid_path(path: &Path) -> bool {
    let bytes = path.as_os_str().as_bytes();
    bytes.len() <= MAX_PATH_BYTES
        && !bytes.contains(&0)
        && path.iter().count() <= MAX_DEPTH
        && bytes.split(|byte| *byte == b'/').all(|name| !matches!(name, b"" | b"." | b".."))
}

/// Allows `..` only at the start of `target`. After another link, it could lead anywhere.
pub(crate) fn stays_inside(link: &Path, target: &Path) -> bool {
    let parts = Vec::from_iter(target.components().filter(|part| *part != Component::CurDir));
    let ascents = parts.iter().take_while(|part| **part == Component::ParentDir).count();
    ascents < link.iter().count()
        && parts[ascents..].iter().all(|part| matches!(part, Component::Normal(_)))
}

/// Percent-encodes paths, because JSON cannot hold arbitrary bytes.
mod escaped_path {
    use std::{
        ffi::OsString,
        os::unix::ffi::{OsStrExt, OsStringExt},
        path::{Path, PathBuf},
    };

    use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
    use serde::{Deserialize, Deserializer, Serializer};

    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

    pub fn serialize<S: Serializer>(path: &Path, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&percent_encode(path.as_os_str().as_bytes(), ESCAPED))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<PathBuf, D::Error> {
        let text = String::deserialize(deserializer)?;
        Ok(OsString::from_vec(percent_decode_str(&text).collect()).into())
    }
}

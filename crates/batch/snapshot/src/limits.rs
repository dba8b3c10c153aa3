//! The limits of a snapshot (docs/reference/limits.md).

/// The most files, directories and links in a snapshot.
pub const MAX_ENTRIES: usize = 200_000;
/// The most bytes in all files. A sparse file could otherwise keep a node busy for days.
pub const MAX_SNAPSHOT_BYTES: u64 = 256 << 30;
/// The most bytes in the holes of collected files, which cost an item nothing and its node much.
pub const MAX_HOLE_BYTES: u64 = 4 << 30;
/// The most components in a path. A scan keeps a directory open for each.
pub const MAX_DEPTH: usize = 128;
/// The longest path. The rest of `PATH_MAX` is for the directory that it is restored in.
pub const MAX_PATH_BYTES: usize = 3072;
/// The longest pattern.
pub const MAX_PATTERN_BYTES: usize = 256;
/// The largest blob of file contents. This is part of the format.
pub(crate) const BLOB_BYTES: u64 = 4 << 20;
/// The largest file that shares a blob with others.
pub(crate) const MAX_PACKED_BYTES: u64 = 1 << 20;
/// Up to this size, sending collected files costs less than asking whether the store has them.
pub(crate) const MAX_UNASKED_BYTES: u64 = 64 << 10;
/// How many blobs are transferred, and held in memory, at once.
pub(crate) const CONCURRENT_BLOBS: usize = 6;

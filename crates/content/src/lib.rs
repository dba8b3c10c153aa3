//! A content-addressed store for images, uploads and collected files (spec/content.md, ADR 0060).
//!
//! A blob becomes visible only when it is whole and matches its digest.

mod blobs;
mod digest;
mod error;
mod root;
mod tag;

pub use blobs::{Blob, BlobStore, BlobStream, Limits, stream_bytes, stream_file};
pub use digest::{Digest, Hasher};
pub use error::{Error, Result};
pub use root::{MAX_ROOT_BYTES, check_root, read_root};
pub use tag::Tag;

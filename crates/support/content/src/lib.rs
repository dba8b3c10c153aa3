//! A content-addressed store for images, uploads and collected files (spec/content.md, ADR 0060).
//!
//! Clients use a [`BlobStore`]: [`ApiBlobs`] for a server, or a [`Bucket`] directly. A server keeps
//! a [`Repository`] for each namespace, which adds tags, a quota and garbage collection.
//!
//! A blob becomes visible only when it is whole and matches its digest.

mod activity;
pub mod api;
mod blobs;
mod bucket;
mod copy;
mod digest;
mod error;
mod garbage;
mod hold;
mod quota;
mod repository;
mod retry;
mod root;
mod s3;
mod tag;
#[cfg(test)]
mod tests;

pub use api::ApiBlobs;
pub use blobs::{
    Blob, BlobStore, BlobStream, IDLE_TIMEOUT, Limits, OpenBlob, stream_bytes, stream_file,
};
pub use bucket::{Bucket, Disk, Entry};
pub use copy::copy_repositories;
pub use digest::{Digest, Hasher};
pub use error::{Error, Result};
pub use garbage::{Collection, find_digests};
pub use quota::Allowance;
pub use repository::Repository;
pub use retry::RetryingStore;
pub use root::{MAX_ROOT_BYTES, check_root, read_root};
pub use tag::Tag;

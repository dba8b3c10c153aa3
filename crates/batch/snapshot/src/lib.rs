//! Immutable snapshots of directories, for uploads and collected files (ADR 0061).
//!
//! [`scan()`] and [`Patterns::select`] choose files, [`store`] and [`upload`] turn them into blobs,
//! and [`Snapshot`] reads them back. A loaded snapshot has no path or link that leads out of it.

mod bundle;
mod cache;
mod error;
mod format;
pub mod limits;
pub mod named_files;
mod packing;
mod patterns;
pub mod relocation;
mod restore;
mod scan;
mod selection;
#[cfg(test)]
mod tests;
pub mod uncollected;

pub use bundle::Bundle;
pub use error::{Error, Result};
pub use format::{Content, Entry, Kind, Snapshot};
pub use packing::{Progress, Stored, store, store_bundle, upload};
pub use patterns::{Matches, Patterns};
pub use restore::set_attributes;
pub use scan::{IGNORE_FILE, Scan, is_environment, scan};
pub use selection::{Selection, SkipReason, Skipped, Stamp};

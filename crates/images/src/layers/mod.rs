//! Unpacks layer archives into directories for overlayfs.
//!
//! Archives are untrusted: every path is resolved inside the target directory.

pub mod compression;
pub mod confined_dir;
mod lower;
mod pax;
mod sparse;
mod tar_headers;
pub mod unpack;

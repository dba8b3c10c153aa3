//! Unpacks layer archives into directories for overlayfs.
//!
//! An archive is decompressed and hashed (`compression`), its headers are normalized
//! (`tar_headers`), and its entries are written one by one (`unpack`). Archives are untrusted:
//! every path is resolved inside the target directory (`confined_dir`).

pub mod compression;
pub mod confined_dir;
mod lower;
mod pax;
mod sparse;
mod tar_headers;
pub mod unpack;

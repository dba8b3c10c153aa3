//! Wrappers around `piecework_fs` that add the operation and path to errors.

use std::{fs::DirBuilder, os::unix::fs::DirBuilderExt, path::Path};

use piecework_fs::Durability;

use super::{Error, error};

pub(super) fn create_private_directory(path: &Path, durability: Durability) -> Result<(), Error> {
    let created = match durability {
        Durability::Synced => piecework_fs::private::make_directory(path),
        Durability::Unsynced => DirBuilder::new().recursive(true).mode(0o700).create(path),
    };
    created.map_err(error::file_error("use directory", path))
}

/// Reads a file, or returns `None` if it does not exist.
pub(super) fn read(path: &Path) -> Result<Option<String>, Error> {
    piecework_fs::private::read(path).map_err(error::file_error("read", path))
}

pub(super) fn write_private(path: &Path, text: &str, durability: Durability) -> Result<(), Error> {
    piecework_fs::write_atomic(path, text.as_bytes(), 0o600, durability)
        .map_err(error::file_error("write", path))
}

//! Wrappers around `piecework_fs::private` that add the operation and path to errors.

use std::path::Path;

use super::{Error, error};

pub(super) fn create_private_directory(path: &Path) -> Result<(), Error> {
    piecework_fs::private::make_directory(path).map_err(error::file_error("use directory", path))
}

/// Reads a file, or returns `None` if it does not exist.
pub(super) fn read(path: &Path) -> Result<Option<String>, Error> {
    piecework_fs::private::read(path).map_err(error::file_error("read", path))
}

pub(super) fn write_private(path: &Path, text: &str) -> Result<(), Error> {
    piecework_fs::private::write(path, text).map_err(error::file_error("write", path))
}

//! Private files, with errors that say what was done to which.
//!
//! In: paths and texts. Out: what `piecework_fs::private` makes of them. Never: an error without a path.

use std::path::Path;

use super::{Error, error};

pub(super) fn private_directory(path: &Path) -> Result<(), Error> {
    piecework_fs::private::make_directory(path).map_err(error::file("use directory", path))
}

/// The text of a file; None when there is none.
pub(super) fn read(path: &Path) -> Result<Option<String>, Error> {
    piecework_fs::private::read(path).map_err(error::file("read", path))
}

pub(super) fn write_private(path: &Path, text: &str) -> Result<(), Error> {
    piecework_fs::private::write(path, text).map_err(error::file("write", path))
}

//! Parses GNU sparse files in PAX archives (`tar -S --format=pax`).
//!
//! A map of data extents precedes the data. The real name and size are in PAX records, and the
//! header has only a placeholder name.

use std::{
    ffi::OsStr,
    io::{self, Read},
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use super::pax::{PaxRecords, parse_number};
use crate::{Error, limits::MAX_SPARSE_PARTS};

// The map is padded to whole tar blocks.
const BLOCK_SIZE: usize = 512;

/// The metadata of a sparse file.
#[derive(Debug)]
pub struct SparseFile {
    pub name: PathBuf,
    /// The logical size in bytes, including holes.
    pub size: u64,
    /// Alternating offsets and lengths, for versions 0.0 and 0.1, which keep them in the header.
    map: Option<Vec<u64>>,
}

impl SparseFile {
    /// Returns the sparse metadata of the entry at `path`, or `None` for an ordinary file.
    ///
    /// # Errors
    ///
    /// Fails if the records are malformed or of an unsupported version.
    pub fn from_pax(pax: &PaxRecords, path: &Path) -> Result<Option<Self>, Error> {
        if pax.filter_by_prefix("GNU.sparse.").next().is_none() {
            return Ok(None);
        }
        let unsupported = || {
            Error::Invalid(format!(
                "the archive's entry {path:?} is a sparse file in a format that is not supported"
            ))
        };
        let map = match (pax.get("GNU.sparse.major"), pax.get("GNU.sparse.minor")) {
            (Some(b"1"), Some(b"0")) => None,
            (None | Some(b"0"), _) => {
                let records = pax.filter_by_prefix("GNU.sparse.").filter(|(key, value)| {
                    matches!(*key, b"map" | b"offset" | b"numbytes") && !value.is_empty()
                });
                let numbers = records
                    .flat_map(|(_, value)| value.split(|byte| *byte == b','))
                    .map(parse_number);
                Some(numbers.collect::<Option<Vec<u64>>>().ok_or_else(unsupported)?)
            }
            _ => return Err(unsupported()),
        };
        let size = pax
            .get("GNU.sparse.realsize")
            .or(pax.get("GNU.sparse.size"))
            .and_then(parse_number)
            .ok_or_else(unsupported)?;
        let name =
            pax.get("GNU.sparse.name").map_or(path, |name| Path::new(OsStr::from_bytes(name)));
        Ok(Some(Self { name: name.to_owned(), size, map }))
    }

    /// Reads the `(offset, length)` of each extent, leaving `source` at the data.
    ///
    /// # Errors
    ///
    /// Fails if the map is malformed or too long, or an extent is out of order or out of bounds.
    pub fn read_extents<R: Read>(&self, source: &mut R) -> io::Result<Vec<(u64, u64)>> {
        let invalid = || io::Error::new(io::ErrorKind::InvalidData, "invalid sparse file map");
        let mut block = [0u8; BLOCK_SIZE];
        let mut position = BLOCK_SIZE;
        let mut from_header = self
            .map
            .as_ref()
            .map(|map| std::iter::once(map.len().div_ceil(2) as u64).chain(map.iter().copied()));
        let mut number = || -> io::Result<u64> {
            if let Some(numbers) = &mut from_header {
                return numbers.next().ok_or_else(invalid);
            }
            let mut number = 0u64;
            loop {
                if position == BLOCK_SIZE {
                    source.read_exact(&mut block)?;
                    position = 0;
                }
                let byte = block[position];
                position += 1;
                match byte {
                    b'0'..=b'9' => {
                        let digit = u64::from(byte - b'0');
                        number = number
                            .checked_mul(10)
                            .and_then(|number| number.checked_add(digit))
                            .ok_or_else(invalid)?;
                    }
                    b'\n' => return Ok(number),
                    _ => return Err(invalid()),
                }
            }
        };
        let count = number()?;
        if count > MAX_SPARSE_PARTS {
            return Err(invalid());
        }
        let mut extents = Vec::new();
        let mut end = 0;
        for _ in 0..count {
            let offset = number()?;
            let length = number()?;
            if offset < end {
                return Err(invalid());
            }
            end = offset.checked_add(length).filter(|end| *end <= self.size).ok_or_else(invalid)?;
            extents.push((offset, length));
        }
        Ok(extents)
    }
}

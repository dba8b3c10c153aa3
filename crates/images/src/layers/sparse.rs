//! Files with holes as GNU tar packs them in the PAX format (`tar -S --format=pax`): a map of their parts comes first, then the parts.
//!
//! In: an entry and its PAX records. Out: the file's name, its size, and where its parts belong. Never: a part outside the file or out of
//! order; the name that GNU tar makes up for programs that do not know of this.

use super::pax::{PaxRecords, parse_number};
use crate::Error;
use crate::limits::MAX_SPARSE_PARTS;
use std::{
    ffi::OsStr,
    io::{self, Read},
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

// The map fills whole blocks of an archive.
const BLOCK: usize = 512;

#[derive(Debug)]
pub struct Sparse {
    pub name: PathBuf,
    /// In bytes, with the holes.
    pub size: u64,
    /// Alternating offsets and lengths, for versions 0.0 and 0.1, which keep them in the header.
    map: Option<Vec<u64>>,
}

impl Sparse {
    /// None: a file like others. `path`: what the entry is called.
    pub fn of(pax: &PaxRecords, path: &Path) -> Result<Option<Self>, Error> {
        if pax.with_prefix("GNU.sparse.").next().is_none() {
            return Ok(None);
        }
        let unsupported = || Error::Invalid(format!("the archive's entry {path:?} is a sparse file in a format that is not supported"));
        let map = match (pax.get("GNU.sparse.major"), pax.get("GNU.sparse.minor")) {
            (Some(b"1"), Some(b"0")) => None,
            (None | Some(b"0"), _) => {
                let records = pax
                    .with_prefix("GNU.sparse.")
                    .filter(|(key, value)| matches!(*key, b"map" | b"offset" | b"numbytes") && !value.is_empty());
                let numbers = records.flat_map(|(_, value)| value.split(|byte| *byte == b',')).map(parse_number);
                Some(numbers.collect::<Option<Vec<u64>>>().ok_or_else(unsupported)?)
            }
            _ => return Err(unsupported()),
        };
        let size = pax.get("GNU.sparse.realsize").or(pax.get("GNU.sparse.size")).and_then(parse_number).ok_or_else(unsupported)?;
        let name = pax.get("GNU.sparse.name").map_or(path, |name| Path::new(OsStr::from_bytes(name)));
        Ok(Some(Self { name: name.to_owned(), size, map }))
    }

    /// Reads the map: place and length of each part. The parts themselves are what follows.
    pub fn parts<R: Read>(&self, source: &mut R) -> io::Result<Vec<(u64, u64)>> {
        let wrong = || io::Error::new(io::ErrorKind::InvalidData, "the map of a file with holes is wrong");
        let (mut block, mut at) = ([0u8; BLOCK], BLOCK);
        let mut from_header = self.map.as_ref().map(|map| std::iter::once(map.len().div_ceil(2) as u64).chain(map.iter().copied()));
        let mut number = || -> io::Result<u64> {
            if let Some(numbers) = &mut from_header {
                return numbers.next().ok_or_else(wrong);
            }
            let mut number = 0u64;
            loop {
                if at == BLOCK {
                    source.read_exact(&mut block)?;
                    at = 0;
                }
                let byte = block[at];
                at += 1;
                match byte {
                    b'0'..=b'9' => {
                        let digit = u64::from(byte - b'0');
                        number = number.checked_mul(10).and_then(|number| number.checked_add(digit)).ok_or_else(wrong)?;
                    }
                    b'\n' => return Ok(number),
                    _ => return Err(wrong()),
                }
            }
        };
        let count = number()?;
        if count > MAX_SPARSE_PARTS {
            return Err(wrong());
        }
        let (mut parts, mut end) = (Vec::new(), 0);
        for _ in 0..count {
            let (place, length) = (number()?, number()?);
            if place < end {
                return Err(wrong());
            }
            end = place.checked_add(length).filter(|end| *end <= self.size).ok_or_else(wrong)?;
            parts.push((place, length));
        }
        Ok(parts)
    }
}

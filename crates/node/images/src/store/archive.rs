//! Reads the outer tar archive of an import, which may arrive through a pipe.

use std::{
    io::{self, Chain, Cursor, Read},
    path::Path,
};

use crate::{
    Error,
    layers::{
        compression::decompress,
        unpack::{UnpackMode, unpack},
    },
    limits::UnpackLimits,
};

/// The latest magic number, that of SIF, ends here. It follows a `#!` line of 32 bytes.
const MAGIC_BYTES: u64 = 41;

/// An archive that is not empty and has a supported compression.
pub struct ArchiveReader<'a, R> {
    stream: Chain<Cursor<Vec<u8>>, R>,
    name: &'a str,
    is_exhausted: bool,
}

impl<'a, R: Read + Send> ArchiveReader<'a, R> {
    /// Waits for the first bytes of `source`, which errors call `name`.
    ///
    /// # Errors
    ///
    /// Fails if `source` is unreadable, empty, or in a known format that needs converting.
    pub fn open(mut source: R, name: &'a str) -> Result<Self, Error> {
        let mut magic = Vec::new();
        let read = source.by_ref().take(MAGIC_BYTES).read_to_end(&mut magic);
        read.map_err(|error| Error::io(format!("read {name}"), error))?;
        let problem = match magic[..] {
            [] => "is empty; check the command that wrote it",
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => {
                "is compressed with xz; pipe it through `xz -d`"
            }
            [b'B', b'Z', b'h', _, b'1', b'A', ..] => {
                "is compressed with bzip2; pipe it through `bzip2 -d`"
            }
            [b'P', b'K', 3, 4, ..] => {
                "is a ZIP file; unpack it with `unzip` and import its content"
            }
            [b'h', b's', b'q', b's', ..] => {
                "is a SquashFS filesystem; make an image of it with `sqfs2tar FILE | podman import \
                 - NAME`, and import the output of `podman save NAME`"
            }
            _ if magic.ends_with(b"SIF_MAGIC") => {
                "is a SIF image of Apptainer or Singularity; convert it with `skopeo copy sif:FILE \
                 oci:DIR:TAG` and import DIR, then give its variables, working directory and \
                 command yourself, because the conversion loses them"
            }
            _ => {
                let stream = Cursor::new(magic).chain(source);
                return Ok(Self { stream, name, is_exhausted: false });
            }
        };
        Err(Error::Invalid(format!("{name} {problem}")))
    }

    /// Unpacks the archive into the empty directory `target`.
    ///
    /// # Errors
    ///
    /// Fails if the archive is truncated, corrupt or exceeds `limits`, or if writing fails.
    pub fn extract(mut self, target: &Path, limits: UnpackLimits) -> Result<(), Error> {
        let name = self.name;
        let tar = decompress(&mut self).map_err(|e| Error::io(format!("read {name}"), e))?;
        let result = unpack(tar, target, UnpackMode::Plain, &[], limits, None);
        result.map(drop).map_err(|error| match error {
            Error::Invalid(message) if self.is_exhausted => Error::Invalid(format!(
                "{name} is truncated or not a tar archive; check the command that wrote it \
                 ({message})"
            )),
            Error::Invalid(message) => Error::Invalid(format!("{name}: {message}")),
            other => other,
        })
    }
}

impl<R: Read> Read for ArchiveReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.stream.read(buffer)?;
        self.is_exhausted |= count == 0 && !buffer.is_empty();
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_compression_after_a_short_read() {
        let archive = zstd::encode_all(&[0; 1024][..], 1).unwrap();
        let (first, rest) = archive.split_at(1);
        let target = tempfile::tempdir().unwrap();
        let reader = ArchiveReader::open(first.chain(rest), "pipe").unwrap();
        reader.extract(target.path(), UnpackLimits::default()).unwrap();
    }
}

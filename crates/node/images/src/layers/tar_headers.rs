//! Adapts a tar stream for the `tar` crate, which trusts header lengths and is stricter than Go's
//! reader.
//!
//! Blank numeric fields and the sizes of entries without content become zero, and missing final
//! padding is added. Each entry's metadata is limited to `MAX_ENTRY_HEADER_BYTES`. File content is
//! unchanged.

use std::{
    cell::Cell,
    collections::VecDeque,
    io::{self, Read},
};

use super::pax::PaxRecords;
use crate::limits::MAX_ENTRY_HEADER_BYTES;

/// The tar block size. Headers and file content are aligned to it.
const BLOCK_SIZE: u64 = 512;

/// The part of the archive that the `tar` crate is reading.
#[derive(Clone, Copy)]
pub enum ArchivePart {
    Content,
    /// The padding after content that ends at byte `after`, then headers, limited to `remaining`
    /// more bytes.
    Headers {
        after: u64,
        remaining: u64,
    },
}

impl ArchivePart {
    /// Starts the headers that follow content ending at byte `after`.
    pub fn headers(after: u64) -> Self {
        ArchivePart::Headers { after, remaining: MAX_ENTRY_HEADER_BYTES }
    }
}

/// A reader that normalizes headers and extracts PAX records.
pub struct HeaderNormalizer<'a, R> {
    pub inner: R,
    part: &'a Cell<ArchivePart>,
    /// Receives the PAX records of the next entry.
    pax: &'a Cell<PaxRecords>,
    /// The part of a PAX header's body that the library has not read yet.
    pending: VecDeque<u8>,
    position: u64,
}

impl<'a, R> HeaderNormalizer<'a, R> {
    /// Wraps `inner`. The caller updates `part` as it iterates over entries.
    pub fn new(inner: R, part: &'a Cell<ArchivePart>, pax: &'a Cell<PaxRecords>) -> Self {
        HeaderNormalizer { inner, part, pax, pending: VecDeque::new(), position: 0 }
    }
}

impl<R: Read> HeaderNormalizer<'_, R> {
    /// Reads ahead if `header` starts a PAX extended header.
    fn extract_pax(&mut self, header: &tar::Header) -> io::Result<()> {
        if header.entry_type().is_pax_local_extensions() && has_valid_checksum(header) {
            let mut body = Vec::new();
            self.inner
                .by_ref()
                .take(header.entry_size()?.min(MAX_ENTRY_HEADER_BYTES))
                .read_to_end(&mut body)?;
            self.pax.set(PaxRecords::extract(&mut body));
            self.pending = body.into();
        }
        Ok(())
    }

    fn read_headers(&mut self, buffer: &mut [u8], after: u64) -> io::Result<usize> {
        if !self.pending.is_empty() {
            return self.pending.read(buffer);
        }
        if buffer.len() as u64 == BLOCK_SIZE && self.position.is_multiple_of(BLOCK_SIZE) {
            let count = io::copy(&mut self.inner.by_ref().take(BLOCK_SIZE), &mut &mut *buffer)?;
            if count == BLOCK_SIZE {
                normalize_header(buffer);
                self.extract_pax(tar::Header::from_byte_slice(buffer))?;
            }
            return Ok(count as usize);
        }
        match self.inner.read(buffer)? {
            // `umoci insert` omitted the final padding until 2024.
            0 if self.position == after => {
                let missing =
                    buffer.len().min((after.next_multiple_of(BLOCK_SIZE) - after) as usize);
                buffer[..missing].fill(0);
                Ok(missing)
            }
            count => Ok(count),
        }
    }
}

impl<R: Read> Read for HeaderNormalizer<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = match self.part.get() {
            ArchivePart::Content => (&mut self.pending).chain(&mut self.inner).read(buffer)?,
            ArchivePart::Headers { after, remaining } => {
                let count = self.read_headers(buffer, after)?;
                let message = || {
                    format!(
                        "an entry of the archive has more than {MAX_ENTRY_HEADER_BYTES} bytes of \
                         names and attributes"
                    )
                };
                let remaining = remaining
                    .checked_sub(count as u64)
                    .ok_or_else(|| io::Error::new(io::ErrorKind::FileTooLarge, message()))?;
                self.part.set(ArchivePart::Headers { after, remaining });
                count
            }
        };
        self.position += count as u64;
        Ok(count)
    }
}

/// Rewrites a header to match Go's interpretation. Blocks with a bad checksum are left unchanged.
fn normalize_header(block: &mut [u8]) {
    let mut header = tar::Header::from_byte_slice(block).clone();
    let old = header.as_old_mut();
    // Links, devices, directories and pipes have no content. Bazel gave hard links their file's
    // size until 2025.
    if (b'1'..=b'6').contains(&old.linkflag[0])
        && old.size.iter().any(|byte| !matches!(byte, 0 | b' ' | b'0'))
    {
        old.size.fill(0);
    }
    // .NET (`dotnet publish /t:PublishContainer`) writes nothing for a zero.
    let numbers: [&mut [u8]; 4] = [&mut old.mode, &mut old.uid, &mut old.gid, &mut old.size];
    for number in
        numbers.into_iter().filter(|number| number.iter().all(|byte| matches!(byte, 0 | b' ')))
    {
        number.fill(0);
        number[0] = b'0';
    }
    if header.as_bytes() != block && has_valid_checksum(tar::Header::from_byte_slice(block)) {
        header.set_cksum();
        block.copy_from_slice(header.as_bytes());
    }
}

fn has_valid_checksum(header: &tar::Header) -> bool {
    let mut recomputed = header.clone();
    recomputed.set_cksum();
    header.cksum().is_ok_and(|stored| recomputed.cksum().is_ok_and(|sum| sum == stored))
}

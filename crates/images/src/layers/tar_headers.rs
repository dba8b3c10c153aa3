//! A tar stream on its way to the library that reads it, which believes any length and is stricter than Go's, for which images are made.
//!
//! In: the bytes of an archive; where its reader is. Out: the same, but blank numbers of headers are zeros, as is the size of what has
//! no content, and the last file is padded.
//! Never: more than `MAX_ENTRY_HEADER_BYTES` of names and attributes for one entry; a change of what a file holds.

use std::{
    cell::Cell,
    collections::VecDeque,
    io::{self, Read},
};

use super::pax::PaxRecords;
use crate::limits::MAX_ENTRY_HEADER_BYTES;

/// Bytes of a block of tar: headers and the content of files begin at multiples of it.
const BLOCK: u64 = 512;

/// What the library reads now.
#[derive(Clone, Copy)]
pub enum Part {
    Content,
    /// The padding of the entry whose content ends at byte `after`, then headers; `room`: how many bytes of them may still come.
    Headers {
        after: u64,
        room: u64,
    },
}

impl Part {
    pub fn headers(after: u64) -> Self {
        Part::Headers { after, room: MAX_ENTRY_HEADER_BYTES }
    }
}

pub struct TarHeaders<'a, R> {
    pub inner: R,
    part: &'a Cell<Part>,
    /// Receives the PAX records of the next entry.
    pax: &'a Cell<PaxRecords>,
    /// The part of a PAX header's body that the library has not read yet.
    pending: VecDeque<u8>,
    position: u64,
}

impl<'a, R> TarHeaders<'a, R> {
    pub fn new(inner: R, part: &'a Cell<Part>, pax: &'a Cell<PaxRecords>) -> Self {
        TarHeaders { inner, part, pax, pending: VecDeque::new(), position: 0 }
    }
}

impl<R: Read> TarHeaders<'_, R> {
    /// Reads ahead if `header` starts a PAX extended header.
    fn extract_pax(&mut self, header: &tar::Header) -> io::Result<()> {
        if header.entry_type().is_pax_local_extensions() && has_its_checksum(header) {
            let mut body = Vec::new();
            self.inner.by_ref().take(header.entry_size()?.min(MAX_ENTRY_HEADER_BYTES)).read_to_end(&mut body)?;
            self.pax.set(PaxRecords::extract(&mut body));
            self.pending = body.into();
        }
        Ok(())
    }

    fn read_headers(&mut self, buffer: &mut [u8], after: u64) -> io::Result<usize> {
        if !self.pending.is_empty() {
            return self.pending.read(buffer);
        }
        if buffer.len() as u64 == BLOCK && self.position.is_multiple_of(BLOCK) {
            let count = io::copy(&mut self.inner.by_ref().take(BLOCK), &mut &mut *buffer)?;
            if count == BLOCK {
                as_go_reads_it(buffer);
                self.extract_pax(tar::Header::from_byte_slice(buffer))?;
            }
            return Ok(count as usize);
        }
        match self.inner.read(buffer)? {
            // `umoci insert` ended its layers so until 2024.
            0 if self.position == after => {
                let missing = buffer.len().min((after.next_multiple_of(BLOCK) - after) as usize);
                buffer[..missing].fill(0);
                Ok(missing)
            }
            count => Ok(count),
        }
    }
}

impl<R: Read> Read for TarHeaders<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = match self.part.get() {
            Part::Content => (&mut self.pending).chain(&mut self.inner).read(buffer)?,
            Part::Headers { after, room } => {
                let count = self.read_headers(buffer, after)?;
                let why = || format!("an entry of the archive has more than {MAX_ENTRY_HEADER_BYTES} bytes of names and attributes");
                let room = room.checked_sub(count as u64).ok_or_else(|| io::Error::new(io::ErrorKind::FileTooLarge, why()))?;
                self.part.set(Part::Headers { after, room });
                count
            }
        };
        self.position += count as u64;
        Ok(count)
    }
}

/// A block without the right checksum is no header, and stays.
fn as_go_reads_it(block: &mut [u8]) {
    let mut header = tar::Header::from_byte_slice(block).clone();
    let old = header.as_old_mut();
    // Links, devices, directories and pipes have no content. Bazel gave hard links their file's size until 2025.
    if (b'1'..=b'6').contains(&old.linkflag[0]) && old.size.iter().any(|byte| !matches!(byte, 0 | b' ' | b'0')) {
        old.size.fill(0);
    }
    // .NET (`dotnet publish /t:PublishContainer`) writes nothing for a zero.
    let numbers: [&mut [u8]; 4] = [&mut old.mode, &mut old.uid, &mut old.gid, &mut old.size];
    for number in numbers.into_iter().filter(|number| number.iter().all(|byte| matches!(byte, 0 | b' '))) {
        number.fill(0);
        number[0] = b'0';
    }
    if header.as_bytes() != block && has_its_checksum(tar::Header::from_byte_slice(block)) {
        header.set_cksum();
        block.copy_from_slice(header.as_bytes());
    }
}

fn has_its_checksum(header: &tar::Header) -> bool {
    let mut summed = header.clone();
    summed.set_cksum();
    header.cksum().is_ok_and(|said| summed.cksum().is_ok_and(|sum| sum == said))
}

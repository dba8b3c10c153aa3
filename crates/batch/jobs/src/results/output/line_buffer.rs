//! Holds back a line until it has ended, however long it is.

use std::{fs::File, io, mem::take, os::unix::fs::FileExt};

use piecework_client::untyped::Failure;

use super::spool::create_file;
use crate::limits::MAX_LOG_LINE_BYTES;

/// The unfinished line of one stream. The start of a long one waits in a temporary file.
#[derive(Default)]
pub struct LineBuffer {
    label: String,
    file: Option<File>,
    bytes_in_file: usize,
    rest: Vec<u8>,
}

impl LineBuffer {
    /// Creates a buffer that starts each line with `label`.
    pub fn with_label(label: String) -> Self {
        Self { label, ..Self::default() }
    }

    /// Returns `true` between two lines.
    pub fn is_empty(&self) -> bool {
        self.bytes_in_file == 0 && self.rest.is_empty()
    }

    /// Returns the lines that `bytes` completes. Nothing may be printed between their pieces.
    pub fn push(&mut self, bytes: &[u8]) -> impl Iterator<Item = Result<Vec<u8>, Failure>> + use<> {
        let (lines, rest) = bytes.split_at(memchr::memrchr(b'\n', bytes).map_or(0, |at| at + 1));
        self.append(lines);
        let pieces = (!lines.is_empty()).then(|| self.drain());
        self.append(rest);
        if self.rest.len() > MAX_LOG_LINE_BYTES {
            // On a full disk, the line stays in memory.
            let _ = self.spill();
        }
        pieces.into_iter().flatten()
    }

    /// Removes and returns what is held back, in pieces that are not empty.
    pub fn drain(&mut self) -> impl Iterator<Item = Result<Vec<u8>, Failure>> + use<> {
        let Self { label, file, bytes_in_file, rest } = take(self);
        self.label = label;
        let start = (0..bytes_in_file).step_by(MAX_LOG_LINE_BYTES).filter_map(move |offset| {
            let mut piece = vec![0; MAX_LOG_LINE_BYTES.min(bytes_in_file - offset)];
            let read = file.as_ref()?.read_exact_at(&mut piece, offset as u64);
            Some(read.map(|()| piece).map_err(|error| {
                Failure::Incomplete(format!(
                    "cannot read a long line back from its temporary file: {error}; set TMPDIR to \
                     another directory"
                ))
            }))
        });
        start.chain((!rest.is_empty()).then_some(Ok(rest)))
    }

    fn append(&mut self, bytes: &[u8]) {
        if self.label.is_empty() {
            return self.rest.extend_from_slice(bytes);
        }
        for line in bytes.split_inclusive(|byte| *byte == b'\n') {
            if self.is_empty() || self.rest.ends_with(b"\n") {
                self.rest.extend_from_slice(self.label.as_bytes());
            }
            self.rest.extend_from_slice(line);
        }
    }

    fn spill(&mut self) -> io::Result<()> {
        let file = self.file.take().map_or_else(create_file, Ok)?;
        self.file.insert(file).write_all_at(&self.rest, self.bytes_in_file as u64)?;
        self.bytes_in_file += take(&mut self.rest).len();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_any_length_has_one_label_and_waits_for_its_end() {
        let long = "0123456789".repeat(MAX_LOG_LINE_BYTES / 4);
        let text = format!("a\n\n{long}\n{long}");
        for size in [1000, MAX_LOG_LINE_BYTES, MAX_LOG_LINE_BYTES + 1, text.len()] {
            let mut buffer = LineBuffer::with_label("> ".into());
            let mut printed = Vec::new();
            for chunk in text.as_bytes().chunks(size) {
                printed.extend(buffer.push(chunk).flat_map(Result::unwrap));
                assert!(printed.ends_with(b"\n") && buffer.rest.len() <= MAX_LOG_LINE_BYTES);
            }
            printed.extend(buffer.drain().flat_map(Result::unwrap));
            assert!(printed == format!("> a\n> \n> {long}\n> {long}").as_bytes(), "{size}");
        }
    }
}

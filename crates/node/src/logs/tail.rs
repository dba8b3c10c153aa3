//! Finds the start of the last N lines of a log by reading backwards, at most one buffer beyond
//! those lines.

use std::io::SeekFrom;

use tokio::{
    fs::File,
    io::{self, AsyncReadExt, AsyncSeekExt},
};

use super::{
    cri::{self, Stream},
    segments::Segment,
};
use crate::limits::LOG_READ_BYTES;

/// Returns the segment index and offset at which the last `lines` lines begin, optionally counting
/// only one stream.
///
/// Consecutive partial records belong to the line that they precede, and an unfinished last line
/// counts as one. `segments` must be non-empty and ordered oldest first.
///
/// # Errors
///
/// Fails if a segment cannot be read.
pub async fn find_tail_start(
    segments: &mut [Segment],
    lines: u64,
    stream: Option<Stream>,
) -> io::Result<(usize, u64)> {
    let newest = segments.len().saturating_sub(1);
    let end = match segments.last_mut() {
        Some(segment) => segment.file.seek(SeekFrom::End(0)).await?,
        None => 0,
    };
    let mut start = (newest, end);
    if lines == 0 {
        return Ok(start);
    }
    let mut counter =
        LineCounter { target: lines, stream, found: 0, current_stream: None, offset: None };
    for (index, segment) in segments.iter_mut().enumerate().rev() {
        let enough = scan_backwards(&mut segment.file, &mut counter).await?;
        if let Some(offset) = counter.offset.take() {
            start = (index, offset);
        }
        if enough {
            break;
        }
    }
    Ok(start)
}

/// Scans one file backwards. Returns `true` once enough lines are found.
async fn scan_backwards(file: &mut File, counter: &mut LineCounter) -> io::Result<bool> {
    let mut position = file.seek(SeekFrom::End(0)).await?;
    // The part of the current line that was read from later chunks.
    let mut carry: Vec<u8> = Vec::new();
    let mut first = true;
    while position > 0 {
        let size = usize::try_from(position).unwrap_or(usize::MAX).min(LOG_READ_BYTES);
        position -= size as u64;
        let mut chunk = vec![0; size];
        file.seek(SeekFrom::Start(position)).await?;
        file.read_exact(&mut chunk).await?;
        let mut line_end = chunk.len();
        for index in (0..chunk.len()).rev() {
            if chunk[index] != b'\n' {
                continue;
            }
            let mut line = chunk[index + 1..line_end].to_vec();
            line.append(&mut carry);
            line_end = index;
            let ends_in_line_feed = !first;
            first = false;
            if counter.push(&line, position + index as u64 + 1, ends_in_line_feed) {
                return Ok(true);
            }
        }
        let mut rest = chunk[..line_end].to_vec();
        rest.append(&mut carry);
        carry = rest;
    }
    Ok(counter.push(&carry, 0, !first))
}

struct LineCounter {
    target: u64,
    stream: Option<Stream>,
    found: u64,
    /// Stream of the line whose earlier partial records are being collected.
    current_stream: Option<Stream>,
    /// Offset of the earliest counted line in the current file.
    offset: Option<u64>,
}

impl LineCounter {
    /// Counts the record at `offset`; records arrive in reverse order. Returns `true` once enough
    /// lines are found.
    fn push(&mut self, line: &[u8], offset: u64, complete: bool) -> bool {
        // Anything after the last newline is still being written.
        if !complete {
            return false;
        }
        let Some(parsed) = cri::parse(line) else { return false };
        if self.stream.is_some_and(|stream| stream != parsed.stream) {
            return false;
        }
        let continues = parsed.partial && self.current_stream == Some(parsed.stream);
        if !continues {
            if self.found == self.target {
                return true;
            }
            self.found += 1;
        }
        self.current_stream = Some(parsed.stream);
        self.offset = Some(offset);
        false
    }
}

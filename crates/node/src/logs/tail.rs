//! Finds where the last n lines of a log begin, reading backwards from its end.
//!
//! In: the files of a log and the number of lines. Out: a file and an offset. Never: reads more than those lines and one buffer.

use std::io::SeekFrom;

use tokio::fs::File;
use tokio::io::{self, AsyncReadExt, AsyncSeekExt};

use super::cri::{self, Stream};
use super::segments::Part;
use crate::limits::LOG_READ_BYTES;

/// Where the last `lines` whole lines (of one stream, or of all) begin: index of the file, and offset in it. Pieces that directly precede
/// the last piece of a line belong to it; an unfinished line at the end counts as one. `parts`: oldest first, not empty.
pub async fn tail_start(parts: &mut [Part], lines: u64, stream: Option<Stream>) -> io::Result<(usize, u64)> {
    let newest = parts.len().saturating_sub(1);
    let end = match parts.last_mut() {
        Some(part) => part.file.seek(SeekFrom::End(0)).await?,
        None => 0,
    };
    let mut start = (newest, end);
    if lines == 0 {
        return Ok(start);
    }
    let mut count = Counter { wanted: lines, stream, found: 0, begun: None, offset: None };
    for (index, part) in parts.iter_mut().enumerate().rev() {
        let enough = search(&mut part.file, &mut count).await?;
        if let Some(offset) = count.offset.take() {
            start = (index, offset);
        }
        if enough {
            break;
        }
    }
    Ok(start)
}

/// Reads one file from its end. True: no earlier line is needed.
async fn search(file: &mut File, count: &mut Counter) -> io::Result<bool> {
    let mut position = file.seek(SeekFrom::End(0)).await?;
    // The beginning of a line whose line feed was met already, in reading order.
    let mut later: Vec<u8> = Vec::new();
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
            line.append(&mut later);
            line_end = index;
            let ends_in_line_feed = !first;
            first = false;
            if count.take(&line, position + index as u64 + 1, ends_in_line_feed) {
                return Ok(true);
            }
        }
        let mut rest = chunk[..line_end].to_vec();
        rest.append(&mut later);
        later = rest;
    }
    Ok(count.take(&later, 0, !first))
}

struct Counter {
    wanted: u64,
    stream: Option<Stream>,
    found: u64,
    /// Stream of the line whose earlier pieces are being looked for.
    begun: Option<Stream>,
    /// Where the earliest line that counts begins, in the file that is being read.
    offset: Option<u64>,
}

impl Counter {
    /// Takes the line that begins at `offset`, last line first. True: no earlier line is needed.
    fn take(&mut self, line: &[u8], offset: u64, complete: bool) -> bool {
        // What follows the last line feed is being written at this moment.
        if !complete {
            return false;
        }
        let Some(parsed) = cri::parse(line) else { return false };
        if self.stream.is_some_and(|stream| stream != parsed.stream) {
            return false;
        }
        let continues = parsed.partial && self.begun == Some(parsed.stream);
        if !continues {
            if self.found == self.wanted {
                return true;
            }
            self.found += 1;
        }
        self.begun = Some(parsed.stream);
        self.offset = Some(offset);
        false
    }
}

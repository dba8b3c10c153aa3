//! Finds where to start reading a log for `tailLines` and `sinceTime`, from the newest segment
//! backwards. All functions block.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read, Seek, SeekFrom},
    path::Path,
};

use jiff::Timestamp;
use piecework_logs::{Stream, cri};

use super::{
    options::LogOptions,
    segments::{self, Segment},
};
use crate::limits::LOG_READ_BYTES;

/// Enough bytes for the timestamp, stream and tag of a record.
const HEADER_BYTES: u64 = 128;

/// A place between two lines of a segment.
#[derive(Clone, Copy, Default)]
pub struct Position {
    /// The uncompressed bytes before a record.
    pub offset: u64,
    /// The lines to skip in that record.
    pub lines: usize,
}

impl Position {
    fn at(offset: u64) -> Self {
        Position { offset, lines: 0 }
    }
}

/// The position of the first requested line.
pub struct LogStart {
    pub segment: Segment,
    pub position: Position,
    /// Whether the request reaches back into deleted segments.
    pub is_truncated: bool,
    /// The number of the newest segment.
    pub last_number: u64,
}

/// Finds the first record that `options` can select.
///
/// Consecutive partial records belong to the line that they precede, and an unfinished last line
/// counts as one.
pub fn find_start(path: &Path, options: &LogOptions) -> io::Result<LogStart> {
    let mut segment = segments::open_newest(path)?;
    let last_number = segment.id.number;
    if last_number > 1 && options.tail_lines.is_none() && options.since.is_none() {
        segment = segments::open_range(path, 0, 1)?.pop().unwrap_or(segment);
    }
    let mut counter = options.tail_lines.map(|target| LineCounter {
        target,
        stream: options.stream,
        found: 0,
        current_stream: None,
    });
    loop {
        let mut position = match &mut counter {
            Some(counter) if segment.is_compressed => scan_forwards(&segment, counter)?,
            Some(counter) => scan_backwards(&mut segment.file, counter)?,
            None => None,
        };
        if let (None, Some(since)) = (position, options.since) {
            position = starts_before(&segment, since)?.then_some(Position::at(0));
        }
        let wants_more = position.is_none() && segment.id.number > 1;
        if wants_more && let Some(older) = Segment::open_rotated(path, segment.id.number - 1)? {
            segment = older;
            continue;
        }
        let position = position.unwrap_or_default();
        return Ok(LogStart { segment, position, is_truncated: wants_more, last_number });
    }
}

fn starts_before(segment: &Segment, time: Timestamp) -> io::Result<bool> {
    let mut header = Vec::new();
    segment.read_from(0)?.take(HEADER_BYTES).read_to_end(&mut header)?;
    Ok(cri::parse(&header).and_then(|record| record.timestamp()).is_some_and(|first| first < time))
}

/// Like [`scan_backwards`], for a segment that can only be read from its beginning.
fn scan_forwards(segment: &Segment, counter: &mut LineCounter) -> io::Result<Option<Position>> {
    let mut lines = 0;
    let first_stream = visit_line_ends(segment, counter, |_| lines += 1)?;
    counter.found += lines;
    if counter.found <= counter.target {
        counter.current_stream = first_stream.or(counter.current_stream);
        return Ok(None);
    }
    let mut surplus = counter.found - counter.target;
    let mut start = Position::at(0);
    visit_line_ends(segment, counter, |end| {
        if surplus > 0 {
            surplus -= 1;
            start = end;
        }
    })?;
    Ok(Some(start))
}

/// Calls `visit` with the position after each line that ends in `segment`. Returns the stream of the
/// first record.
fn visit_line_ends(
    segment: &Segment,
    counter: &LineCounter,
    mut visit: impl FnMut(Position),
) -> io::Result<Option<Stream>> {
    let mut source = BufReader::with_capacity(LOG_READ_BYTES, segment.read_from(0)?);
    let mut line = Vec::new();
    let mut offset = 0;
    let mut first_stream = None;
    // The stream and end offset of the previous record, if that was partial.
    let mut unfinished: Option<(Stream, u64)> = None;
    while source.read_until(b'\n', &mut line)? > 0 {
        offset += line.len() as u64;
        if let Some(record) = counter.select(&line) {
            first_stream.get_or_insert(record.stream);
            if let Some((_, end)) = unfinished.filter(|(stream, _)| *stream != record.stream) {
                visit(Position::at(end));
            }
            unfinished = record.partial.then_some((record.stream, offset));
            if !record.partial {
                let start = offset - line.len() as u64;
                (1..record.count_lines())
                    .for_each(|lines| visit(Position { offset: start, lines }));
                visit(Position::at(offset));
            }
        }
        line.clear();
    }
    if let Some((_, end)) = unfinished.filter(|(stream, _)| Some(*stream) != counter.current_stream)
    {
        visit(Position::at(end));
    }
    Ok(first_stream)
}

/// Scans one file backwards. Returns the start once enough lines are found.
fn scan_backwards(file: &mut File, counter: &mut LineCounter) -> io::Result<Option<Position>> {
    let mut position = file.seek(SeekFrom::End(0))?;
    // The part of the current line that was read from later chunks.
    let mut carry: Vec<u8> = Vec::new();
    let mut first = true;
    while position > 0 {
        let size = usize::try_from(position).unwrap_or(usize::MAX).min(LOG_READ_BYTES);
        position -= size as u64;
        let mut chunk = vec![0; size];
        file.seek(SeekFrom::Start(position))?;
        file.read_exact(&mut chunk)?;
        let mut line_end = chunk.len();
        for index in (0..chunk.len()).rev() {
            if chunk[index] != b'\n' {
                continue;
            }
            let mut line = chunk[index + 1..line_end].to_vec();
            line.append(&mut carry);
            line_end = index;
            // Anything after the last newline is still being written.
            let ends_in_line_feed = !first;
            first = false;
            if ends_in_line_feed
                && let Some(start) = counter.push(&line, position + index as u64 + 1)
            {
                return Ok(Some(start));
            }
        }
        let mut rest = chunk[..line_end].to_vec();
        rest.append(&mut carry);
        carry = rest;
    }
    Ok(if first { None } else { counter.push(&carry, 0) })
}

struct LineCounter {
    target: u64,
    stream: Option<Stream>,
    found: u64,
    /// Stream of the line whose earlier partial records are being collected.
    current_stream: Option<Stream>,
}

impl LineCounter {
    /// Parses a record, unless it belongs to a stream that was not requested.
    fn select<'a>(&self, line: &'a [u8]) -> Option<cri::LogLine<'a>> {
        cri::parse(line).filter(|record| self.stream.is_none_or(|stream| stream == record.stream))
    }

    /// Counts the record at `offset`; records arrive in reverse order. Returns the start of the
    /// requested lines if the record has an earlier line.
    fn push(&mut self, line: &[u8], offset: u64) -> Option<Position> {
        let record = self.select(line)?;
        let continues = record.partial && self.current_stream == Some(record.stream);
        let count = record.count_lines() - usize::from(continues);
        self.found += count as u64;
        self.current_stream = Some(record.stream);
        match self.found.saturating_sub(self.target) as usize {
            0 => None,
            lines if lines < count => Some(Position { offset, lines }),
            _ => Some(Position::at(offset + line.len() as u64 + 1)),
        }
    }
}

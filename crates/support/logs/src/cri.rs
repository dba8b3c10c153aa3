//! Parses CRI log lines: `TIME STREAM TAG CONTENT`. The tag is `F` (full) or `P` (partial,
//! continued in the stream's next line).
//!
//! piecework adds the tag `F:lines` for several lines in one record (ADR 0044). They are separated
//! by the byte 0x1E, and each is one nanosecond later than the one before. With `F:escaped`, the
//! lines can also contain that byte, written as 0x1F `0`, and have 0x1F `1` for 0x1F.
//!
//! That lets a reader of a log file find the records from any offset. Output that is only ever read
//! from its start has *raw* records instead, `+LENGTH TIME STREAM F LINES`, whose lines are unchanged.
//! `LENGTH` has five digits, and counts the bytes between its space and the record's last newline.

use jiff::{SignedDuration, Timestamp, fmt::temporal::DateTimePrinter};

/// The most content bytes that piecework puts in a record, as the CRI implementations do.
pub const MAX_CONTENT_BYTES: usize = 16 << 10;
/// Stands for a newline in a multiline record. It is ASCII's record separator.
pub(crate) const LINE_SEPARATOR: u8 = 0x1e;
/// Starts a pair of bytes that stands for itself or for [`LINE_SEPARATOR`].
const ESCAPE: u8 = 0x1f;
/// The size of the `+LENGTH ` that starts a raw record.
pub(crate) const RAW_PREFIX_BYTES: usize = 7;

/// What the content of a record consists of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    /// One line or a part of one, as in the CRI.
    Line,
    /// Several lines.
    Lines,
    /// Several lines with escapes, so that binary output does not need a record for each newline.
    EscapedLines,
    /// Several lines as they were written.
    Raw,
}

/// The output stream that a line came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stream {
    Stdout,
    Stderr,
}

/// A parsed log line, without its trailing newline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogLine<'a> {
    /// The raw timestamp: RFC 3339 with nanoseconds.
    pub time: &'a str,
    pub stream: Stream,
    pub partial: bool,
    /// [`Self::write_text`] restores the original bytes of any layout.
    pub layout: Layout,
    pub content: &'a [u8],
}

impl LogLine<'_> {
    /// Parses the timestamp. Returns `None` if it is malformed.
    pub fn timestamp(&self) -> Option<Timestamp> {
        self.time.parse().ok()
    }

    /// Returns the number of lines, which is 1 for a partial record.
    pub fn count_lines(&self) -> usize {
        match self.layout {
            Layout::Line => 1,
            Layout::Raw => memchr::memchr_iter(b'\n', self.content).count() + 1,
            _ => memchr::memchr_iter(LINE_SEPARATOR, self.content).count() + 1,
        }
    }

    /// Calls `visit` with a record for each line of a multiline record, after the first `skipped`.
    pub(crate) fn visit_lines(&self, skipped: usize, mut visit: impl FnMut(LogLine<'_>)) {
        let first = self.timestamp().unwrap_or_default();
        let mut buffer = String::new();
        let mut text = Vec::new();
        LogLine { partial: true, ..*self }.write_text(&mut text);
        let lines = text.split(|byte| *byte == b'\n');
        for (content, number) in lines.zip(0..).skip(skipped) {
            let time = first.checked_add(SignedDuration::from_nanos(number)).unwrap_or(first);
            let time = format_time(time, &mut buffer);
            visit(LogLine { time, layout: Layout::Line, content, ..*self });
        }
    }

    /// Appends the bytes that the container wrote to `text`.
    pub fn write_text(&self, text: &mut Vec<u8>) {
        let start = text.len();
        text.reserve(self.content.len() + 1);
        text.extend_from_slice(self.content);
        if matches!(self.layout, Layout::Lines | Layout::EscapedLines) {
            replace_byte(&mut text[start..], LINE_SEPARATOR, b'\n');
        }
        if self.layout == Layout::EscapedLines {
            let escaped = text.split_off(start);
            unescape(&escaped, text);
        }
        if !self.partial {
            text.push(b'\n');
        }
    }

    /// Appends the record to `log`, with its newline.
    pub fn write_to(&self, log: &mut Vec<u8>) {
        let stream = if self.stream == Stream::Stdout { " stdout" } else { " stderr" };
        let tag = match (self.partial, self.layout) {
            (true, _) => " P ",
            (false, Layout::Line | Layout::Raw) => " F ",
            (false, Layout::Lines) => " F:lines ",
            (false, Layout::EscapedLines) => " F:escaped ",
        };
        if self.layout == Layout::Raw {
            let length = self.time.len() + stream.len() + tag.len() + self.content.len();
            log.extend_from_slice(format!("+{length:05} ").as_bytes());
        }
        for field in [self.time, stream, tag] {
            log.extend_from_slice(field.as_bytes());
        }
        log.extend_from_slice(self.content);
        log.push(b'\n');
    }
}

/// Formats `time` in `buffer`, as RFC 3339 with all nine digits.
pub(crate) fn format_time(time: Timestamp, buffer: &mut String) -> &str {
    static PRINTER: DateTimePrinter = DateTimePrinter::new().precision(Some(9));
    buffer.clear();
    // Writing to a String cannot fail.
    let _ = PRINTER.print_timestamp(&time, &mut *buffer);
    buffer
}

/// Replaces each `from` with `to`. Storing every byte lets the compiler vectorize the loop.
pub(crate) fn replace_byte(bytes: &mut [u8], from: u8, to: u8) {
    for byte in bytes {
        *byte = if *byte == from { to } else { *byte };
    }
}

/// Returns `bytes` without any [`LINE_SEPARATOR`], and at most twice as long.
pub(crate) fn escape(mut bytes: &[u8]) -> Vec<u8> {
    let mut escaped = Vec::with_capacity(2 * bytes.len());
    while let Some(position) = memchr::memchr2(LINE_SEPARATOR, ESCAPE, bytes) {
        escaped.extend_from_slice(&bytes[..position]);
        escaped.extend([ESCAPE, if bytes[position] == ESCAPE { b'1' } else { b'0' }]);
        bytes = &bytes[position + 1..];
    }
    escaped.extend_from_slice(bytes);
    escaped
}

/// Reverses [`escape`], and appends the result to `bytes`. Keeps a malformed escape as it is.
fn unescape(mut escaped: &[u8], bytes: &mut Vec<u8>) {
    while let Some(position) = memchr::memchr(ESCAPE, escaped) {
        bytes.extend_from_slice(&escaped[..position]);
        let (byte, length) = match escaped.get(position + 1) {
            Some(b'0') => (LINE_SEPARATOR, 2),
            Some(b'1') => (ESCAPE, 2),
            _ => (ESCAPE, 1),
        };
        bytes.push(byte);
        escaped = &escaped[position + length..];
    }
    bytes.extend_from_slice(escaped);
}

/// Returns the size of the raw record that has this `start`, without its last newline.
pub(crate) fn measure_raw(start: &[u8]) -> Option<usize> {
    let digits = start.get(..RAW_PREFIX_BYTES)?.strip_prefix(b"+")?.strip_suffix(b" ")?;
    Some(RAW_PREFIX_BYTES + str::from_utf8(digits).ok()?.parse::<usize>().ok()?)
}

/// Parses one record. Returns `None` if it is malformed.
pub fn parse(record: &[u8]) -> Option<LogLine<'_>> {
    let Some(size) = measure_raw(record) else {
        return parse_fields(record.strip_suffix(b"\n").unwrap_or(record));
    };
    let (whole, b"" | b"\n") = record.split_at_checked(size)? else { return None };
    let line = parse_fields(&whole[RAW_PREFIX_BYTES..])?;
    let is_valid = !line.partial && line.content.len() <= MAX_CONTENT_BYTES;
    is_valid.then_some(LogLine { layout: Layout::Raw, ..line })
}

fn parse_fields(line: &[u8]) -> Option<LogLine<'_>> {
    let mut parts = line.splitn(4, |byte| *byte == b' ');
    let time = std::str::from_utf8(parts.next()?).ok()?;
    let stream = match parts.next()? {
        b"stdout" => Stream::Stdout,
        b"stderr" => Stream::Stderr,
        _ => return None,
    };
    // The first tag may be followed by more, separated by colons.
    let tags = parts.next()?;
    let partial = match tags.split(|byte| *byte == b':').next()? {
        b"P" => true,
        b"F" => false,
        _ => return None,
    };
    let content = parts.next().unwrap_or_default();
    let layout = match tags {
        // An item can forge its own records, so limit what one can expand to.
        _ if content.len() > MAX_CONTENT_BYTES => Layout::Line,
        b"F:lines" => Layout::Lines,
        b"F:escaped" => Layout::EscapedLines,
        _ => Layout::Line,
    };
    Some(LogLine { time, stream, partial, layout, content })
}

#[cfg(test)]
mod tests {
    use super::*;

    type Parts = (Stream, bool, &'static [u8]);

    #[test]
    fn parses_lines() {
        let line = |stream, partial, content: &'static [u8]| Some((stream, partial, content));
        let cases: [(&[u8], Option<Parts>); 13] = [
            (b"+00015 T stdout F a\n\x1e\n", line(Stream::Stdout, false, b"a\n\x1e\n")),
            (b"+00014 T stdout F a\n\x1e\n", line(Stream::Stdout, false, b"a\n\x1e")),
            (b"+00016 T stdout F a\n\x1e\n", None),
            (b"+00012 T stdout F a\n\x1e\n", None),
            (b"+00014 T stdout P a\n\x1e\n", None),
            (
                b"2024-01-01T00:00:00.5Z stdout F hello world\n",
                line(Stream::Stdout, false, b"hello world"),
            ),
            (b"2024-01-01T00:00:00.5Z stderr P x", line(Stream::Stderr, true, b"x")),
            (b"2024-01-01T00:00:00.5Z stdout F \n", line(Stream::Stdout, false, b"")),
            (b"2024-01-01T00:00:00.5Z stdout F", line(Stream::Stdout, false, b"")),
            (b"2024-01-01T00:00:00.5Z stdout P:x  a", line(Stream::Stdout, true, b" a")),
            (b"2024-01-01T00:00:00.5Z stdin F x", None),
            (b"garbage", None),
            (b"", None),
        ];
        for (bytes, expected) in cases {
            assert_eq!(
                parse(bytes).map(|line| (line.stream, line.partial, line.content)),
                expected,
                "{bytes:?}"
            );
        }
    }
}

//! Turns output into log records.

use jiff::{SignedDuration, Timestamp};

use crate::{
    LogLine, Stream,
    cri::{LINE_SEPARATOR, Layout, MAX_CONTENT_BYTES, escape, format_time, replace_byte},
};

/// A larger backward jump is treated as a clock adjustment.
const CLOCK_STEP_THRESHOLD: SignedDuration = SignedDuration::from_secs(1);

/// Encodes the records of one log. Each line gets a unique timestamp, because some readers merge
/// lines that have the same one.
#[derive(Debug, Default)]
pub struct RecordEncoder {
    /// The earliest timestamp of the next record.
    next: Timestamp,
    /// The text of the current record's timestamp.
    time: String,
}

impl RecordEncoder {
    /// Appends one CRI record to `log`. `content` must have no newline.
    pub fn encode_line(
        &mut self,
        now: Timestamp,
        stream: Stream,
        partial: bool,
        content: &[u8],
        log: &mut Vec<u8>,
    ) {
        let time = self.reserve_timestamps(now, 1);
        LogLine { time, stream, partial, layout: Layout::Line, content }.write_to(log);
    }

    /// Like [`Self::encode`], with raw records. The log can then be read only from its start.
    pub fn encode_raw(&mut self, now: Timestamp, stream: Stream, bytes: &[u8], log: &mut Vec<u8>) {
        for chunk in bytes.chunks(MAX_CONTENT_BYTES) {
            self.encode_chunk(now, stream, Layout::Raw, chunk, log);
        }
    }

    /// Appends all of `bytes` to `log`, in multiline records wherever possible.
    pub fn encode(&mut self, now: Timestamp, stream: Stream, bytes: &[u8], log: &mut Vec<u8>) {
        for chunk in bytes.chunks(MAX_CONTENT_BYTES) {
            if memchr::memchr(LINE_SEPARATOR, chunk).is_none() {
                self.encode_chunk(now, stream, Layout::Lines, chunk, log);
                continue;
            }
            for half in chunk.chunks(MAX_CONTENT_BYTES / 2) {
                self.encode_chunk(now, stream, Layout::EscapedLines, half, log);
            }
        }
    }

    /// Appends a record for the whole lines of `chunk`, with `layout` if there are several, and one
    /// for the rest.
    fn encode_chunk(
        &mut self,
        now: Timestamp,
        stream: Stream,
        layout: Layout,
        chunk: &[u8],
        log: &mut Vec<u8>,
    ) {
        let mut rest = chunk;
        if let Some(end) = memchr::memrchr(b'\n', chunk) {
            let lines = &chunk[..end];
            rest = &chunk[end + 1..];
            match memchr::memchr_iter(b'\n', lines).count() + 1 {
                1 => self.encode_line(now, stream, false, lines, log),
                count if layout == Layout::Raw => {
                    let time = self.reserve_timestamps(now, count);
                    LogLine { time, stream, partial: false, layout, content: lines }.write_to(log);
                }
                count => {
                    let escaped = (layout == Layout::EscapedLines).then(|| escape(lines));
                    let content = escaped.as_deref().unwrap_or(lines);
                    let time = self.reserve_timestamps(now, count);
                    LogLine { time, stream, partial: false, layout, content }.write_to(log);
                    let last = log.len() - 1;
                    replace_byte(&mut log[last - content.len()..last], b'\n', LINE_SEPARATOR);
                }
            }
        }
        if !rest.is_empty() {
            self.encode_line(now, stream, true, rest, log);
        }
    }

    /// Returns the first of `count` consecutive nanoseconds.
    fn reserve_timestamps(&mut self, now: Timestamp, count: usize) -> &str {
        let is_taken = now < self.next && self.next.duration_since(now) < CLOCK_STEP_THRESHOLD;
        let first = if is_taken { self.next } else { now };
        self.next = first.checked_add(SignedDuration::from_nanos(count as i64)).unwrap_or(now);
        format_time(first, &mut self.time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Format, TextDecoder, TextOptions};

    type Encode = fn(&mut RecordEncoder, Timestamp, Stream, &[u8], &mut Vec<u8>);
    const METHODS: [Encode; 2] = [RecordEncoder::encode, RecordEncoder::encode_raw];

    fn encode(method: Encode, bytes: &[u8], read_bytes: usize) -> Vec<u8> {
        let mut encoder = RecordEncoder::default();
        let mut log = Vec::new();
        for chunk in bytes.chunks(read_bytes) {
            method(&mut encoder, Timestamp::UNIX_EPOCH, Stream::Stdout, chunk, &mut log);
        }
        log
    }

    fn decode(log: &[u8], format: Format) -> Vec<u8> {
        let mut decoder = TextDecoder::new(TextOptions { format, ..TextOptions::default() });
        [decoder.decode(log), decoder.flush()].concat()
    }

    #[test]
    fn any_bytes_come_back_unchanged() {
        // Every sequence of six of these bytes.
        let digit = |number: usize, place| b"01\n\x1e\x1f"[number / 5_usize.pow(place) % 5];
        let mut bytes = b"\n\n\xff\r\n".repeat(8000);
        bytes.extend((0..15_625).flat_map(|number| (0..6).map(move |place| digit(number, place))));
        for method in METHODS {
            for read_bytes in [3, 6, 4096, usize::MAX] {
                let log = encode(method, &bytes, read_bytes);
                assert!(decode(&log, Format::Text) == bytes, "{read_bytes}");
                assert!(decode(&decode(&log, Format::Cri), Format::Text) == bytes, "{read_bytes}");
                assert!(decode(&log, Format::Stored) == log, "{read_bytes}");
            }
        }
    }

    #[test]
    fn short_lines_share_a_record_but_not_a_timestamp() {
        let bytes = b"y\n".repeat(20_000);
        for method in METHODS {
            let log = encode(method, &bytes, usize::MAX);
            assert!(log.len() < bytes.len() * 101 / 100);
            assert!(decode(&log, Format::Cri) == encode(method, &bytes, 2));
        }
    }

    #[test]
    fn binary_output_shares_records_of_limited_size() {
        let all_bytes = Vec::from_iter(0..=u8::MAX).repeat(1000);
        let separators = b"\x1e\x1e\x1e\n".repeat(20_000);
        for method in METHODS {
            assert!(encode(method, &all_bytes, usize::MAX).len() < all_bytes.len() * 103 / 100);
            assert!(decode(&encode(method, &separators, usize::MAX), Format::Text) == separators);
        }
    }

    #[test]
    fn timestamps_increase_unless_clock_steps() -> Result<(), jiff::Error> {
        let mut encoder = RecordEncoder::default();
        for (now, expected) in [
            (10_000_000_000, "10.000000000Z"),
            (10_000_000_000, "10.000000001Z"),
            (9_999_999_999, "10.000000002Z"),
            (10_000_000_007, "10.000000007Z"),
            (5_000_000_000, "05.000000000Z"),
        ] {
            let time = encoder.reserve_timestamps(Timestamp::from_nanosecond(now)?, 1);
            assert!(time.ends_with(expected), "{time}");
        }
        Ok(())
    }
}

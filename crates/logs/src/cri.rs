//! Parses CRI log lines: `TIME STREAM TAG CONTENT`. The tag is `F` (full) or `P` (partial,
//! continued in the stream's next line).

use jiff::Timestamp;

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
    pub content: &'a [u8],
}

impl LogLine<'_> {
    /// Parses the timestamp. Returns `None` if it is malformed.
    pub fn timestamp(&self) -> Option<Timestamp> {
        self.time.parse().ok()
    }

    /// Appends the record to `log` in the CRI format, with its newline.
    pub fn write_to(&self, log: &mut Vec<u8>) {
        let stream = if self.stream == Stream::Stdout { " stdout" } else { " stderr" };
        for field in [self.time, stream, if self.partial { " P " } else { " F " }] {
            log.extend_from_slice(field.as_bytes());
        }
        log.extend_from_slice(self.content);
        log.push(b'\n');
    }
}

/// Parses one line. Returns `None` if it is malformed.
pub fn parse(line: &[u8]) -> Option<LogLine<'_>> {
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    let mut parts = line.splitn(4, |byte| *byte == b' ');
    let time = std::str::from_utf8(parts.next()?).ok()?;
    let stream = match parts.next()? {
        b"stdout" => Stream::Stdout,
        b"stderr" => Stream::Stderr,
        _ => return None,
    };
    // The first tag may be followed by more, separated by colons.
    let partial = match parts.next()?.split(|byte| *byte == b':').next()? {
        b"P" => true,
        b"F" => false,
        _ => return None,
    };
    Some(LogLine { time, stream, partial, content: parts.next().unwrap_or_default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    type Parts = (Stream, bool, &'static [u8]);

    #[test]
    fn parses_lines() {
        let line = |stream, partial, content: &'static [u8]| Some((stream, partial, content));
        let cases: [(&[u8], Option<Parts>); 8] = [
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

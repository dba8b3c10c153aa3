//! Parses the options of a log request (`PodLogOptions` in the API reference).

use jiff::{SignedDuration, Timestamp};
use piecework_api::InvalidValue;
use piecework_logs::{Format, Stream, TextOptions};
use serde::Deserialize;

/// Raw query parameters of a log request.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LogQuery {
    pub follow: Option<String>,
    pub tail_lines: Option<u64>,
    pub since_seconds: Option<i64>,
    pub since_time: Option<String>,
    pub timestamps: Option<String>,
    pub previous: Option<String>,
    pub limit_bytes: Option<u64>,
    pub stream: Option<String>,
    /// piecework extension: selects the attempt with this `restartCount`, if it has a log. The
    /// latest attempt can change while a request is in flight. `RESTART.INDEX` selects one item of
    /// the runner's journal instead of the log.
    pub attempt: Option<String>,
    /// piecework extension: the bytes of output, in both streams, to leave out.
    pub offset: u64,
    /// piecework extension: the output of a single item before `offset` may be freed for room.
    pub consume: bool,
    /// piecework extension: the response waits until the attempt has started.
    pub wait: bool,
    /// piecework extension: see [`LogOptions::whole`].
    pub whole: Option<String>,
    /// piecework extension: `text` or `cri`.
    pub format: Option<String>,
    /// piecework extension: the client of `format=cri` understands multiline records.
    pub packed: Option<String>,
}

/// Validated options for reading a log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogOptions {
    pub follow: bool,
    pub tail_lines: Option<u64>,
    pub since: Option<Timestamp>,
    pub timestamps: bool,
    pub limit_bytes: Option<u64>,
    /// `None` selects both streams.
    pub stream: Option<Stream>,
    /// Retain rotated files while the follower lags.
    pub whole: bool,
    /// Among records, a gap is a stderr record whose content is `LOG_GAP`.
    pub format: Format,
    /// The bytes of a log's output to leave out. Only [`Format::Stored`] has any.
    pub offset: u64,
}

impl LogOptions {
    /// Returns the options that apply to individual records.
    pub fn to_text_options(&self) -> TextOptions {
        let LogOptions { since, stream, timestamps, format, limit_bytes, .. } = *self;
        TextOptions { since, stream, timestamps, format, limit_bytes }
    }
}

impl LogQuery {
    /// Returns `true` if the log of the previous attempt is requested.
    pub fn wants_previous(&self) -> bool {
        is_true(self.previous.as_deref())
    }

    /// Returns the `restartCount` and the item's index in `attempt`.
    ///
    /// # Errors
    ///
    /// Fails if it is malformed or conflicts with `tailLines`.
    pub fn parse_attempt(&self) -> Result<(Option<u32>, Option<u32>), InvalidValue> {
        let Some(text) = &self.attempt else { return Ok((None, None)) };
        let mut numbers = text.splitn(2, '.').map(str::parse::<u32>);
        match (numbers.next().transpose(), numbers.next().transpose()) {
            (_, Ok(Some(_))) if self.tail_lines.is_some() => {
                Err(InvalidValue::new("tailLines cannot be combined with the attempt of an item"))
            }
            (Ok(restart), Ok(index)) => Ok((restart, index)),
            _ => Err(InvalidValue::new(format!(
                "attempt {text:?} is neither RESTART nor RESTART.INDEX"
            ))),
        }
    }

    /// Validates the query, resolving `sinceSeconds` relative to `now`.
    ///
    /// # Errors
    ///
    /// The error names the invalid parameter.
    pub fn to_options(&self, now: Timestamp) -> Result<LogOptions, InvalidValue> {
        let since = match (
            self.since_seconds,
            self.since_time.as_deref().filter(|text| !text.is_empty()),
        ) {
            (Some(_), Some(_)) => {
                return Err(InvalidValue::new(
                    "at most one of sinceTime or sinceSeconds may be specified",
                ));
            }
            (Some(seconds), None) => {
                if seconds < 1 {
                    return Err(InvalidValue::new("sinceSeconds must be greater than 0"));
                }
                now.saturating_sub(SignedDuration::from_secs(seconds)).ok()
            }
            (None, Some(text)) => Some(
                text.parse()
                    .map_err(|error| InvalidValue::new(format!("sinceTime {text:?}: {error}")))?,
            ),
            (None, None) => None,
        };
        if self.limit_bytes == Some(0) {
            return Err(InvalidValue::new("limitBytes must be greater than 0"));
        }
        let stream = match self.stream.as_deref().unwrap_or_default() {
            "" | "All" => None,
            "Stdout" => Some(Stream::Stdout),
            "Stderr" => Some(Stream::Stderr),
            other => {
                return Err(InvalidValue::new(format!(
                    "stream {other:?} is not one of All, Stdout, Stderr"
                )));
            }
        };
        let format = match self.format.as_deref().unwrap_or_default() {
            "" | "text" => Format::Text,
            "cri" if is_true(self.packed.as_deref()) => Format::Stored,
            "cri" => Format::Cri,
            other => {
                return Err(InvalidValue::new(format!("format {other:?} is not one of text, cri")));
            }
        };
        Ok(LogOptions {
            follow: is_true(self.follow.as_deref()),
            tail_lines: self.tail_lines,
            since,
            timestamps: is_true(self.timestamps.as_deref()),
            limit_bytes: self.limit_bytes,
            stream,
            whole: is_true(self.whole.as_deref()),
            format,
            offset: if format == Format::Stored { self.offset } else { 0 },
        })
    }
}

/// Parses a boolean parameter. An empty value counts as true.
fn is_true(text: Option<&str>) -> bool {
    matches!(text, Some("" | "1" | "t" | "T" | "true" | "True" | "TRUE"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn validates_queries() {
        let now: Timestamp = "2024-01-01T01:00:00Z".parse().unwrap();
        let query = LogQuery {
            follow: Some("true".into()),
            since_seconds: Some(3600),
            timestamps: Some("1".into()),
            ..LogQuery::default()
        };
        let parsed = query.to_options(now).unwrap();
        assert!(parsed.follow && parsed.timestamps);
        assert_eq!(parsed.since.unwrap().to_string(), "2024-01-01T00:00:00Z");
        let invalid = [
            LogQuery { since_seconds: Some(0), ..LogQuery::default() },
            LogQuery {
                since_seconds: Some(1),
                since_time: Some("2024-01-01T00:00:00Z".into()),
                ..LogQuery::default()
            },
            LogQuery { since_time: Some("yesterday".into()), ..LogQuery::default() },
            LogQuery { limit_bytes: Some(0), ..LogQuery::default() },
            LogQuery { stream: Some("stdin".into()), ..LogQuery::default() },
        ];
        for query in invalid {
            assert!(query.to_options(now).is_err(), "{query:?}");
        }
    }
}

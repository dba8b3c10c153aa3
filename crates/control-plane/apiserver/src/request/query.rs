//! Parses query strings. Only the history API rejects unknown parameters (spec/api.md 1).

use std::num::{IntErrorKind, ParseIntError};

use percent_encoding::percent_decode_str;
use piecework_api::status::Status;

use crate::error::ApiResult;

/// Decoded `key=value` pairs in the order they were sent.
#[derive(Debug, Clone, Default)]
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    pub(crate) fn parse(raw: Option<&str>) -> Self {
        let pairs = raw.unwrap_or("").split('&').filter(|part| !part.is_empty()).map(|part| {
            let (key, value) = part.split_once('=').unwrap_or((part, ""));
            (decode(key), decode(value))
        });
        Query(pairs.collect())
    }

    /// Adds a parameter that takes precedence over those of the request.
    pub(crate) fn prepend(&mut self, key: &str, value: &str) {
        self.0.insert(0, (key.to_owned(), value.to_owned()));
    }

    pub(crate) fn append(&mut self, key: &str, value: String) {
        self.0.push((key.to_owned(), value));
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| name.as_str())
    }

    /// Returns the first value of a parameter.
    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.0.iter().find(|(name, _)| name == key).map(|(_, value)| value.as_str())
    }

    /// Returns the first value unless it is empty.
    pub(crate) fn get_non_empty(&self, key: &str) -> Option<&str> {
        self.get(key).filter(|value| !value.is_empty())
    }

    /// Returns every value of a repeated parameter.
    pub(crate) fn get_all<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(name, _)| name == key).map(|(_, value)| value.as_str())
    }

    /// Parses a boolean parameter. `0` and `false` are false; anything else, including a bare key,
    /// is true.
    pub(crate) fn parse_bool(&self, key: &str) -> Option<bool> {
        self.get(key).map(|value| !(value == "0" || value.eq_ignore_ascii_case("false")))
    }

    /// Returns whether a boolean parameter is present and true.
    pub(crate) fn is_enabled(&self, key: &str) -> bool {
        self.parse_bool(key).unwrap_or(false)
    }

    /// Parses an integer parameter. Fails with 400 if it is malformed.
    pub(crate) fn parse_integer(&self, key: &str) -> ApiResult<Option<i64>> {
        match self.get_non_empty(key) {
            None => Ok(None),
            Some(value) => value.parse::<i64>().map(Some).map_err(|error| {
                Status::bad_request(format_int_error(Signedness::Signed, value, &error)).into()
            }),
        }
    }
}

/// The type of integer that a parameter accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Signedness {
    Signed,
    Unsigned,
}

/// Formats an integer parse error like Go's `strconv`, as upstream does.
pub(crate) fn format_int_error(
    signedness: Signedness,
    value: &str,
    error: &ParseIntError,
) -> String {
    let parser = if signedness == Signedness::Signed { "ParseInt" } else { "ParseUint" };
    let reason = match error.kind() {
        IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => "value out of range",
        _ => "invalid syntax",
    };
    format!("strconv.{parser}: parsing {value:?}: {reason}")
}

fn decode(value: &str) -> String {
    let spaced = value.replace('+', " ");
    percent_decode_str(&spaced).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_are_decoded() {
        let query = Query::parse(Some(
            "labelSelector=job-name+in+%28pi%2Cz%29&watch&limit=5&a=1&a=2&x=false&y=0&bad=z",
        ));
        assert_eq!(query.get("labelSelector"), Some("job-name in (pi,z)"));
        assert!(
            query.is_enabled("watch")
                && !query.is_enabled("x")
                && !query.is_enabled("y")
                && !query.is_enabled("absent")
        );
        assert_eq!(query.parse_integer("limit").ok().flatten(), Some(5));
        assert_eq!(
            query.parse_integer("bad").map_err(|error| error.to_string()),
            Err(r#"strconv.ParseInt: parsing "z": invalid syntax"#.into())
        );
        let big = Query::parse(Some("n=9999999999999999999"))
            .parse_integer("n")
            .map_err(|error| error.to_string());
        assert_eq!(
            big,
            Err(r#"strconv.ParseInt: parsing "9999999999999999999": value out of range"#.into())
        );
        assert_eq!(query.get_all("a").collect::<Vec<_>>(), ["1", "2"]);
        assert_eq!(Query::parse(None).get("a"), None);
    }
}

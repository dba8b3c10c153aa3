//! Computes the request timeout (spec/api.md 1).
//!
//! Clients can shorten the server's limit with `?timeout=`, as `kubectl --request-timeout` does.

use std::time::Duration;

use piecework_api::{duration, status::Status};

use crate::{error::ApiResult, request::query::Query};

/// Maximum time to respond to a request other than a watch or a followed log.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the `timeout` parameter, capped at `REQUEST_TIMEOUT`. A malformed value is a 400 error.
pub(crate) fn parse_timeout(query: &Query) -> ApiResult<Duration> {
    let Some(text) = query.get_non_empty("timeout") else { return Ok(REQUEST_TIMEOUT) };
    let requested = duration::parse(text).ok_or_else(|| {
        Status::bad_request(format!(
            "invalid timeout specified in the request URL - {}",
            duration::error_message(text)
        ))
    })?;
    // Zero or a negative value selects the default.
    Ok(if requested.is_positive() {
        requested.unsigned_abs().min(REQUEST_TIMEOUT)
    } else {
        REQUEST_TIMEOUT
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_caps_timeouts() {
        let cases = [
            ("", Some(60_000)),
            ("timeout=32s", Some(32_000)),
            ("timeout=1m1s", Some(60_000)),
            ("timeout=1h", Some(60_000)),
            ("timeout=1.5s", Some(1500)),
            ("timeout=250ms", Some(250)),
            ("timeout=0", Some(60_000)),
            ("timeout=0s", Some(60_000)),
            ("timeout=-3s", Some(60_000)),
            ("timeout=invalid", None),
            ("timeout=5", None),
            ("timeout=s", None),
            ("timeout=5d", None),
            ("timeout=.s", None),
        ];
        for (query, expected) in cases {
            let actual =
                parse_timeout(&Query::parse(Some(query))).ok().map(|limit| limit.as_millis());
            assert_eq!(actual, expected, "{query}");
        }
    }
}

//! How long a request may take (spec/api.md 1).
//!
//! In: `?timeout=`, as clients send it (`--request-timeout`). Out: the time until there must be a response. Never: more than the server's
//! own limit.

use std::time::Duration;

use piecework_api::{duration, status::Status};

use crate::{error::Outcome, request::query::Query};

/// Longest time until the response of a request that isn't a watch or a followed log.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn of(query: &Query) -> Outcome<Duration> {
    let Some(text) = query.text("timeout") else { return Ok(REQUEST_TIMEOUT) };
    let wanted = duration::parse(text)
        .ok_or_else(|| Status::bad_request(format!("invalid timeout specified in the request URL - {}", duration::fault(text))))?;
    // Nothing, and less than that, is no wish.
    Ok(if wanted.is_positive() { wanted.unsigned_abs().min(REQUEST_TIMEOUT) } else { REQUEST_TIMEOUT })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_of_timeouts() {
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
            let found = of(&Query::parse(Some(query))).ok().map(|limit| limit.as_millis());
            assert_eq!(found, expected, "{query}");
        }
    }
}

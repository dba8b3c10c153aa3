//! Measures how far this host's clock is from a server's.

use std::ops::RangeInclusive;

use jiff::{SignedDuration, Timestamp, fmt::rfc2822::DateTimeParser};
use piecework_client::clock::{Clock, SystemClock};

/// The resolution of the `Date` header.
const SECOND: SignedDuration = SignedDuration::from_secs(1);

/// Returns the bounds of how far this host's clock is ahead of the server's.
pub async fn measure(client: &kube::Client) -> anyhow::Result<RangeInclusive<SignedDuration>> {
    let sent = SystemClock.now();
    let response =
        client.send(http::Request::get("/livez").body(kube::client::Body::empty())?).await?;
    let date = response.headers().get(http::header::DATE);
    let date = date.and_then(|date| DateTimeParser::new().parse_timestamp(date).ok());
    Ok(estimate(sent..=SystemClock.now(), date.unwrap_or(sent)))
}

/// Assumes that the clocks agree unless the `Date` of a response shows otherwise.
fn estimate(request: RangeInclusive<Timestamp>, date: Timestamp) -> RangeInclusive<SignedDuration> {
    // Servers round the date down, and cache it for up to a second.
    let bounds =
        request.start().duration_since(date) - SECOND * 2..=request.end().duration_since(date);
    let zero = SignedDuration::ZERO;
    if bounds.contains(&zero) { zero..=zero } else { bounds }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrects_only_clocks_that_visibly_differ() {
        let at = |second| Timestamp::from_second(second).unwrap();
        for (date, min, max) in [(100, 0, 0), (99, 0, 0), (40, 58, 61), (160, -62, -59)] {
            let offset = estimate(at(100)..=at(101), at(date));
            assert_eq!(offset, SECOND * min..=SECOND * max, "{date}");
        }
    }
}

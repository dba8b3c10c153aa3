//! Compresses large responses with gzip (spec/api.md 1). Streams such as watches and followed logs
//! are not compressed.

use std::io::Write;

use axum::body::Body;
use flate2::{Compression, write::GzEncoder};
use http::{HeaderMap, HeaderValue, Response, header};
use http_body::Body as _;
use http_body_util::BodyExt;

/// Bodies larger than this many bytes are compressed.
pub const MIN_COMPRESSED_BYTES: u64 = 128 * 1024;

/// Returns whether the client accepts gzip. `gzip;q=0` declines it.
pub(crate) fn accepts_gzip(headers: &HeaderMap) -> bool {
    let values =
        headers.get_all(header::ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|text| text.split(',')).any(|clause| {
        let mut parts = clause.split(';').map(str::trim);
        let coding = parts.next().unwrap_or_default();
        let is_declined =
            parts.any(|part| part.strip_prefix("q=").is_some_and(|q| q.parse() == Ok(0.0)));
        coding.eq_ignore_ascii_case("gzip") && !is_declined
    })
}

/// Compresses a large response. `seat` is held until compression finishes, even if the request is
/// cancelled.
pub(crate) async fn compress<S: Default + Send + 'static>(
    response: Response<Body>,
    seat: &mut S,
) -> Response<Body> {
    let large =
        response.body().size_hint().exact().is_some_and(|length| length > MIN_COMPRESSED_BYTES);
    if !large || response.headers().contains_key(header::CONTENT_ENCODING) {
        return response;
    }
    let (mut parts, body) = response.into_parts();
    // A body of known length is in memory already.
    let Ok(plain) = body.collect().await.map(http_body_util::Collected::to_bytes) else {
        return Response::from_parts(parts, Body::empty());
    };
    let source = plain.clone();
    let held_seat = std::mem::take(seat);
    let compressed = tokio::task::spawn_blocking(move || {
        let mut encoder = GzEncoder::new(Vec::with_capacity(source.len() / 8), Compression::fast());
        (encoder.write_all(&source).and_then(|()| encoder.finish()).ok(), held_seat)
    });
    let (compressed, held_seat) = compressed.await.unwrap_or_default();
    *seat = held_seat;
    let Some(compressed) = compressed else {
        return Response::from_parts(parts, Body::from(plain));
    };
    parts.headers.remove(header::CONTENT_LENGTH);
    parts.headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    parts.headers.append(header::VARY, HeaderValue::from_static("Accept-Encoding"));
    Response::from_parts(parts, Body::from(compressed))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn parses_accept_encoding() {
        for (text, expected) in [
            ("gzip", true),
            ("deflate, GZIP;q=0.5", true),
            ("gzip;q=0", false),
            ("gzip;q=0.0, br", false),
            ("identity", false),
            ("", false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(header::ACCEPT_ENCODING, text.parse().unwrap());
            assert_eq!(accepts_gzip(&headers), expected, "{text}");
        }
    }

    #[tokio::test]
    async fn compresses_only_large_bodies() {
        let small = compress(Response::new(Body::from("x")), &mut ()).await;
        assert!(!small.headers().contains_key(header::CONTENT_ENCODING));
        let text = "x".repeat(200_000);
        let mut seat = Some("mine");
        let large = compress(Response::new(Body::from(text.clone())), &mut seat).await;
        assert_eq!(seat, Some("mine"));
        assert_eq!(large.headers()[header::CONTENT_ENCODING], "gzip");
        let bytes = large.into_body().collect().await.unwrap().to_bytes();
        let mut decompressed = String::new();
        flate2::read::GzDecoder::new(&bytes[..]).read_to_string(&mut decompressed).unwrap();
        assert!(bytes.len() < 2000 && decompressed == text);
    }
}

//! Indented JSON for people who look at answers themselves (spec/api.md 1).
//!
//! In: a finished answer and what its request says. Out: the same document over many lines. Never: a stream (watches, followed logs).

use axum::body::Body;
use http::{HeaderMap, HeaderValue, Response, header};
use http_body::Body as _;
use http_body_util::BodyExt;

use crate::{offload, request::query::Query};

/// Programs that show what they get to a person: how their `User-Agent` begins.
const SHOWING: [&str; 3] = ["curl", "Wget", "Mozilla/5.0"];

/// The query decides, then the `Accept` header, then which program it is, as upstream.
pub(crate) fn wanted(query: &Query, headers: &HeaderMap) -> bool {
    let texts = || headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let accepted = || texts().any(|text| text.split([',', ';']).any(|part| part.trim() == "pretty=1"));
    let program = || headers.get(header::USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or_default();
    query.boolean("pretty").unwrap_or_else(|| accepted() || SHOWING.iter().any(|name| program().starts_with(name)))
}

pub(crate) async fn indent(response: Response<Body>) -> Response<Body> {
    let is_json = response.headers().get(header::CONTENT_TYPE).is_some_and(|kind| kind == "application/json");
    if !is_json || response.body().size_hint().exact().is_none() {
        return response;
    }
    let (mut parts, body) = response.into_parts();
    // A body of known length is in memory already.
    let Ok(compact) = body.collect().await.map(http_body_util::Collected::to_bytes) else {
        return Response::from_parts(parts, Body::empty());
    };
    let mut indented = Vec::with_capacity(compact.len() * 2);
    let done = offload::compute(compact.len(), || {
        let mut writer = serde_json::Serializer::pretty(&mut indented);
        serde_transcode::transcode(&mut serde_json::Deserializer::from_slice(&compact), &mut writer).is_ok()
    });
    if !done {
        return Response::from_parts(parts, Body::from(compact));
    }
    if parts.headers.contains_key(header::CONTENT_LENGTH) {
        parts.headers.insert(header::CONTENT_LENGTH, HeaderValue::from(indented.len()));
    }
    Response::from_parts(parts, Body::from(indented))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn who_wants_it() {
        let rows = [
            ("", "", "", false),
            ("", "", "kubectl/v1.33.0", false),
            ("", "", "curl/7.88.1", true),
            ("pretty=false", "", "curl/7.88.1", false),
            ("pretty=true", "", "", true),
            ("pretty=1", "", "", true),
            ("", "application/json;pretty=1", "", true),
            ("", "application/json", "", false),
        ];
        for (query, accept, program, expected) in rows {
            let headers = [(header::ACCEPT, accept), (header::USER_AGENT, program)];
            let headers =
                headers.into_iter().filter(|(_, text)| !text.is_empty()).map(|(name, text)| (name, text.parse().unwrap())).collect();
            assert_eq!(wanted(&Query::parse(Some(query)), &headers), expected, "{query} {accept} {program}");
        }
    }

    #[tokio::test]
    async fn the_same_in_many_lines() {
        let answer = |kind: &'static str| {
            let mut response = Response::new(Body::from("{\"b\":[1,{}],\"a\":\"x\"}\n"));
            response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
            indent(response)
        };
        let text = |response: Response<Body>| async { response.into_body().collect().await.unwrap().to_bytes() };
        assert_eq!(text(answer("application/json").await).await, "{\n  \"b\": [\n    1,\n    {}\n  ],\n  \"a\": \"x\"\n}");
        assert_eq!(text(answer("application/yaml").await).await, "{\"b\":[1,{}],\"a\":\"x\"}\n");
    }
}

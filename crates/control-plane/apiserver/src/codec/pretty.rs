//! Pretty-prints JSON responses (spec/api.md 1). Streams such as watches and followed logs are left
//! unchanged.

use axum::body::Body;
use http::{HeaderMap, HeaderValue, Response, header};
use http_body::Body as _;
use http_body_util::BodyExt;

use crate::{offload, request::query::Query};

/// `User-Agent` prefixes of clients that get pretty output by default.
const INTERACTIVE_USER_AGENTS: [&str; 3] = ["curl", "Wget", "Mozilla/5.0"];

/// Returns whether to pretty-print. As upstream, the query takes precedence, then the `Accept`
/// header, then the user agent.
pub(crate) fn is_requested(query: &Query, headers: &HeaderMap) -> bool {
    let values = || headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let accepted =
        || values().any(|text| text.split([',', ';']).any(|part| part.trim() == "pretty=1"));
    let user_agent = || {
        headers.get(header::USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or_default()
    };
    query.parse_bool("pretty").unwrap_or_else(|| {
        accepted() || INTERACTIVE_USER_AGENTS.iter().any(|name| user_agent().starts_with(name))
    })
}

pub(crate) async fn indent(response: Response<Body>) -> Response<Body> {
    let is_json =
        response.headers().get(header::CONTENT_TYPE).is_some_and(|kind| kind == "application/json");
    if !is_json || response.body().size_hint().exact().is_none() {
        return response;
    }
    let (mut parts, body) = response.into_parts();
    // A body of known length is in memory already.
    let Ok(compact) = body.collect().await.map(http_body_util::Collected::to_bytes) else {
        return Response::from_parts(parts, Body::empty());
    };
    let mut indented = Vec::with_capacity(compact.len() * 2);
    let succeeded = offload::compute(compact.len(), || {
        let mut writer = serde_json::Serializer::pretty(&mut indented);
        serde_transcode::transcode(&mut serde_json::Deserializer::from_slice(&compact), &mut writer)
            .is_ok()
    });
    if !succeeded {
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
    fn detects_pretty_requests() {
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
        for (query, accept, user_agent, expected) in rows {
            let headers = [(header::ACCEPT, accept), (header::USER_AGENT, user_agent)];
            let headers = headers
                .into_iter()
                .filter(|(_, text)| !text.is_empty())
                .map(|(name, text)| (name, text.parse().unwrap()))
                .collect();
            assert_eq!(
                is_requested(&Query::parse(Some(query)), &headers),
                expected,
                "{query} {accept} {user_agent}"
            );
        }
    }

    #[tokio::test]
    async fn indents_only_json() {
        let respond = |kind: &'static str| {
            let mut response = Response::new(Body::from("{\"b\":[1,{}],\"a\":\"x\"}\n"));
            response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
            indent(response)
        };
        let text = |response: Response<Body>| async {
            response.into_body().collect().await.unwrap().to_bytes()
        };
        assert_eq!(
            text(respond("application/json").await).await,
            "{\n  \"b\": [\n    1,\n    {}\n  ],\n  \"a\": \"x\"\n}"
        );
        assert_eq!(text(respond("application/yaml").await).await, "{\"b\":[1,{}],\"a\":\"x\"}\n");
    }
}

//! Rewrites the redirects and HTML links of a proxied Pod, so that they stay under `…/proxy`.
//!
//! Only the start of a URL is replaced. A page is never serialized again, so a browser finds the
//! same elements in it as before.

use std::{ops::Range, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use html5gum::{
    Span, Tokenizer,
    emitters::callback::{CallbackEmitter, CallbackEvent},
};
use http::{HeaderValue, StatusCode, header, response};
use http_body::Body as _;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::{Instant, timeout_at};

use crate::{codec::body::parse_media_type, offload};

/// How much of a page is buffered for rewriting. The rest is forwarded unchanged.
const MAX_REWRITTEN_BYTES: usize = 2 << 20;
/// How long a page is buffered, since it may be an endless stream.
const MAX_REWRITE_DELAY: Duration = Duration::from_secs(5);
const PIECES_PER_CHUNK: usize = 128;
const URL_ATTRIBUTES: [&str; 11] = [
    "action",
    "background",
    "cite",
    "codebase",
    "data",
    "formaction",
    "href",
    "longdesc",
    "manifest",
    "poster",
    "src",
];
/// The prefix comes from the request, and must not be able to end an attribute.
const ESCAPED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'/').remove(b':').remove(b'-').remove(b'.').remove(b'%');

pub(super) struct LinkRewriter {
    prefix: Bytes,
    /// What may precede the path in a URL of the Pod.
    origins: Vec<String>,
}

impl LinkRewriter {
    /// `prefix` is the request's path up to `/proxy`, and `address` is the Pod's `IP:PORT`.
    pub(super) fn new(prefix: &str, address: &str, is_tls: bool) -> Self {
        let mut origins = vec![format!("//{address}")];
        // Rewriting a redirect to the other scheme would make it a loop.
        let (scheme, default_port) = if is_tls { ("https", ":443") } else { ("http", ":80") };
        let hosts = [Some(address), address.strip_suffix(default_port)];
        origins.extend(hosts.into_iter().flatten().map(|host| format!("{scheme}://{host}")));
        LinkRewriter { prefix: utf8_percent_encode(prefix, ESCAPED).to_string().into(), origins }
    }

    /// Rewrites `Location`, and returns the body to send.
    pub(super) fn rewrite_response(self, head: &mut response::Parts, body: Body) -> Body {
        if let Some(location) = head.headers.get_mut(header::LOCATION)
            && let Some(start) = self.find_path(location.as_bytes())
        {
            let url = [&self.prefix[..], &location.as_bytes()[start..]].concat();
            if let Ok(url) = HeaderValue::from_bytes(&url) {
                *location = url;
            }
        }
        if parse_media_type(&head.headers) != "text/html"
            || head.headers.contains_key(header::CONTENT_ENCODING)
            || head.status == StatusCode::PARTIAL_CONTENT
            || body.is_end_stream()
        {
            return body;
        }
        head.headers.remove(header::CONTENT_LENGTH);
        head.headers.remove(header::ACCEPT_RANGES);
        Body::from_stream(stream::once(self.rewrite_page(body)).try_flatten())
    }

    async fn rewrite_page(
        self,
        body: Body,
    ) -> Result<impl Stream<Item = Result<Bytes, axum::Error>>, axum::Error> {
        let mut page = Vec::new();
        let mut rest = body.into_data_stream().fuse();
        let deadline = Instant::now() + MAX_REWRITE_DELAY;
        while page.len() < MAX_REWRITTEN_BYTES
            && let Ok(Some(chunk)) = timeout_at(deadline, rest.next()).await
        {
            page.extend_from_slice(&chunk?);
        }
        let origins = offload::compute(page.len(), || self.find_origins(&page));
        let page = Bytes::from(page);
        let prefix = self.prefix;
        let mut sent = 0;
        let tail = page.slice(origins.last().map_or(0, |origin| origin.end)..);
        // Built on demand, because a page that consists of links grows many times over.
        let pieces = origins.into_iter().flat_map(move |origin| {
            let before = page.slice(sent..origin.start);
            sent = origin.end;
            [before, prefix.clone()]
        });
        let chunks = stream::iter(pieces.chain([tail])).chunks(PIECES_PER_CHUNK);
        Ok(chunks.map(|pieces| Ok(Bytes::from(pieces.concat()))).chain(rest))
    }

    /// Returns the ascending ranges of `page` to replace with the prefix. Most are empty.
    fn find_origins(&self, page: &[u8]) -> Vec<Range<usize>> {
        let mut is_url = false;
        let mut end = 0;
        let visit = |event: CallbackEvent<'_>, span: Span<usize>| match event {
            CallbackEvent::AttributeName { name } => {
                is_url = URL_ATTRIBUTES.iter().any(|known| known.as_bytes() == name);
                None
            }
            CallbackEvent::AttributeValue { value } if is_url && span.start >= end => {
                let origin = &value[..self.find_path(value)?];
                end = span.start + origin.len();
                // They differ if the origin is written with character references.
                (page.get(span.start..end)? == origin).then_some(span.start..end)
            }
            _ => None,
        };
        let mut emitter = CallbackEmitter::new(visit);
        // Scripts and styles contain no tags.
        emitter.naively_switch_states(true);
        Tokenizer::new_with_emitter(page, emitter).flatten().collect()
    }

    /// Returns the offset of the path in `url`, if it is an absolute path on the Pod that lacks the
    /// prefix.
    fn find_path(&self, url: &[u8]) -> Option<usize> {
        let path = self.origins.iter().find_map(|origin| url.strip_prefix(origin.as_bytes()));
        let path = path.unwrap_or(url);
        (path.starts_with(b"/") && !path.starts_with(b"//") && !path.starts_with(&self.prefix))
            .then_some(url.len() - path.len())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use http::Response;

    use super::*;

    fn rewrite(prefix: &str, (name, value): (&str, &str), body: Body) -> (response::Parts, Body) {
        let (mut head, ()) = Response::builder().header(name, value).body(()).unwrap().into_parts();
        let body =
            LinkRewriter::new(prefix, "10.0.0.1:80", false).rewrite_response(&mut head, body);
        (head, body)
    }

    async fn read(prefix: &str, media_type: &str, page: &str) -> Bytes {
        let (_, body) = rewrite(prefix, ("content-type", media_type), page.to_owned().into());
        axum::body::to_bytes(body, usize::MAX).await.unwrap()
    }

    #[tokio::test]
    async fn rewrites_urls_of_the_pod() {
        let page = |url: &str| format!("é\r\n<A HREF=\"{url}\"><img src = '{url}'><a href={url}>");
        for (sent, expected) in [
            ("/login?a&amp;b", "/p/login?a&amp;b"),
            ("http://10.0.0.1:80/x?y", "/p/x?y"),
            ("http://10.0.0.1/x", "/p/x"),
            ("http://10.0.0.1:8080/x", "http://10.0.0.1:8080/x"),
            ("/p/x", "/p/x"),
            ("https://10.0.0.1:80/x", "https://10.0.0.1:80/x"),
            ("next", "next"),
            ("//elsewhere/", "//elsewhere/"),
            ("https://example.com/", "https://example.com/"),
        ] {
            let (head, _) = rewrite("/p", ("location", sent), Body::empty());
            assert_eq!(head.headers[header::LOCATION], expected);
            assert_eq!(read("/p", "text/html; charset=utf-8", &page(sent)).await, page(expected));
        }
    }

    #[tokio::test]
    async fn changes_nothing_but_links() {
        let page = "<script>'<a href=/x>'</script><!-- <a href=/x> -->&lt;a href=/x><a title=/x>";
        assert_eq!(read("/p", "text/html", page).await, page);
        assert_eq!(read("/p", "text/plain", "<a href=/x>").await, "<a href=/x>");
        assert_eq!(read("/'\">", "text/html", "<a href=/x>").await, "<a href=/%27%22%3E/x>");
    }

    #[tokio::test(start_paused = true)]
    async fn forwards_an_endless_page() {
        let page = stream::iter([Ok::<_, axum::Error>("<a href=/x>")]).chain(stream::pending());
        let (_, body) = rewrite("/p", ("content-type", "text/html"), Body::from_stream(page));
        let mut chunks = body.into_data_stream();
        let first = tokio::time::timeout(2 * MAX_REWRITE_DELAY, chunks.next()).await;
        assert_eq!(first.unwrap().unwrap().unwrap(), "<a href=/p/x>");
    }
}

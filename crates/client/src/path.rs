//! Texts in a request's path and query.
//!
//! In: a name or a value as people write it. Out: the same as one segment of a path, or one value of a query; the object of that name.
//! Never: a whole path, whose slashes would be escaped too.

use std::fmt::Debug;

use crate::Api;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use piecework_codec::Codec;

/// Longest name that is asked for; a longer one would not fit into the head of a request.
const NAME_BYTES: usize = 16 << 10;

/// Everything but RFC 3986's unreserved characters.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

pub fn escape(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// The object that another one names. Whoever wrote that may have put a path or a query into the name, to have it read with our rights;
/// and servers take an escaped slash for a slash. No object has such a name.
///
/// # Errors
/// Those of the request.
pub async fn find<K: Clone + Codec + Debug>(api: &Api<K>, name: &str) -> kube::Result<Option<K>> {
    if matches!(name, "" | "." | "..") || name.contains(['/', '%']) || name.len() > NAME_BYTES {
        return Ok(None);
    }
    api.get_opt(&escape(name)).await
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use k8s_openapi::api::core::v1::Pod;

    use super::*;

    #[tokio::test]
    async fn a_name_leads_to_nothing_but_an_object() {
        // Each answer is a Pod whose name is what was asked for.
        let echo = tower::service_fn(|request: http::Request<kube::client::Body>| async move {
            let pod = serde_json::json!({"metadata": {"name": request.uri().to_string()}});
            Ok::<_, std::convert::Infallible>(http::Response::new(kube::client::Body::from(pod.to_string().into_bytes())))
        });
        let pods: Api<Pod> = Api::namespaced(kube::Client::new(echo, "n"), "n");
        for (name, expected) in
            [("p", Some("p")), ("?watch=true", Some("%3Fwatch%3Dtrue")), ("p/log", None), ("p%2Flog", None), ("..", None)]
        {
            let asked = find(&pods, name).await.unwrap().and_then(|pod| pod.metadata.name);
            assert_eq!(asked, expected.map(|name| format!("/api/v1/namespaces/n/pods/{name}")));
        }
    }

    #[test]
    fn only_unreserved_characters_stay() {
        for (text, expected) in [("a-b.C_9~", "a-b.C_9~"), ("a/../b?", "a%2F..%2Fb%3F"), ("me & ü", "me%20%26%20%C3%BC"), ("", "")] {
            assert_eq!(escape(text), expected);
        }
    }
}

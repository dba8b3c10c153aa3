//! Request paths, URL escaping and safe lookups of untrusted object names.

use std::fmt::Debug;

use k8s_openapi::{NamespaceResourceScope, Resource};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use piecework_codec::Codec;

use crate::Api;

/// Longer names would not fit in a request header.
const MAX_NAME_BYTES: usize = 16 << 10;

/// Everything but RFC 3986's unreserved characters.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Percent-encodes one path segment or query value. Slashes are encoded too.
///
/// [`Api`] and `kube::core::Request` encode the names of objects themselves.
pub fn escape(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Returns the path of all objects of a kind, in every namespace if it has any.
pub fn cluster_path<K: Resource>() -> String {
    format_collection_path(K::API_VERSION, "", K::URL_PATH_SEGMENT)
}

/// Returns the path of the objects of a kind in one namespace.
pub fn namespace_path<K: Resource<Scope = NamespaceResourceScope>>(namespace: &str) -> String {
    let scope = format!("/namespaces/{}", escape(namespace));
    format_collection_path(K::API_VERSION, &scope, K::URL_PATH_SEGMENT)
}

/// Returns the path of a namespaced object.
pub fn object_path<K: Resource<Scope = NamespaceResourceScope>>(
    namespace: &str,
    name: &str,
) -> String {
    format!("{}/{}", namespace_path::<K>(namespace), escape(name))
}

fn format_collection_path(api_version: &str, scope: &str, plural: &str) -> String {
    let root = if api_version.contains('/') { "apis" } else { "api" };
    format!("/{root}/{api_version}{scope}/{plural}")
}

/// Gets an object by an untrusted name, such as a reference in another object.
///
/// A crafted name could reach another path with this client's permissions, because servers decode
/// escaped slashes. Such names return `None` without a request.
pub async fn find<K: Clone + Codec + Debug>(api: &Api<K>, name: &str) -> kube::Result<Option<K>> {
    if is_possible_name(name) { api.get_opt(name).await } else { Ok(None) }
}

/// Returns whether an object can have this untrusted name. See [`find`].
pub fn is_possible_name(name: &str) -> bool {
    !matches!(name, "" | "." | "..") && !name.contains(['/', '%']) && name.len() <= MAX_NAME_BYTES
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};

    use super::*;

    #[tokio::test]
    async fn find_prevents_path_and_query_injection() {
        // Echo the request URI as the Pod's name.
        let echo = tower::service_fn(|request: http::Request<kube::client::Body>| async move {
            let pod = serde_json::json!({"metadata": {"name": request.uri().to_string()}});
            Ok::<_, !>(http::Response::new(kube::client::Body::from(pod.to_string().into_bytes())))
        });
        let pods: Api<Pod> = Api::namespaced(kube::Client::new(echo, "n"), "n");
        for (name, expected) in [
            ("p", Some("p")),
            ("?watch=true", Some("%3Fwatch=true")),
            ("p/log", None),
            ("p%2Flog", None),
            ("..", None),
        ] {
            let requested_uri = find(&pods, name).await.unwrap().and_then(|pod| pod.metadata.name);
            assert_eq!(
                requested_uri,
                expected.map(|name| format!("/api/v1/namespaces/n/pods/{name}"))
            );
        }
    }

    #[test]
    fn builds_paths_of_core_and_grouped_kinds() {
        assert_eq!(cluster_path::<Pod>(), "/api/v1/pods");
        assert_eq!(namespace_path::<Job>("a b"), "/apis/batch/v1/namespaces/a%20b/jobs");
        assert_eq!(object_path::<Pod>("n", "a/b"), "/api/v1/namespaces/n/pods/a%2Fb");
    }

    #[test]
    fn escapes_all_but_unreserved_characters() {
        for (text, expected) in [
            ("a-b.C_9~", "a-b.C_9~"),
            ("a/../b?", "a%2F..%2Fb%3F"),
            ("me & ü", "me%20%26%20%C3%BC"),
            ("", ""),
        ] {
            assert_eq!(escape(text), expected);
        }
    }
}

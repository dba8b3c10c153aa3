//! Parses URL paths into targets (spec/api.md 2). Unrecognized paths yield `RequestTarget::Unknown`
//! rather than an error.

use percent_encoding::percent_decode_str;
use piecework_api::kinds::{self, Kind, KindRef, KindSet};

/// The endpoint or resource that a path addresses.
#[derive(Debug, Clone)]
pub(crate) enum RequestTarget {
    /// `/`
    Root,
    Version,
    /// `healthz`, `livez` or `readyz`, optionally with a single check.
    Health {
        endpoint: &'static str,
        check: Option<String>,
    },
    Metrics,
    /// `/api`
    CoreVersions,
    /// `/apis`
    Groups,
    /// `/apis/GROUP`
    Group(String),
    /// `/api/v1`, `/apis/GROUP/VERSION`
    Resources {
        group: String,
        version: String,
    },
    OpenApiV2,
    OpenApiV3Index,
    /// `/openapi/v3/PATH`
    OpenApiV3(String),
    /// `/.well-known/openid-configuration`
    OpenIdConfiguration,
    /// `/openid/v1/jwks`
    OpenIdKeys,
    Resource(ResourcePath),
    /// One of `kinds::create_only()`, with its namespace.
    CreateOnly {
        resource: &'static Kind,
        namespace: Option<String>,
    },
    Unknown,
}

/// A collection, an object or a subresource of a registered kind.
#[derive(Debug, Clone)]
pub(crate) struct ResourcePath {
    pub(crate) kind: KindRef,
    pub(crate) namespace: Option<String>,
    pub(crate) name: Option<String>,
    pub(crate) subresource: Option<String>,
}

/// Removes the `watch` segment from a legacy `/api/v1/watch/…` or `/apis/G/V/watch/…` path. Returns
/// `None` for other paths.
pub(crate) fn strip_legacy_watch(path: &str) -> Option<String> {
    if !path.contains("/watch/") {
        return None;
    }
    let segments: Vec<&str> = path.split('/').collect();
    let index = match *segments.get(1)? {
        "api" => 3,
        "apis" => 4,
        _ => return None,
    };
    if segments.get(index) != Some(&"watch") || segments.len() <= index + 1 {
        return None;
    }
    Some([&segments[..index], &segments[index + 1..]].concat().join("/"))
}

/// Splits a proxy path after its `proxy` segment. The remainder is forwarded verbatim.
pub(crate) fn split_proxy_path(path: &str) -> Option<(&str, &str)> {
    const PROXY: &str = "proxy";
    if !path.contains(PROXY) {
        return None;
    }
    let segments: Vec<&str> = path.split('/').take(8).collect();
    let index = match segments[..] {
        ["", "api", "v1", "nodes", _, PROXY, ..] => 5,
        ["", "api", "v1", "namespaces", _, "pods" | "services", _, PROXY] => 7,
        _ => return None,
    };
    let end =
        segments[..index].iter().map(|segment| segment.len() + 1).sum::<usize>() + PROXY.len();
    Some(path.split_at(end))
}

/// Parses a path, ignoring one trailing slash.
pub(crate) fn parse(served: &KindSet, path: &str) -> RequestTarget {
    let path = split_proxy_path(path).map_or(path, |(prefix, _)| prefix);
    if path == "/" {
        return RequestTarget::Root;
    }
    let trimmed = path.strip_suffix('/').unwrap_or(path);
    let Some(relative) = trimmed.strip_prefix('/') else { return RequestTarget::Unknown };
    let mut segments = Vec::with_capacity(8);
    for raw in relative.split('/') {
        let Ok(decoded) = percent_decode_str(raw).decode_utf8() else {
            return RequestTarget::Unknown;
        };
        // Slashes, NULs and dot segments are never valid in names and must not reach a store key.
        if matches!(&*decoded, "" | "." | "..") || decoded.contains('/') || decoded.contains('\0') {
            return RequestTarget::Unknown;
        }
        segments.push(decoded);
    }
    let parts: Vec<&str> = segments.iter().map(|segment| &**segment).collect();
    match parts.as_slice() {
        ["version"] => RequestTarget::Version,
        ["healthz", rest @ ..] => parse_health("healthz", rest),
        ["livez", rest @ ..] => parse_health("livez", rest),
        ["readyz", rest @ ..] => parse_health("readyz", rest),
        ["metrics"] => RequestTarget::Metrics,
        ["openapi", "v2"] | ["swagger-2.0.0.pb-v1"] => RequestTarget::OpenApiV2,
        ["openapi", "v3"] => RequestTarget::OpenApiV3Index,
        ["openapi", "v3", rest @ ..] => RequestTarget::OpenApiV3(rest.join("/")),
        [".well-known", "openid-configuration"] => RequestTarget::OpenIdConfiguration,
        ["openid", "v1", "jwks"] => RequestTarget::OpenIdKeys,
        ["api"] => RequestTarget::CoreVersions,
        ["apis"] => RequestTarget::Groups,
        ["apis", group] => RequestTarget::Group((*group).to_owned()),
        ["api", version] => {
            RequestTarget::Resources { group: String::new(), version: (*version).to_owned() }
        }
        ["apis", group, version] => {
            RequestTarget::Resources { group: (*group).to_owned(), version: (*version).to_owned() }
        }
        ["api", version, rest @ ..] => parse_resource(served, "", version, rest),
        ["apis", group, version, rest @ ..] => parse_resource(served, group, version, rest),
        _ => RequestTarget::Unknown,
    }
}

/// Returns the path used for authorization: percent-decoded, without a trailing slash. An
/// undecodable path addresses nothing and stays encoded.
pub(crate) fn canonicalize(path: &str) -> String {
    let trimmed = path.strip_suffix('/').filter(|trimmed| !trimmed.is_empty()).unwrap_or(path);
    percent_decode_str(trimmed)
        .decode_utf8()
        .map_or_else(|_| trimmed.to_owned(), |decoded| decoded.into_owned())
}

fn parse_health(endpoint: &'static str, rest: &[&str]) -> RequestTarget {
    match rest {
        [] => RequestTarget::Health { endpoint, check: None },
        [check] => RequestTarget::Health { endpoint, check: Some((*check).to_owned()) },
        _ => RequestTarget::Unknown,
    }
}

fn parse_resource(served: &KindSet, group: &str, version: &str, rest: &[&str]) -> RequestTarget {
    // `/namespaces/NAME/status` and `/finalize` address the namespace itself. Any other third
    // segment is a resource inside it.
    let (namespace, rest) = match rest {
        ["namespaces", _, "status" | "finalize"] => (None, rest),
        ["namespaces", namespace, inner @ ..] if !inner.is_empty() => {
            (Some((*namespace).to_owned()), inner)
        }
        _ => (None, rest),
    };
    let [plural, rest @ ..] = rest else { return RequestTarget::Unknown };
    if let Some(resource) = kinds::create_only_kinds()
        .iter()
        .find(|kind| (&*kind.group, &*kind.version, &*kind.plural) == (group, version, *plural))
    {
        let scope_matches = rest.is_empty() && resource.is_namespaced() == namespace.is_some();
        return if scope_matches {
            RequestTarget::CreateOnly { resource, namespace }
        } else {
            RequestTarget::Unknown
        };
    }
    let unstored = kinds::METRICS_KINDS
        .iter()
        .chain(piecework_batch_api::kinds::ALL)
        .find(|kind| (&*kind.group, &*kind.version, &*kind.plural) == (group, version, *plural));
    let Some(kind) =
        unstored.map(KindRef::from).or_else(|| served.by_resource(group, version, plural))
    else {
        return RequestTarget::Unknown;
    };
    let (name, subresource) = match rest {
        [] => (None, None),
        [name] => (Some((*name).to_owned()), None),
        [name, subresource] => (Some((*name).to_owned()), Some((*subresource).to_owned())),
        _ => return RequestTarget::Unknown,
    };
    let scope_matches = if kind.is_namespaced() {
        namespace.is_some() || name.is_none()
    } else {
        namespace.is_none()
    };
    let is_served = |name: &str| {
        kind.subresource(name).is_some()
            || (&*kind.group, &*kind.kind, name)
                == ("", "Pod", piecework_batch_api::image_pin::SUBRESOURCE)
    };
    if !scope_matches || !subresource.as_deref().is_none_or(is_served) {
        return RequestTarget::Unknown;
    }
    RequestTarget::Resource(ResourcePath { kind, namespace, name, subresource })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(path: &str) -> String {
        match parse(&KindSet::default(), path) {
            RequestTarget::Resource(r) => {
                let part = |o: Option<String>| o.unwrap_or_else(|| "-".into());
                format!(
                    "{} {} {} {}",
                    r.kind.plural,
                    part(r.namespace),
                    part(r.name),
                    part(r.subresource)
                )
            }
            RequestTarget::CreateOnly { resource, .. } => format!("virtual {}", resource.plural),
            RequestTarget::Resources { group, version } => format!("resources {group}/{version}"),
            RequestTarget::OpenApiV3(path) => format!("openapi {path}"),
            RequestTarget::Health { endpoint, check } => {
                format!("{endpoint} {}", check.unwrap_or_default())
            }
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn strips_legacy_watch_prefix() {
        let cases = [
            ("/api/v1/watch/pods", Some("/api/v1/pods")),
            ("/api/v1/watch/namespaces/n/pods/p", Some("/api/v1/namespaces/n/pods/p")),
            ("/apis/batch/v1/watch/namespaces/n/jobs", Some("/apis/batch/v1/namespaces/n/jobs")),
            ("/apis/batch/v1/namespaces/watch/jobs", None),
            ("/api/v1/watch", None),
            ("/watch/pods", None),
        ];
        for (path, expected) in cases {
            assert_eq!(strip_legacy_watch(path).as_deref(), expected, "{path}");
        }
    }

    #[test]
    fn splits_proxy_paths() {
        let cases = [
            (
                "/api/v1/namespaces/n/pods/p:80/proxy",
                Some(("/api/v1/namespaces/n/pods/p:80/proxy", "")),
            ),
            (
                "/api/v1/namespaces/n/services/s/proxy/a//b%2Fc/",
                Some(("/api/v1/namespaces/n/services/s/proxy", "/a//b%2Fc/")),
            ),
            (
                "/api/v1/nodes/x/proxy/healthz/proxy",
                Some(("/api/v1/nodes/x/proxy", "/healthz/proxy")),
            ),
            ("/api/v1/namespaces/n/pods/proxy", None),
            ("/api/v1/namespaces/n/configmaps/c/proxy/x", None),
            ("/api/v1/namespaces/n/pods/p/proxyx", None),
        ];
        for (path, expected) in cases {
            assert_eq!(split_proxy_path(path), expected, "{path}");
        }
    }

    #[test]
    fn parses_paths() {
        let cases = [
            ("/version", "Version"),
            ("/version/", "Version"),
            ("/version//", "Unknown"),
            ("/", "Root"),
            ("//", "Unknown"),
            ("/api", "CoreVersions"),
            ("/apis/", "Groups"),
            ("/api/v1/", "resources /v1"),
            ("/apis/batch/v1", "resources batch/v1"),
            ("/readyz/ping", "readyz ping"),
            ("/openapi/v3/apis/batch/v1", "openapi apis/batch/v1"),
            ("/api/v1/pods", "pods - - -"),
            ("/api/v1/pods/p", "Unknown"),
            ("/api/v1/namespaces", "namespaces - - -"),
            ("/api/v1/namespaces/n", "namespaces - n -"),
            ("/api/v1/namespaces/n/status", "namespaces - n status"),
            ("/api/v1/namespaces/n/finalize", "namespaces - n finalize"),
            ("/api/v1/namespaces/n/pods/p/log", "pods n p log"),
            ("/api/v1/namespaces/n/pods/p:80/proxy/../x", "pods n p:80 proxy"),
            ("/api/v1/namespaces/n/pods/p/status/x", "Unknown"),
            ("/api/v1/namespaces/n/pods/p/nonesuch", "Unknown"),
            ("/api/v1/namespaces/n/nodes/x", "Unknown"),
            ("/api/v1/nodes/x/status", "nodes - x status"),
            ("/apis/batch/v1/namespaces/n/jobs/p%69", "jobs n pi -"),
            ("/apis/batch/v1/namespaces/n/jobs/a%2Fb", "Unknown"),
            ("/apis/batch/v1/namespaces/n/jobs/%FF", "Unknown"),
            ("/apis/batch/v2/namespaces/n/jobs/pi", "Unknown"),
            ("/apis/apps/v1/deployments", "deployments - - -"),
            ("/apis/authentication.k8s.io/v1/selfsubjectreviews", "virtual selfsubjectreviews"),
            ("/api/v1/namespaces/n/bindings", "virtual bindings"),
            ("/api/v1/bindings", "Unknown"),
            ("/openid/v1/jwks", "OpenIdKeys"),
            ("/api/v1/namespaces/../pods", "Unknown"),
            ("/api/v1/namespaces/n/pods/%2e%2e", "Unknown"),
            ("/api/v1/./pods", "Unknown"),
            ("//api/v1/pods", "Unknown"),
            ("/api//v1/pods", "Unknown"),
            ("/api/v1/namespaces/n/pods/p%00", "Unknown"),
            ("/%61pi/v1/pods", "pods - - -"),
        ];
        for (path, expected) in cases {
            assert_eq!(describe(path), expected, "{path}");
        }
    }
}

//! URL paths (spec/api.md 2).
//!
//! In: the path of a request. Out: what it addresses. Never: a look at the store; an unknown path is `Target::Unknown`, not an error.

use percent_encoding::percent_decode_str;
use piecework_api::kinds::{self, Kind};

/// What a path addresses.
#[derive(Debug, Clone)]
pub(crate) enum Target {
    /// `/`
    Root,
    Version,
    /// `healthz`, `livez` or `readyz`, and the single check asked for.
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
    pub(crate) kind: &'static Kind,
    pub(crate) namespace: Option<String>,
    pub(crate) name: Option<String>,
    pub(crate) subresource: Option<String>,
}

/// The legacy prefix `/api/v1/watch/…` or `/apis/G/V/watch/…`: the path that is meant, which is then watched.
pub(crate) fn legacy_watch(path: &str) -> Option<String> {
    if !path.contains("/watch/") {
        return None;
    }
    let segments: Vec<&str> = path.split('/').collect();
    let place = match *segments.get(1)? {
        "api" => 3,
        "apis" => 4,
        _ => return None,
    };
    if segments.get(place) != Some(&"watch") || segments.len() <= place + 1 {
        return None;
    }
    Some([&segments[..place], &segments[place + 1..]].concat().join("/"))
}

/// A path of `proxy`, parted behind that word: the rest is for somebody else, as it was written.
pub(crate) fn proxied(path: &str) -> Option<(&str, &str)> {
    const WORD: &str = "proxy";
    if !path.contains(WORD) {
        return None;
    }
    let segments: Vec<&str> = path.split('/').take(8).collect();
    let place = match segments[..] {
        ["", "api", "v1", "nodes", _, WORD, ..] => 5,
        ["", "api", "v1", "namespaces", _, "pods" | "services", _, WORD] => 7,
        _ => return None,
    };
    let end = segments[..place].iter().map(|segment| segment.len() + 1).sum::<usize>() + WORD.len();
    Some(path.split_at(end))
}

/// Parses a path; one trailing slash counts as absent.
pub(crate) fn parse(path: &str) -> Target {
    let path = proxied(path).map_or(path, |(ours, _)| ours);
    if path == "/" {
        return Target::Root;
    }
    let trimmed = path.strip_suffix('/').unwrap_or(path);
    let Some(relative) = trimmed.strip_prefix('/') else { return Target::Unknown };
    let mut segments = Vec::with_capacity(8);
    for raw in relative.split('/') {
        let Ok(decoded) = percent_decode_str(raw).decode_utf8() else { return Target::Unknown };
        // A slash or NUL inside a segment can be part of no name, and must not reach a store key; nor is there anything "here" or "above".
        if matches!(&*decoded, "" | "." | "..") || decoded.contains('/') || decoded.contains('\0') {
            return Target::Unknown;
        }
        segments.push(decoded);
    }
    let words: Vec<&str> = segments.iter().map(|segment| &**segment).collect();
    match words.as_slice() {
        ["version"] => Target::Version,
        ["healthz", rest @ ..] => health("healthz", rest),
        ["livez", rest @ ..] => health("livez", rest),
        ["readyz", rest @ ..] => health("readyz", rest),
        ["metrics"] => Target::Metrics,
        ["openapi", "v2"] | ["swagger-2.0.0.pb-v1"] => Target::OpenApiV2,
        ["openapi", "v3"] => Target::OpenApiV3Index,
        ["openapi", "v3", rest @ ..] => Target::OpenApiV3(rest.join("/")),
        [".well-known", "openid-configuration"] => Target::OpenIdConfiguration,
        ["openid", "v1", "jwks"] => Target::OpenIdKeys,
        ["api"] => Target::CoreVersions,
        ["apis"] => Target::Groups,
        ["apis", group] => Target::Group((*group).to_owned()),
        ["api", version] => Target::Resources { group: String::new(), version: (*version).to_owned() },
        ["apis", group, version] => Target::Resources { group: (*group).to_owned(), version: (*version).to_owned() },
        ["api", version, rest @ ..] => resource("", version, rest),
        ["apis", group, version, rest @ ..] => resource(group, version, rest),
        _ => Target::Unknown,
    }
}

/// The path as rules see it: decoded, without the trailing slash. What cannot be decoded stays as it is; it addresses nothing.
pub(crate) fn canonical(path: &str) -> String {
    let trimmed = path.strip_suffix('/').filter(|trimmed| !trimmed.is_empty()).unwrap_or(path);
    percent_decode_str(trimmed).decode_utf8().map_or_else(|_| trimmed.to_owned(), |decoded| decoded.into_owned())
}

fn health(endpoint: &'static str, rest: &[&str]) -> Target {
    match rest {
        [] => Target::Health { endpoint, check: None },
        [check] => Target::Health { endpoint, check: Some((*check).to_owned()) },
        _ => Target::Unknown,
    }
}

fn resource(group: &str, version: &str, rest: &[&str]) -> Target {
    // `/namespaces/NAME/status` and `/finalize` address the namespace itself; any other third word is a resource inside it.
    let (namespace, rest) = match rest {
        ["namespaces", _, "status" | "finalize"] => (None, rest),
        ["namespaces", namespace, inner @ ..] if !inner.is_empty() => (Some((*namespace).to_owned()), inner),
        _ => (None, rest),
    };
    let [plural, rest @ ..] = rest else { return Target::Unknown };
    if let Some(resource) = kinds::create_only().iter().find(|kind| (kind.group, kind.version, kind.plural) == (group, version, *plural)) {
        let fits = rest.is_empty() && resource.namespaced() == namespace.is_some();
        return if fits { Target::CreateOnly { resource, namespace } } else { Target::Unknown };
    }
    let Some(kind) = kinds::by_resource(group, version, plural) else { return Target::Unknown };
    let (name, subresource) = match rest {
        [] => (None, None),
        [name] => (Some((*name).to_owned()), None),
        [name, subresource] => (Some((*name).to_owned()), Some((*subresource).to_owned())),
        _ => return Target::Unknown,
    };
    let fits = if kind.namespaced() { namespace.is_some() || name.is_none() } else { namespace.is_none() };
    if !fits || subresource.as_deref().is_some_and(|sub| kind.subresource(sub).is_none()) {
        return Target::Unknown;
    }
    Target::Resource(ResourcePath { kind, namespace, name, subresource })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn show(path: &str) -> String {
        match parse(path) {
            Target::Resource(r) => {
                let part = |o: Option<String>| o.unwrap_or_else(|| "-".into());
                format!("{} {} {} {}", r.kind.plural, part(r.namespace), part(r.name), part(r.subresource))
            }
            Target::CreateOnly { resource, .. } => format!("virtual {}", resource.plural),
            Target::Resources { group, version } => format!("resources {group}/{version}"),
            Target::OpenApiV3(path) => format!("openapi {path}"),
            Target::Health { endpoint, check } => format!("{endpoint} {}", check.unwrap_or_default()),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn legacy_watches() {
        let cases = [
            ("/api/v1/watch/pods", Some("/api/v1/pods")),
            ("/api/v1/watch/namespaces/n/pods/p", Some("/api/v1/namespaces/n/pods/p")),
            ("/apis/batch/v1/watch/namespaces/n/jobs", Some("/apis/batch/v1/namespaces/n/jobs")),
            ("/apis/batch/v1/namespaces/watch/jobs", None),
            ("/api/v1/watch", None),
            ("/watch/pods", None),
        ];
        for (path, expected) in cases {
            assert_eq!(legacy_watch(path).as_deref(), expected, "{path}");
        }
    }

    #[test]
    fn proxied_paths() {
        let cases = [
            ("/api/v1/namespaces/n/pods/p:80/proxy", Some(("/api/v1/namespaces/n/pods/p:80/proxy", ""))),
            ("/api/v1/namespaces/n/services/s/proxy/a//b%2Fc/", Some(("/api/v1/namespaces/n/services/s/proxy", "/a//b%2Fc/"))),
            ("/api/v1/nodes/x/proxy/healthz/proxy", Some(("/api/v1/nodes/x/proxy", "/healthz/proxy"))),
            ("/api/v1/namespaces/n/pods/proxy", None),
            ("/api/v1/namespaces/n/configmaps/c/proxy/x", None),
            ("/api/v1/namespaces/n/pods/p/proxyx", None),
        ];
        for (path, expected) in cases {
            assert_eq!(proxied(path), expected, "{path}");
        }
    }

    #[test]
    fn table_of_paths() {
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
            assert_eq!(show(path), expected, "{path}");
        }
    }
}

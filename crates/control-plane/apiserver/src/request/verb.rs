//! Derives the API verb, used by authorization and metrics, from the method, path and query
//! (spec/api.md 2).

use http::Method;

use super::{
    path::{RequestTarget, ResourcePath},
    query::Query,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verb {
    Get,
    List,
    Watch,
    Create,
    Update,
    Patch,
    Delete,
    DeleteCollection,
    /// An unsupported HTTP method.
    Other,
}

impl Verb {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Verb::Get => "get",
            Verb::List => "list",
            Verb::Watch => "watch",
            Verb::Create => "create",
            Verb::Update => "update",
            Verb::Patch => "patch",
            Verb::Delete => "delete",
            Verb::DeleteCollection => "deletecollection",
            Verb::Other => "other",
        }
    }
}

/// Returns the verb of a request. A single object can be watched only through a legacy watch path;
/// otherwise `watch` is ignored for it.
pub(crate) fn from_request(
    method: &Method,
    target: &RequestTarget,
    query: &Query,
    is_legacy_watch: bool,
) -> Verb {
    let has_name = !matches!(target, RequestTarget::Resource(ResourcePath { name: None, .. }));
    let is_main_resource =
        matches!(target, RequestTarget::Resource(ResourcePath { subresource: None, .. }));
    if method == Method::GET || method == Method::HEAD {
        match (has_name, query.is_enabled("watch")) {
            (_, true) if is_main_resource && (is_legacy_watch || !has_name) => Verb::Watch,
            (true, _) => Verb::Get,
            (false, _) => Verb::List,
        }
    } else if method == Method::POST {
        Verb::Create
    } else if method == Method::PUT {
        Verb::Update
    } else if method == Method::PATCH {
        Verb::Patch
    } else if method == Method::DELETE {
        if has_name { Verb::Delete } else { Verb::DeleteCollection }
    } else {
        Verb::Other
    }
}

//! The target and verb that a request line resolves to.

use http::{Method, Uri};
use piecework_api::{custom::CustomVersion, kinds::KindSet};

use super::{
    path::{self, RequestTarget, ResourcePath},
    query::Query,
    verb::{self, Verb},
};
use crate::strategy::KindStrategy;

/// A parsed request line.
pub(crate) struct Route {
    pub(crate) method: Method,
    pub(crate) uri: Uri,
    pub(crate) target: RequestTarget,
    pub(crate) verb: Verb,
}

impl Route {
    /// Resolves the target and verb. A legacy watch prefix is converted to `watch=true` in `query`.
    pub(crate) fn parse(served: &KindSet, method: Method, uri: Uri, query: &mut Query) -> Self {
        let legacy_watch = path::strip_legacy_watch(uri.path());
        if legacy_watch.is_some() {
            query.prepend("watch", "true");
        }
        let target = path::parse(served, legacy_watch.as_deref().unwrap_or(uri.path()));
        let verb = verb::from_request(&method, &target, query, legacy_watch.is_some());
        Route { method, uri, target, verb }
    }

    /// Returns the version of the custom kind that the request addresses.
    pub(crate) fn custom_target(&self) -> Option<&CustomVersion> {
        let RequestTarget::Resource(path) = &self.target else { return None };
        path.kind.custom()
    }

    /// Returns the resource if it is served from the history archive.
    pub(crate) fn archive_target(&self) -> Option<&ResourcePath> {
        let RequestTarget::Resource(path) = &self.target else { return None };
        KindStrategy::for_kind(&path.kind).served_from_archive.then_some(path)
    }

    /// Returns the resource if it is served from the content store.
    pub(crate) fn content_target(&self) -> Option<&ResourcePath> {
        let RequestTarget::Resource(path) = &self.target else { return None };
        KindStrategy::for_kind(&path.kind).is_content.then_some(path)
    }

    /// Returns whether the body is a blob or the output of an attempt, which can have any size.
    pub(crate) fn is_upload(&self) -> bool {
        self.verb == Verb::Update && self.archive_target().or(self.content_target()).is_some()
    }

    /// Returns the resource if this request is proxied to a Pod or node agent.
    pub(crate) fn proxy_target(&self) -> Option<&ResourcePath> {
        match &self.target {
            RequestTarget::Resource(path) if path.subresource.as_deref() == Some("proxy") => {
                Some(path)
            }
            _ => None,
        }
    }
}

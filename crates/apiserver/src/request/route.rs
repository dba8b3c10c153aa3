//! The target and verb that a request line resolves to.

use http::{Method, Uri};

use super::{
    path::{self, ResourcePath, Target},
    query::Query,
    verb::{self, Verb},
};

/// What a request asks for.
pub(crate) struct Asked {
    pub(crate) method: Method,
    pub(crate) uri: Uri,
    pub(crate) target: Target,
    pub(crate) verb: Verb,
}

impl Asked {
    /// The legacy prefix of watches becomes a word of the query.
    pub(crate) fn read(method: Method, uri: Uri, query: &mut Query) -> Self {
        let legacy_watch = path::legacy_watch(uri.path());
        if legacy_watch.is_some() {
            query.put_first("watch", "true");
        }
        let target = path::parse(legacy_watch.as_deref().unwrap_or(uri.path()));
        let verb = verb::of(&method, &target, query, legacy_watch.is_some());
        Asked { method, uri, target, verb }
    }

    /// What somebody else answers: a program in a Pod, or a node's agent.
    pub(crate) fn passed_on(&self) -> Option<&ResourcePath> {
        match &self.target {
            Target::Resource(path) if path.subresource.as_deref() == Some("proxy") => Some(path),
            _ => None,
        }
    }
}

//! The kinds that one server serves at one moment.

use std::{collections::BTreeMap, ops::Deref, sync::Arc};

use super::Kind;

/// A handle to a built-in or custom kind. Clones are cheap.
#[derive(Debug, Clone)]
pub struct KindRef(Handle);

#[derive(Debug, Clone)]
enum Handle {
    Static(&'static Kind),
    Shared(Arc<Kind>),
}

impl Deref for KindRef {
    type Target = Kind;

    fn deref(&self) -> &Kind {
        match &self.0 {
            Handle::Static(kind) => kind,
            Handle::Shared(kind) => kind,
        }
    }
}

impl From<&'static Kind> for KindRef {
    fn from(kind: &'static Kind) -> Self {
        KindRef(Handle::Static(kind))
    }
}

impl From<Kind> for KindRef {
    fn from(kind: Kind) -> Self {
        KindRef(Handle::Shared(Arc::new(kind)))
    }
}

/// An immutable set of the built-in kinds and any custom ones. Built-in kinds take precedence.
#[derive(Debug, Clone, Default)]
pub struct KindSet {
    custom_by_group: BTreeMap<String, Vec<KindRef>>,
}

impl KindSet {
    /// Creates a set of the built-in kinds and `kinds`.
    pub fn with_custom(kinds: impl IntoIterator<Item = KindRef>) -> Self {
        let mut set = KindSet::default();
        for kind in kinds {
            set.custom_by_group.entry(kind.group.to_string()).or_default().push(kind);
        }
        set
    }

    /// Returns every version of every custom kind, ordered by group.
    pub fn custom_kinds(&self) -> impl Iterator<Item = &KindRef> {
        self.custom_by_group.values().flatten()
    }

    /// Looks up a served kind by its URL components.
    pub fn by_resource(&self, group: &str, version: &str, plural: &str) -> Option<KindRef> {
        super::by_resource(group, version, plural).map(KindRef::from).or_else(|| {
            self.find_custom(group, |found| found.version == version && found.plural == plural)
        })
    }

    /// Looks up a stored kind by `apiVersion` and `kind`.
    pub fn by_kind(&self, api_version: &str, kind: &str) -> Option<KindRef> {
        super::by_kind(api_version, kind).map(KindRef::from).or_else(|| {
            let (group, version) = api_version.split_once('/')?;
            self.find_custom(group, |found| found.version == version && found.kind == kind)
        })
    }

    fn find_custom(&self, group: &str, matches: impl Fn(&Kind) -> bool) -> Option<KindRef> {
        self.custom_by_group.get(group)?.iter().find(|kind| matches(kind)).cloned()
    }
}

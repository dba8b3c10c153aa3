//! One object that a list or a watch has come to.
//!
//! In: a store entry, and its object where a selector had to see that. Out: the object, or its JSON. Never: decodes what can be sent as it
//! is stored; sends as it is stored what was there before this server began, and may lack defaults that this version has.

use piecework_api::kinds::Kind;
use piecework_json::Value;
use piecework_store::Entry;

use super::{Storage, cache::CHECKED_REVISIONS, keys, list_options::ListOptions, object_json};
use crate::{error::Outcome, strategy::KindStrategy};

pub(crate) struct Found<'a> {
    storage: &'a Storage,
    kind: &'a Kind,
    pub(crate) entry: &'a Entry,
    decoded: Option<Value>,
}

impl<'a> Found<'a> {
    /// None: it has to be decoded before it can be sent.
    pub(crate) fn as_stored(storage: &'a Storage, kind: &'a Kind, entry: &'a Entry) -> Option<Self> {
        Some(Found { storage, kind, entry, decoded: None }).filter(Found::is_current)
    }

    fn is_current(&self) -> bool {
        self.entry.mod_revision > self.storage.began_at && !KindStrategy::for_kind(self.kind).converted_on_read
    }

    /// None: the selectors do not want it.
    pub(crate) fn selected(storage: &'a Storage, kind: &'a Kind, entry: &'a Entry, options: &ListOptions) -> Outcome<Option<Self>> {
        if options.selects_all() {
            return Ok(Some(Found { storage, kind, entry, decoded: None }));
        }
        if !options.prefilter.may_match(&entry.key, &entry.value) {
            return Ok(None);
        }
        if let Some(found) = Found::as_stored(storage, kind, entry)
            && let Some(matches) = options.matches_text(kind, &entry.value)
        {
            return Ok(matches.then_some(found));
        }
        let object = storage.decoded.peek(kind, entry)?;
        Ok(options.matches(kind, &object).then_some(Found { storage, kind, entry, decoded: Some(object) }))
    }

    pub(crate) fn object(self) -> Outcome<Value> {
        self.decoded.map_or_else(|| self.storage.decoded.peek(self.kind, self.entry), Ok)
    }

    /// Adds it in one line, without the line's end.
    pub(crate) fn write_json(self, out: &mut Vec<u8>) -> Outcome<()> {
        let (kind, entry, start) = (self.kind, self.entry, out.len());
        if self.is_current() && keys::write_versioned(out, &entry.value, entry.mod_revision).is_some() {
            debug_assert!(
                !entry.mod_revision.is_multiple_of(CHECKED_REVISIONS)
                    || serde_json::from_slice::<Value>(&out[start..]).ok() == keys::decode(kind, entry).ok(),
                "{} is not stored as it is read",
                entry.key
            );
            return Ok(());
        }
        self.object().map(|object| object_json::write(out, &object))
    }
}

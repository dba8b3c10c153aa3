//! An item of a list or watch, decoded only when necessary.
//!
//! Stored bytes are sent directly, unless they were written before this server started and may
//! therefore lack current defaults.

use piecework_api::{custom, kinds::Kind};
use piecework_json::{Value, iter_raw_fields, json};
use piecework_store::Entry;

use super::{
    Storage,
    cache::DEBUG_CHECK_INTERVAL,
    keys,
    list_options::ListOptions,
    object_json::{self, TypeMeta},
};
use crate::{error::ApiResult, strategy::KindStrategy};

pub(crate) struct ListItem<'a> {
    storage: &'a Storage,
    kind: &'a Kind,
    pub(crate) entry: &'a Entry,
    decoded: Option<Value>,
}

impl<'a> ListItem<'a> {
    /// Returns the item if its stored bytes can be sent without decoding.
    pub(crate) fn try_raw(storage: &'a Storage, kind: &'a Kind, entry: &'a Entry) -> Option<Self> {
        Some(ListItem { storage, kind, entry, decoded: None }).filter(ListItem::is_current)
    }

    /// Returns whether the stored bytes already have the current defaults and the served form.
    fn is_current(&self) -> bool {
        self.entry.mod_revision > self.storage.startup_revision
            && !KindStrategy::for_kind(self.kind).converted_on_read
    }

    /// Returns the item if it matches the selectors.
    pub(crate) fn try_match(
        storage: &'a Storage,
        kind: &'a Kind,
        entry: &'a Entry,
        options: &ListOptions,
    ) -> ApiResult<Option<Self>> {
        if options.selects_all() {
            return Ok(Some(ListItem { storage, kind, entry, decoded: None }));
        }
        if !options.prefilter.may_match(&entry.key, &entry.value) {
            return Ok(None);
        }
        if let Some(item) = ListItem::try_raw(storage, kind, entry)
            && let Some(matches) = options.matches_raw(kind, &entry.value)
        {
            return Ok(matches.then_some(item));
        }
        let object = storage.cache.peek(kind, entry)?;
        Ok(options.matches(kind, &object).then_some(ListItem {
            storage,
            kind,
            entry,
            decoded: Some(object),
        }))
    }

    pub(super) fn from_decoded(
        storage: &'a Storage,
        kind: &'a Kind,
        entry: &'a Entry,
        object: Value,
    ) -> Self {
        ListItem { storage, kind, entry, decoded: Some(object) }
    }

    pub(crate) fn into_object(self) -> ApiResult<Value> {
        self.decoded.map_or_else(|| self.storage.cache.peek(self.kind, self.entry), Ok)
    }

    /// Returns an object with at least the metadata. The schemas of a definition, which can take
    /// megabytes, are not parsed.
    pub(crate) fn into_metadata(self) -> ApiResult<Value> {
        if self.kind.group == custom::GROUP
            && self.decoded.is_none()
            && let Ok(text) = str::from_utf8(&self.entry.value)
            && let Some((_, raw)) = iter_raw_fields(text).find(|(name, _)| *name == "metadata")
            && let Ok(metadata) = serde_json::from_str::<Value>(raw)
        {
            let mut object = json!({"metadata": metadata});
            keys::set_revision(&mut object, self.entry.mod_revision);
            return Ok(object);
        }
        self.into_object()
    }

    /// Appends the object as compact JSON without a newline.
    pub(crate) fn write_json(self, out: &mut Vec<u8>, type_meta: TypeMeta) -> ApiResult<()> {
        let kind = self.kind;
        let entry = self.entry;
        let start = out.len();
        if self.is_current()
            && keys::write_versioned(out, &entry.value, entry.mod_revision, type_meta).is_some()
        {
            debug_assert!(
                !entry.mod_revision.is_multiple_of(DEBUG_CHECK_INTERVAL)
                    || serde_json::from_slice::<Value>(&out[start..]).ok()
                        == keys::decode(kind, entry).ok().and_then(|object| {
                            let mut json = Vec::new();
                            object_json::write_as(&mut json, &object, type_meta);
                            serde_json::from_slice::<Value>(&json).ok()
                        }),
                "stored bytes of {} differ from the decoded object",
                entry.key
            );
            return Ok(());
        }
        self.into_object().map(|object| object_json::write_as(out, &object, type_meta))
    }
}

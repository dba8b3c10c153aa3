//! Events of a watch: what a change of the store means to one watcher (spec/api.md 6.4, 6.5).
//!
//! In: changes with the state before. Out: lines `{"type":...,"object":...}`, or the same as frames of protobuf. Never: an event of an
//! object that neither matches nor matched.

use std::sync::Arc;

use bytes::Bytes;
use piecework_api::{kinds::Kind, protobuf, status::Status};
use piecework_json::{Map, Value, json};
use piecework_store::{Change, Entry, Revision, Store};

use crate::{
    codec::{
        negotiation::{Encoding, Representation},
        render::{self, Include},
    },
    error::{Failure, Outcome},
    storage::{Storage, cache::Decoded, list_item::Found, list_options::ListOptions, object_json, raw_deletion},
};

/// Marks the bookmark after the initial events of a watch-list.
const INITIAL_EVENTS_END: &str = "k8s.io/initial-events-end";

pub(crate) struct EventWriter {
    storage: Arc<Storage>,
    kind: &'static Kind,
    representation: Representation,
    encoding: Encoding,
    include: Include,
    options: ListOptions,
    /// Column definitions go with the first Table only.
    columns_sent: bool,
}

impl EventWriter {
    pub(crate) fn new(
        storage: Arc<Storage>,
        kind: &'static Kind,
        (representation, encoding): (Representation, Encoding),
        include: Include,
        options: ListOptions,
    ) -> Self {
        EventWriter { storage, kind, representation, encoding, include, options, columns_sent: false }
    }

    pub(crate) fn store(&self) -> &dyn Store {
        &*self.storage.store
    }

    /// An object that existed when the watch began.
    pub(crate) fn added(&mut self, found: Found<'_>, out: &mut Vec<u8>) -> Outcome<()> {
        if self.shows_json_objects() {
            return write_line("ADDED", found, out);
        }
        out.extend_from_slice(&self.line("ADDED", &found.object()?));
        Ok(())
    }

    fn shows_json_objects(&self) -> bool {
        self.representation == Representation::Object && self.encoding != Encoding::Protobuf
    }

    /// The event of a change; empty when it does not concern this watcher.
    pub(crate) fn change(&mut self, change: &Change) -> Result<Bytes, Status> {
        self.written(change).map_err(|failure| match failure {
            Failure::Status(status) => *status,
            Failure::PageNotFound => Status::internal("watch"),
        })
    }

    fn written(&mut self, change: &Change) -> Outcome<Bytes> {
        // Who wants everything needs no decoded object. Large ones are not kept so, nor are those of the past or of another server.
        let entry = change.entry.as_ref().filter(|_| self.shows_json_objects() && self.options.selects_all());
        if let Some(found) = entry.and_then(|entry| Found::as_stored(&self.storage, self.kind, entry)) {
            let event = if change.previous.is_some() { "MODIFIED" } else { "ADDED" };
            if let Some(decoded) = self.storage.decoded.known(self.kind, found.entry) {
                return Ok(decoded.line(event));
            }
            let mut line = Vec::new();
            return write_line(event, found, &mut line).map(|()| line.into());
        }
        if let Some(line) = self.undecoded_deletion(change) {
            return Ok(line);
        }
        Ok(match self.event(change)? {
            Some((event, decoded)) if self.shows_json_objects() => decoded.line(event),
            Some((event, decoded)) if self.representation == Representation::Object => {
                protobuf::watch_event(event, &decoded.protobuf()).into()
            }
            Some((event, decoded)) => self.line(event, &decoded.object).into(),
            None => Bytes::new(),
        })
    }

    /// None: it is no deletion, or it has to be told from the object.
    fn undecoded_deletion(&self, change: &Change) -> Option<Bytes> {
        let previous = change.previous.as_ref().filter(|_| change.entry.is_none() && self.shows_json_objects())?;
        if !self.options.prefilter.may_match(&previous.key, &previous.value) {
            return Some(Bytes::new());
        }
        if !raw_deletion::is_undecoded(&self.storage, self.kind, previous) {
            return None;
        }
        if !self.options.selects_all() && !self.options.matches_text(self.kind, &previous.value)? {
            return Some(Bytes::new());
        }
        let object = raw_deletion::last_state(self.kind, previous, change.revision, self.storage.removed_at(change.revision))?;
        Some(object_json::event("DELETED", &object).into())
    }

    fn event(&self, change: &Change) -> Outcome<Option<(&'static str, Arc<Decoded>)>> {
        let now = self.selected(change.entry.as_ref())?;
        // The state before is looked at only where it decides: with selectors, and for a deletion.
        let previous = change.previous.as_ref();
        let matched = if self.options.selects_all() { previous.is_some() } else { self.selected(previous)?.is_some() };
        Ok(match (now, matched, &change.previous) {
            (Some(decoded), true, _) => Some(("MODIFIED", decoded)),
            (Some(decoded), false, _) => Some(("ADDED", decoded)),
            (None, true, Some(entry)) => {
                Some(("DELETED", self.storage.decoded.last(self.kind, entry, change, self.storage.removed_at(change.revision))?))
            }
            _ => None,
        })
    }

    /// The object, if there is one and it concerns this watcher.
    fn selected(&self, entry: Option<&Entry>) -> Outcome<Option<Arc<Decoded>>> {
        let Some(entry) = entry.filter(|entry| self.options.prefilter.may_match(&entry.key, &entry.value)) else { return Ok(None) };
        let decoded = self.storage.decoded.get(self.kind, entry)?;
        Ok(Some(decoded).filter(|decoded| self.options.selects_all() || self.options.matches(self.kind, &decoded.object)))
    }

    /// A BOOKMARK: the client may start again from `revision`.
    pub(crate) fn bookmark(&mut self, revision: Revision, initial_end: bool) -> Vec<u8> {
        let mut metadata = json!({"resourceVersion": revision.to_string(), "creationTimestamp": null});
        if initial_end {
            metadata["annotations"] = json!({INITIAL_EVENTS_END: "true"});
        }
        let object = json!({"kind": self.kind.kind, "apiVersion": self.kind.api_version(), "metadata": metadata});
        self.line("BOOKMARK", &object)
    }

    /// An ERROR; the stream ends after it.
    pub(crate) fn error(&self, status: &Status) -> Bytes {
        self.encode("ERROR", &piecework_json::to_value(status).unwrap_or_default()).into()
    }

    fn line(&mut self, event: &str, object: &Value) -> Vec<u8> {
        let shown = match self.representation {
            Representation::Object => return self.encode(event, object),
            Representation::Metadata { version } => render::metadata_only(object, version),
            Representation::Table { version } => {
                let mut metadata = Map::new();
                metadata.insert("resourceVersion", object["metadata"]["resourceVersion"].clone());
                if let Some(annotations) = object["metadata"].get("annotations").filter(|_| event == "BOOKMARK") {
                    metadata.insert("annotations", annotations.clone());
                }
                let columns = !std::mem::replace(&mut self.columns_sent, true);
                render::table_of(&self.storage.clock, self.kind, object, metadata, version, self.include, columns)
            }
        };
        self.encode(event, &shown)
    }

    fn encode(&self, event: &str, object: &Value) -> Vec<u8> {
        if self.encoding == Encoding::Protobuf {
            // Tables are never written so, and all else that is sent has a message.
            return protobuf::watch_event(event, &protobuf::encode(object).unwrap_or_default());
        }
        object_json::event(event, &object_json::line(object))
    }
}

/// As `object_json::event`.
fn write_line(event: &str, found: Found<'_>, out: &mut Vec<u8>) -> Outcome<()> {
    [r#"{"type":""#, event, r#"","object":"#].iter().for_each(|part| out.extend_from_slice(part.as_bytes()));
    found.write_json(out)?;
    out.extend_from_slice(b"}\n");
    Ok(())
}

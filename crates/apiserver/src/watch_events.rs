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
    decoded::Decoded,
    failure::{Failure, Outcome},
    found::Found,
    keys,
    list_options::ListOptions,
    negotiation::{Encoding, Representation},
    render::{self, Include},
    state::State,
};

/// Marks the bookmark after the initial events of a watch-list.
const INITIAL_EVENTS_END: &str = "k8s.io/initial-events-end";

pub(crate) struct EventWriter {
    state: Arc<State>,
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
        state: Arc<State>,
        kind: &'static Kind,
        (representation, encoding): (Representation, Encoding),
        include: Include,
        options: ListOptions,
    ) -> Self {
        EventWriter { state, kind, representation, encoding, include, options, columns_sent: false }
    }

    pub(crate) fn store(&self) -> &dyn Store {
        &*self.state.store
    }

    /// An object that existed when the watch began.
    pub(crate) fn added(&mut self, found: Found<'_>, out: &mut Vec<u8>) -> Outcome<()> {
        if self.representation == Representation::Object && self.encoding != Encoding::Protobuf {
            // As `Decoded::line`.
            out.extend_from_slice(br#"{"type":"ADDED","object":"#);
            found.write_json(out)?;
            out.extend_from_slice(b"}\n");
        } else {
            out.extend_from_slice(&self.line("ADDED", &found.object()?));
        }
        Ok(())
    }

    /// The event of a change; empty when it does not concern this watcher.
    pub(crate) fn change(&mut self, change: &Change) -> Result<Bytes, Status> {
        match self.event(change) {
            Ok(Some((event, decoded))) if self.representation == Representation::Object => Ok(match self.encoding {
                Encoding::Protobuf => protobuf::watch_event(event, &decoded.protobuf()).into(),
                Encoding::Json | Encoding::Yaml => decoded.line(event),
            }),
            Ok(Some((event, decoded))) => Ok(self.line(event, &decoded.object).into()),
            Ok(None) => Ok(Bytes::new()),
            Err(Failure::Status(status)) => Err(*status),
            Err(Failure::PageNotFound) => Err(Status::internal("watch")),
        }
    }

    fn event(&self, change: &Change) -> Outcome<Option<(&'static str, Arc<Decoded>)>> {
        let now = self.selected(change.entry.as_ref())?;
        // The state before is looked at only where it decides: with selectors, and for a deletion.
        let previous = change.previous.as_ref();
        let matched = if self.options.selects_all() { previous.is_some() } else { self.selected(previous)?.is_some() };
        Ok(match (now, matched, &change.previous) {
            (Some(decoded), true, _) => Some(("MODIFIED", decoded)),
            (Some(decoded), false, _) => Some(("ADDED", decoded)),
            (None, true, Some(entry)) => Some(("DELETED", self.state.decoded.last(self.kind, entry, change, self.state.now())?)),
            _ => None,
        })
    }

    /// The object, if there is one and it concerns this watcher.
    fn selected(&self, entry: Option<&Entry>) -> Outcome<Option<Arc<Decoded>>> {
        let Some(entry) = entry.filter(|entry| self.options.prefilter.may_match(&entry.value)) else { return Ok(None) };
        let decoded = self.state.decoded.get(self.kind, entry)?;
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
                render::table_of(&self.state, self.kind, object, metadata, version, self.include, columns)
            }
        };
        self.encode(event, &shown)
    }

    fn encode(&self, event: &str, object: &Value) -> Vec<u8> {
        if self.encoding == Encoding::Protobuf {
            // Tables are never written so, and all else that is sent has a message.
            return protobuf::watch_event(event, &protobuf::encode(object).unwrap_or_default());
        }
        // As `Decoded::line`.
        let object = serde_json::to_string(&keys::InOrder { object, versioned: true }).unwrap_or_default();
        format!("{{\"type\":\"{event}\",\"object\":{object}}}\n").into_bytes()
    }
}

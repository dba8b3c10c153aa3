//! Converts store changes into one watcher's events, as JSON lines or protobuf frames
//! (spec/api.md 6.4, 6.5).
//!
//! A change produces an event only if the object matches the selectors before or after it.

use std::{collections::HashMap, sync::Arc};

use bytes::Bytes;
use piecework_api::{kinds::KindRef, status::Status};
use piecework_json::{Map, Value, json};
use piecework_serving::protobuf;
use piecework_store::{Change, Entry, Error as StoreError, Revision, Store, Watch};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    codec::{
        negotiation::{Encoding, Representation},
        render::{self, IncludeObject},
    },
    error::{ApiError, ApiResult},
    flow_control::seats::Flow,
    storage::{
        Storage, cache::DecodedObject, conversion, keys, list_item::ListItem,
        list_options::ListOptions, object_json, served_kinds::DefinitionWatch,
    },
};

/// Marks the bookmark after the initial events of a watch-list.
const INITIAL_EVENTS_END: &str = "k8s.io/initial-events-end";

/// Filters and encodes the events of one watch, in the representation that its client negotiated.
pub(crate) struct EventWriter {
    storage: Arc<Storage>,
    kind: KindRef,
    representation: Representation,
    encoding: Encoding,
    include: IncludeObject,
    options: ListOptions,
    /// Only the first Table includes column definitions.
    columns_sent: bool,
    /// The result of `convert`, by revision and key. The cache may not keep these objects.
    converted: HashMap<(Revision, Arc<str>), Arc<DecodedObject>>,
}

impl EventWriter {
    pub(crate) fn new(
        storage: Arc<Storage>,
        kind: KindRef,
        (representation, encoding): (Representation, Encoding),
        include: IncludeObject,
        options: ListOptions,
    ) -> Self {
        EventWriter {
            storage,
            kind,
            representation,
            encoding,
            include,
            options,
            columns_sent: false,
            converted: HashMap::new(),
        }
    }

    pub(crate) fn store(&self) -> &dyn Store {
        &*self.storage.store
    }

    /// Watches the store for changes that may produce events.
    pub(crate) async fn watch(&self, prefix: &str, after: Revision) -> Result<Watch, StoreError> {
        let filter = self.options.prefilter.to_watch_filter();
        self.store().watch_filtered(prefix, filter.as_ref(), after).await
    }

    pub(super) async fn watch_definition(
        &self,
        after: Revision,
    ) -> ApiResult<Option<DefinitionWatch>> {
        DefinitionWatch::start(&self.storage, &self.kind, after).await
    }

    /// Returns whether changes must pass through `convert` before they are encoded.
    pub(super) fn uses_webhook(&self) -> bool {
        conversion::uses_webhook(&self.kind)
    }

    /// Converts the objects that are needed to encode `changes`.
    pub(super) async fn convert(&mut self, changes: &[Change], flow: Flow) -> Result<(), Status> {
        let mut entries: Vec<&Entry> = Vec::new();
        for change in changes {
            entries.extend(&change.entry);
            if change.entry.is_none() || !self.options.selects_all() {
                entries.extend(&change.previous);
            }
        }
        entries.retain(|entry| self.options.prefilter.may_match(&entry.key, &entry.value));
        for batch in conversion::split_batches(entries.into_iter()) {
            let objects = if batch.iter().any(|entry| conversion::is_needed(&self.kind, entry)) {
                // A task, because a stream that its connection stops polling would keep the seat.
                let entries = batch.iter().copied().cloned().collect();
                let read = read_with_seat(self.storage.clone(), self.kind.clone(), entries, flow);
                let task = AbortOnDropHandle::new(tokio::spawn(read));
                task.await.map_err(|error| Status::internal(error.to_string()))?
            } else {
                conversion::read_batch(&self.storage, &self.kind, &batch).await
            };
            let ids = batch.iter().map(|entry| (entry.mod_revision, entry.key.clone()));
            self.converted.extend(ids.zip(objects.map_err(into_status)?));
        }
        Ok(())
    }

    pub(super) fn release_converted(&mut self) {
        self.converted.clear();
    }

    fn decode(&self, entry: &Entry) -> ApiResult<Arc<DecodedObject>> {
        if self.uses_webhook()
            && let Some(converted) = self.converted.get(&(entry.mod_revision, entry.key.clone()))
        {
            return Ok(converted.clone());
        }
        self.storage.cache.get(&self.kind, entry)
    }

    /// Writes an ADDED event for an object that existed when the watch started.
    pub(crate) fn write_added(&mut self, item: ListItem<'_>, out: &mut Vec<u8>) -> ApiResult<()> {
        if self.sends_json_objects() {
            return write_line("ADDED", item, out);
        }
        out.extend_from_slice(&self.render_event("ADDED", &item.into_object()?));
        Ok(())
    }

    fn sends_json_objects(&self) -> bool {
        self.representation == Representation::Object && self.encoding != Encoding::Protobuf
    }

    /// Encodes the event for `change`. The result is empty if the watcher's selectors do not match.
    pub(crate) fn encode_change(&mut self, change: &Change) -> Result<Bytes, Status> {
        self.try_encode_change(change).map_err(into_status)
    }

    fn try_encode_change(&mut self, change: &Change) -> ApiResult<Bytes> {
        // A watcher without selectors needs no decoded object. That matters for large objects,
        // history and other servers' writes, which are not cached.
        let entry = change
            .entry
            .as_ref()
            .filter(|_| self.sends_json_objects() && self.options.selects_all());
        if let Some(item) =
            entry.and_then(|entry| ListItem::try_raw(&self.storage, &self.kind, entry))
        {
            let event = if change.previous.is_some() { "MODIFIED" } else { "ADDED" };
            if let Some(decoded) = self.storage.cache.get_cached(&self.kind, item.entry) {
                return Ok(decoded.to_event_line(event));
            }
            let mut line = Vec::new();
            return write_line(event, item, &mut line).map(|()| line.into());
        }
        Ok(match self.classify(change)? {
            Some((event, decoded)) if self.sends_json_objects() => decoded.to_event_line(event),
            Some((event, decoded)) if self.representation == Representation::Object => {
                protobuf::encode_watch_event(event, &decoded.to_protobuf()).into()
            }
            Some((event, decoded)) => self.render_event(event, &decoded.object).into(),
            None => Bytes::new(),
        })
    }

    fn classify(&self, change: &Change) -> ApiResult<Option<(&'static str, Arc<DecodedObject>)>> {
        let current = self.get_if_matching(change.entry.as_ref())?;
        // Decode the previous state only when it matters: with selectors, or for a deletion.
        let previous = change.previous.as_ref();
        let matched = if self.options.selects_all() {
            previous.is_some()
        } else {
            self.get_if_matching(previous)?.is_some()
        };
        Ok(match (current, matched, &change.previous) {
            (Some(decoded), true, _) => Some(("MODIFIED", decoded)),
            (Some(decoded), false, _) => Some(("ADDED", decoded)),
            (None, true, Some(entry)) if self.uses_webhook() => {
                let mut object = self.decode(entry)?.object.clone();
                keys::set_revision(&mut object, change.revision);
                Some(("DELETED", DecodedObject::unstored(object)))
            }
            (None, true, Some(entry)) => Some((
                "DELETED",
                self.storage.cache.get_last_state(
                    &self.kind,
                    entry,
                    change,
                    self.storage.removed_at(change.revision),
                )?,
            )),
            _ => None,
        })
    }

    /// Returns the entry's object if it matches the selectors.
    fn get_if_matching(&self, entry: Option<&Entry>) -> ApiResult<Option<Arc<DecodedObject>>> {
        let Some(entry) =
            entry.filter(|entry| self.options.prefilter.may_match(&entry.key, &entry.value))
        else {
            return Ok(None);
        };
        let decoded = self.decode(entry)?;
        Ok(Some(decoded).filter(|decoded| {
            self.options.selects_all() || self.options.matches(&self.kind, &decoded.object)
        }))
    }

    /// Encodes a BOOKMARK event, from whose `revision` the client can resume.
    pub(crate) fn encode_bookmark(
        &mut self,
        revision: Revision,
        ends_initial_events: bool,
    ) -> Vec<u8> {
        let mut metadata =
            json!({"resourceVersion": revision.to_string(), "creationTimestamp": null});
        if ends_initial_events {
            metadata["annotations"] = json!({INITIAL_EVENTS_END: "true"});
        }
        let object = json!({
            "kind": self.kind.kind,
            "apiVersion": self.kind.api_version(),
            "metadata": metadata,
        });
        self.render_event("BOOKMARK", &object)
    }

    /// Encodes an ERROR event, which ends the stream.
    pub(crate) fn encode_error(&self, status: &Status) -> Bytes {
        self.encode("ERROR", &piecework_json::to_value(status).unwrap_or_default()).into()
    }

    fn render_event(&mut self, event: &str, object: &Value) -> Vec<u8> {
        let converted = match self.representation {
            Representation::Object => return self.encode(event, object),
            Representation::Metadata { version } => render::to_partial_metadata(object, version),
            Representation::Table { version } => {
                let mut metadata = Map::new();
                metadata.insert("resourceVersion", object["metadata"]["resourceVersion"].clone());
                if let Some(annotations) =
                    object["metadata"].get("annotations").filter(|_| event == "BOOKMARK")
                {
                    metadata.insert("annotations", annotations.clone());
                }
                let columns = !std::mem::replace(&mut self.columns_sent, true);
                render::build_single_row_table(
                    &self.storage.clock,
                    &self.kind,
                    object,
                    metadata,
                    version,
                    self.include,
                    columns,
                )
            }
        };
        self.encode(event, &converted)
    }

    fn encode(&self, event: &str, object: &Value) -> Vec<u8> {
        if self.encoding == Encoding::Protobuf {
            // Tables are never sent as protobuf, and everything else has a message type.
            return protobuf::encode_watch_event(
                event,
                &protobuf::encode(object).unwrap_or_default(),
            );
        }
        object_json::encode_event(event, &object_json::encode_line(object))
    }
}

async fn read_with_seat(
    storage: Arc<Storage>,
    kind: KindRef,
    entries: Vec<Entry>,
    flow: Flow,
) -> ApiResult<Vec<Arc<DecodedObject>>> {
    let seats = storage.kinds.find_watch_seats(&kind);
    let _seat = match &seats {
        Some(seats) => Some(seats.acquire(&flow).await),
        None => None,
    };
    let entries: Vec<&Entry> = entries.iter().collect();
    conversion::read_batch(&storage, &kind, &entries).await
}

fn into_status(failure: ApiError) -> Status {
    match failure {
        ApiError::Status(status) => *status,
        ApiError::PageNotFound => Status::internal("watch"),
    }
}

/// Like `object_json::encode_event`, for a list item.
fn write_line(event: &str, item: ListItem<'_>, out: &mut Vec<u8>) -> ApiResult<()> {
    [r#"{"type":""#, event, r#"","object":"#]
        .iter()
        .for_each(|part| out.extend_from_slice(part.as_bytes()));
    item.write_json(out, object_json::TypeMeta::Include)?;
    out.extend_from_slice(b"}\n");
    Ok(())
}

//! Parses and serializes `metadata.managedFields`.
//!
//! A stored list is sorted, has no empty entries and has one entry per manager, operation, version
//! and subresource.

use std::cmp::Ordering;

use piecework_json::{Map, Text, Value, json};

use super::{fields_v1, set::FieldSet};

/// Maximum number of `Update` entries. Beyond it, the oldest are merged (spec/api.md 6.10).
pub const MAX_UPDATE_ENTRIES: usize = 10;
/// Maximum number of entries in a request. A longer list is ignored.
pub const MAX_REQUEST_ENTRIES: usize = 100;
/// Maximum combined size of the manager, version and subresource in a request's entry, which a
/// conflict repeats for each field.
pub const MAX_OWNER_BYTES: usize = 512;
/// Manager name for merged entries.
const ANCIENT_CHANGES: &str = "ancient-changes";

/// The operation through which a manager owns fields. `Apply` sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Operation {
    Apply,
    Update,
}

/// The fields that one manager owns through one operation, API version and subresource.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct ManagedFieldsEntry {
    pub(super) manager: Text,
    pub(super) operation: Operation,
    pub(super) api_version: Text,
    /// RFC 3339, empty when unknown.
    pub(super) time: Text,
    pub(super) subresource: Text,
    /// The owned fields, encoded as FieldsV1.
    pub(super) fields: Value,
}

impl ManagedFieldsEntry {
    fn parse(value: &Value) -> Option<Self> {
        let text = |field: &str| Text::new(value[field].as_str().unwrap_or(""));
        let operation = match value["operation"].as_str()? {
            "Apply" => Operation::Apply,
            "Update" => Operation::Update,
            _ => return None,
        };
        if value["fieldsType"].as_str().is_some_and(|kind| kind != "FieldsV1")
            || !value["fieldsV1"].is_object()
        {
            return None;
        }
        let fields = value["fieldsV1"].clone();
        Some(ManagedFieldsEntry {
            manager: text("manager"),
            operation,
            api_version: text("apiVersion"),
            time: text("time"),
            subresource: text("subresource"),
            fields,
        })
    }

    fn into_value(self) -> Value {
        let fields = [
            ("apiVersion", self.api_version.into()),
            ("fieldsType", "FieldsV1".into()),
            ("fieldsV1", self.fields),
            ("manager", self.manager.into()),
            (
                "operation",
                json!(if self.operation == Operation::Apply { "Apply" } else { "Update" }),
            ),
        ];
        let optional = [("subresource", self.subresource), ("time", self.time)]
            .into_iter()
            .filter(|(_, text)| !text.is_empty());
        Value::Object(
            fields.into_iter().chain(optional.map(|(name, text)| (name, text.into()))).collect(),
        )
    }

    /// Returns true if both entries have the same owner. The API version is ignored for appliers.
    pub(super) fn has_same_owner(&self, other: &ManagedFieldsEntry) -> bool {
        self.manager == other.manager
            && self.operation == other.operation
            && self.subresource == other.subresource
            && (self.operation == Operation::Apply || self.api_version == other.api_version)
    }

    /// Decodes the owned fields. Invalid FieldsV1 yields an empty set.
    pub(super) fn decode_fields(&self) -> FieldSet {
        fields_v1::decode(&self.fields).unwrap_or_default()
    }

    pub(super) fn owns_nothing(&self) -> bool {
        self.fields.as_object().is_none_or(Map::is_empty)
    }
}

/// Parses the entries of a stored object.
pub(super) fn from_object(object: &Value) -> Vec<ManagedFieldsEntry> {
    object["metadata"]["managedFields"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(ManagedFieldsEntry::parse)
        .collect()
}

/// The `managedFields` value of a request.
pub(super) enum RequestEntries {
    /// Absent or invalid, so the stored entries are kept.
    Ignored,
    /// `[{}]`, which clears all entries. An empty list does not, so clients unaware of the field
    /// cannot erase it.
    Reset,
    Entries(Vec<ManagedFieldsEntry>),
}

pub(super) fn from_request(list: Option<&Value>) -> RequestEntries {
    let Some(list) = list
        .and_then(Value::as_array)
        .filter(|list| (1..=MAX_REQUEST_ENTRIES).contains(&list.len()))
    else {
        return RequestEntries::Ignored;
    };
    if let [Value::Object(only)] = list.as_slice()
        && only.is_empty()
    {
        return RequestEntries::Reset;
    }
    let mut entries: Vec<ManagedFieldsEntry> = Vec::with_capacity(list.len());
    for value in list {
        let fits = |entry: &ManagedFieldsEntry| {
            entry.manager.len() + entry.api_version.len() + entry.subresource.len()
                <= MAX_OWNER_BYTES
        };
        let Some(entry) = ManagedFieldsEntry::parse(value).filter(fits) else {
            return RequestEntries::Ignored;
        };
        let Some(mut set) = fields_v1::decode(&entry.fields) else {
            return RequestEntries::Ignored;
        };
        // Merge entries with the same owner.
        let duplicate = entries.iter().position(|other| other.has_same_owner(&entry));
        if let Some(duplicate) = duplicate {
            set.extend(&entries.remove(duplicate).decode_fields());
        }
        entries.push(ManagedFieldsEntry { fields: fields_v1::encode(&set), ..entry });
    }
    RequestEntries::Entries(entries)
}

/// Sorts, caps and serializes entries for storage.
pub(super) fn serialize(mut entries: Vec<ManagedFieldsEntry>) -> Value {
    entries.retain(|entry| !entry.owns_nothing());
    entries.sort_by(compare_entries);
    merge_oldest(&mut entries);
    Value::Array(entries.into_iter().map(ManagedFieldsEntry::into_value).collect())
}

fn compare_entries(left: &ManagedFieldsEntry, right: &ManagedFieldsEntry) -> Ordering {
    let key = |entry: &ManagedFieldsEntry| (entry.operation, entry.time.clone());
    let names = |entry: &ManagedFieldsEntry| {
        (entry.manager.clone(), entry.api_version.clone(), entry.subresource.clone())
    };
    key(left).cmp(&key(right)).then_with(|| names(left).cmp(&names(right)))
}

/// Merges the oldest `Update` entries of each version, keeping the oldest timestamp. `entries` must
/// be sorted by time.
fn merge_oldest(entries: &mut Vec<ManagedFieldsEntry>) {
    let updaters = entries.iter().filter(|entry| entry.operation == Operation::Update).count();
    if updaters <= MAX_UPDATE_ENTRIES {
        return;
    }
    let mut surplus = updaters - MAX_UPDATE_ENTRIES;
    let mut retained: Vec<ManagedFieldsEntry> = Vec::with_capacity(entries.len());
    for entry in std::mem::take(entries) {
        let first = retained.iter().position(|other| {
            other.operation == Operation::Update && other.api_version == entry.api_version
        });
        match first {
            Some(first) if surplus > 0 && entry.operation == Operation::Update => {
                surplus -= 1;
                let bucket = &mut retained[first];
                let mut set = bucket.decode_fields();
                set.extend(&entry.decode_fields());
                bucket.fields = fields_v1::encode(&set);
                bucket.manager = ANCIENT_CHANGES.into();
                bucket.subresource = Text::default();
            }
            _ => retained.push(entry),
        }
    }
    *entries = retained;
}

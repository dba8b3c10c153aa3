//! `metadata.managedFields`: who owns what. In: the list of an object or of a request. Out: entries, in their published order, at most ten
//! of them updaters. Never: an entry that owns nothing; two entries of the same manager, operation, version and subresource.

use std::cmp::Ordering;

use piecework_json::{Map, Text, Value, json};

use super::fields_v1;
use super::set::FieldSet;

/// The most entries of operation Update; the oldest beyond it are folded into one (spec/api.md 6.10).
pub const MAXIMUM_UPDATE_ENTRIES: usize = 10;
/// The most entries of a request that are used; with more, what is stored stays.
pub const MAXIMUM_SENT_ENTRIES: usize = 100;
/// The same for the bytes of an entry's manager, version and subresource together: a conflict repeats them for each field.
pub const MAXIMUM_OWNER_BYTES: usize = 512;
/// The manager of folded entries.
const ANCIENT_CHANGES: &str = "ancient-changes";

/// How a manager came to own fields; appliers sort first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Operation {
    Apply,
    Update,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Entry {
    pub(super) manager: Text,
    pub(super) operation: Operation,
    pub(super) api_version: Text,
    /// RFC 3339, empty when unknown.
    pub(super) time: Text,
    pub(super) subresource: Text,
    /// FieldsV1, as written.
    pub(super) fields: Value,
}

impl Entry {
    fn parse(value: &Value) -> Option<Self> {
        let text = |field: &str| Text::new(value[field].as_str().unwrap_or(""));
        let operation = match value["operation"].as_str()? {
            "Apply" => Operation::Apply,
            "Update" => Operation::Update,
            _ => return None,
        };
        if value["fieldsType"].as_str().is_some_and(|kind| kind != "FieldsV1") || !value["fieldsV1"].is_object() {
            return None;
        }
        let fields = value["fieldsV1"].clone();
        Some(Entry {
            manager: text("manager"),
            operation,
            api_version: text("apiVersion"),
            time: text("time"),
            subresource: text("subresource"),
            fields,
        })
    }

    fn print(self) -> Value {
        let fields = [
            ("apiVersion", self.api_version.into()),
            ("fieldsType", "FieldsV1".into()),
            ("fieldsV1", self.fields),
            ("manager", self.manager.into()),
            ("operation", json!(if self.operation == Operation::Apply { "Apply" } else { "Update" })),
        ];
        let optional = [("subresource", self.subresource), ("time", self.time)].into_iter().filter(|(_, text)| !text.is_empty());
        Value::Object(fields.into_iter().chain(optional.map(|(name, text)| (name, text.into()))).collect())
    }

    /// Whether both are the same owner. An applier stays the same one when it applies in another version.
    pub(super) fn same_owner(&self, other: &Entry) -> bool {
        self.manager == other.manager
            && self.operation == other.operation
            && self.subresource == other.subresource
            && (self.operation == Operation::Apply || self.api_version == other.api_version)
    }

    /// The set; empty when what is stored is no FieldsV1.
    pub(super) fn set(&self) -> FieldSet {
        fields_v1::decode(&self.fields).unwrap_or_default()
    }

    pub(super) fn owns_nothing(&self) -> bool {
        self.fields.as_object().is_none_or(Map::is_empty)
    }
}

/// The entries of an object that this server wrote.
pub(super) fn stored(object: &Value) -> Vec<Entry> {
    object["metadata"]["managedFields"].as_array().into_iter().flatten().filter_map(Entry::parse).collect()
}

/// What a request says about ownership.
pub(super) enum Sent {
    /// Nothing that can be used: what is stored stays.
    Nothing,
    /// `[{}]`: forget everything (an empty list says nothing, so that clients which do not know the field cannot erase it).
    Reset,
    Entries(Vec<Entry>),
}

pub(super) fn sent(list: Option<&Value>) -> Sent {
    let Some(list) = list.and_then(Value::as_array).filter(|list| (1..=MAXIMUM_SENT_ENTRIES).contains(&list.len())) else {
        return Sent::Nothing;
    };
    if let [Value::Object(only)] = list.as_slice()
        && only.is_empty()
    {
        return Sent::Reset;
    }
    let mut entries: Vec<Entry> = Vec::with_capacity(list.len());
    for value in list {
        let fits = |entry: &Entry| entry.manager.len() + entry.api_version.len() + entry.subresource.len() <= MAXIMUM_OWNER_BYTES;
        let Some(entry) = Entry::parse(value).filter(fits) else { return Sent::Nothing };
        let Some(mut set) = fields_v1::decode(&entry.fields) else { return Sent::Nothing };
        // Two entries of one owner are one.
        let twin = entries.iter().position(|other| other.same_owner(&entry));
        if let Some(twin) = twin {
            set.extend(&entries.remove(twin).set());
        }
        entries.push(Entry { fields: fields_v1::encode(&set), ..entry });
    }
    Sent::Entries(entries)
}

/// The list as it is stored.
pub(super) fn print(mut entries: Vec<Entry>) -> Value {
    entries.retain(|entry| !entry.owns_nothing());
    entries.sort_by(published_order);
    fold(&mut entries);
    Value::Array(entries.into_iter().map(Entry::print).collect())
}

fn published_order(left: &Entry, right: &Entry) -> Ordering {
    let key = |entry: &Entry| (entry.operation, entry.time.clone());
    let names = |entry: &Entry| (entry.manager.clone(), entry.api_version.clone(), entry.subresource.clone());
    key(left).cmp(&key(right)).then_with(|| names(left).cmp(&names(right)))
}

/// Folds the oldest updaters of each version into one entry. They are sorted by time, and the fold keeps the oldest time.
fn fold(entries: &mut Vec<Entry>) {
    let updaters = entries.iter().filter(|entry| entry.operation == Operation::Update).count();
    if updaters <= MAXIMUM_UPDATE_ENTRIES {
        return;
    }
    let mut surplus = updaters - MAXIMUM_UPDATE_ENTRIES;
    let mut kept: Vec<Entry> = Vec::with_capacity(entries.len());
    for entry in std::mem::take(entries) {
        let first = kept.iter().position(|other| other.operation == Operation::Update && other.api_version == entry.api_version);
        match first {
            Some(first) if surplus > 0 && entry.operation == Operation::Update => {
                surplus -= 1;
                let bucket = &mut kept[first];
                let mut set = bucket.set();
                set.extend(&entry.set());
                bucket.fields = fields_v1::encode(&set);
                (bucket.manager, bucket.subresource) = (ANCIENT_CHANGES.into(), Text::default());
            }
            _ => kept.push(entry),
        }
    }
    *entries = kept;
}

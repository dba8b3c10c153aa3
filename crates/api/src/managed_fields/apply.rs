//! Server-side apply. In: a live object (or none), a configuration as `decode::configuration` gives it, who applies it. Out: the merged
//! object and the new owners, or the conflicts as a Status. Never: a default filled in, a change of a field that the configuration does not
//! speak of and the applier did not own.

use piecework_json::{Map, Value};

use super::check;
use super::compare::compare;
use super::conflict::Conflicts;
use super::creation;
use super::empty;
use super::entries::{self, Entry, Operation};
use super::fields_v1;
use super::merge::merge;
use super::owned;
use super::remove::remove;
use super::set::FieldSet;
use super::shape::Shape;
use super::{Author, FIELD, strip};
use crate::decode::{self, FieldValidation};
use crate::kind::Kind;
use crate::meta;
use crate::status::Status;
use crate::validation::ANNOTATIONS_BYTES;

/// The owner of what an object held before anybody's ownership was recorded.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";
/// Where client-side apply keeps what it applied.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// The manager whose objects migrate from client-side apply.
const MIGRATING_MANAGER: &str = "kubectl";

/// A merged object, not yet defaulted and validated, and its owners.
#[derive(Debug, Clone)]
pub struct Applied {
    pub object: Value,
    entries: Vec<Entry>,
    own: Entry,
}

/// Merges `config` into `live`. With `force`, fields of other managers are taken over.
pub fn apply(kind: &Kind, live: Option<&Value>, config: &Value, author: &Author<'_>, force: bool) -> Result<Applied, Status> {
    let Some(shape) = super::root(kind) else {
        return Err(Status::internal(format!("no schema for {}", kind.definition)));
    };
    let config = scoped(kind, config, author);
    let faults = check::lists(&config, shape);
    if !faults.is_empty() {
        return Err(untyped(kind, &config, &faults));
    }
    let nothing = Value::Object(Map::new());
    let mut entries = live.map(entries::stored).unwrap_or_default();
    if let Some(live) = live
        && entries.is_empty()
    {
        // Both halves: one without an owner would go as a whole with the only field that somebody has applied in it.
        let mut fields = creation::fields(kind, live, "");
        if let Some(status) = creation::fields(kind, live, "status").get("f:status") {
            fields["f:status"] = status.clone();
        }
        entries.push(Entry { manager: BEFORE_FIRST_APPLY.into(), fields, ..entry(kind, author, Operation::Update) });
    }
    let live = live.unwrap_or(&nothing);
    let mut own = entry(kind, author, Operation::Apply);
    let mut applied_before = FieldSet::default();
    entries.retain(|other| {
        let is_own = other.same_owner(&own);
        if is_own {
            applied_before = other.set();
            own.time.clone_from(&other.time);
        }
        !is_own
    });
    let mut wanted = owned::leaves(&config, shape);
    strip(kind, &mut wanted, author.subresource);

    let mut merged = merge(Some(live), &config, shape);
    let mut kept = wanted.clone();
    for other in &entries {
        kept.extend(&other.set());
    }
    let mut abandoned = applied_before.with_named_parents(shape);
    abandoned.subtract(&kept.with_named_parents(shape));
    // Every object has metadata, whoever owns something in it.
    super::disown_metadata(&mut abandoned);
    remove(&mut merged, &abandoned, shape);

    // What is empty and was not there before changes nothing.
    empty::drop_unless_in(Some(live), &mut merged, kind);
    let mut comparison = compare(live, &merged, shape);
    for set in [&mut comparison.added, &mut comparison.modified, &mut comparison.removed] {
        strip(kind, set, author.subresource);
    }
    let changed = comparison.changed();
    if !force {
        let mut conflicts = Conflicts::find(entries.iter(), &changed);
        if !conflicts.is_empty() && author.manager == MIGRATING_MANAGER {
            conflicts.allow(&applied_by_client(kind, live, shape));
        }
        if !conflicts.is_empty() {
            return Err(conflicts.into_status());
        }
    }
    for other in &mut entries {
        let touched = fields_v1::touches(&other.fields, &changed) || fields_v1::touches(&other.fields, &comparison.removed);
        if touched {
            let mut set = other.set();
            set.subtract(&changed);
            set.subtract(&comparison.removed);
            other.fields = fields_v1::encode(&set);
        }
    }
    own.fields = fields_v1::encode(&wanted);
    empty::drop_empty(&mut merged, kind);
    if author.manager == MIGRATING_MANAGER {
        renew_last_applied(&mut merged, &config);
    }
    Ok(Applied { object: merged, entries, own })
}

impl Applied {
    /// Writes the owners into the finished object. The time of the applier's entry moves only when something else changed, so that applying
    /// the same again is no write.
    pub fn settle(self, new: &mut Value, old: Option<&Value>, author: &Author<'_>) {
        let Applied { entries, mut own, .. } = self;
        let list = |own: Entry| entries::print(entries.iter().cloned().chain([own]).collect());
        let unmoved = list(own.clone());
        let same = old.is_some_and(|old| {
            let owners = old["metadata"].get(FIELD).cloned().unwrap_or_else(|| Value::Array(Vec::new()));
            super::put(new, owners.clone());
            owners == unmoved && *new == *old
        });
        if !same {
            own.time = author.time.into();
            super::put(new, list(own));
        }
    }
}

fn entry(kind: &Kind, author: &Author<'_>, operation: Operation) -> Entry {
    Entry {
        manager: author.manager.into(),
        operation,
        api_version: kind.api_version().into(),
        time: author.time.into(),
        subresource: author.subresource.into(),
        fields: Value::Null,
    }
}

/// What the path that was asked for can change.
fn scoped(kind: &Kind, config: &Value, author: &Author<'_>) -> Value {
    let mut config = config.clone();
    if let Some(map) = config.as_object_mut() {
        if matches!(author.subresource, "status" | "approval") {
            map.retain(|name, _| matches!(name.as_str(), "apiVersion" | "kind" | "metadata" | "status"));
        } else if author.subresource == "ephemeralcontainers" {
            map.retain(|name, _| matches!(name.as_str(), "apiVersion" | "kind" | "metadata" | "spec"));
            let keep = |part: Option<&mut Value>, fields: &[&str]| {
                part.and_then(Value::as_object_mut).into_iter().for_each(|part| part.retain(|name, _| fields.contains(&name.as_str())));
            };
            keep(map.get_mut("metadata"), &["name", "namespace", "uid", "resourceVersion"]);
            keep(map.get_mut("spec"), &["ephemeralContainers"]);
        } else if kind.subresource("status").is_some() {
            map.remove("status");
        }
    }
    config
}

/// Who applied on the client's side before may do so again: it then compares with what was applied last, here or there.
fn renew_last_applied(merged: &mut Value, config: &Value) {
    let annotations = merged.get_mut("metadata").and_then(|metadata| metadata.get_mut("annotations"));
    let known = annotations.and_then(|annotations| annotations.get_mut(LAST_APPLIED));
    let Some(known) = known.filter(|known| known.as_str().is_some_and(|text| !text.is_empty())) else { return };
    let mut config = config.clone();
    if let Some(annotations) =
        config.get_mut("metadata").and_then(|metadata| metadata.get_mut("annotations")).and_then(Value::as_object_mut)
    {
        annotations.remove(LAST_APPLIED);
    }
    *known = Value::from(format!("{config}\n"));
    // That it does not fit is why many turn to this way of applying.
    let Some(annotations) = merged["metadata"]["annotations"].as_object_mut() else { return };
    if annotations.iter().map(|(name, value)| name.len() + value.as_str().map_or(0, str::len)).sum::<usize>() > ANNOTATIONS_BYTES {
        annotations.remove(LAST_APPLIED);
    }
}

/// What client-side apply owns for sure: what its annotation says and the live object still has.
fn applied_by_client(kind: &Kind, live: &Value, shape: Shape) -> FieldSet {
    let annotation = meta::annotations(live).and_then(|map| map.get(LAST_APPLIED)).and_then(Value::as_str);
    let parsed = annotation.and_then(|text| decode::parse_json(text.as_bytes()).ok());
    let Some(decoded) = parsed.and_then(|(value, _)| decode::object(kind, value, Vec::new(), FieldValidation::Ignore).ok()) else {
        return FieldSet::default();
    };
    let mut set = owned::leaves(&decoded.object, shape);
    let comparison = compare(&decoded.object, live, shape);
    for other in [&comparison.added, &comparison.modified, &comparison.removed] {
        set.subtract(other);
    }
    set
}

/// 400 for a configuration that cannot be typed.
pub fn untyped(kind: &Kind, config: &Value, faults: &[String]) -> Status {
    let (namespace, name) = (meta::namespace(config), meta::name(config));
    let place = if namespace.is_empty() { format!("/{name}") } else { format!("{namespace}/{name}") };
    let faults = match faults {
        [one] => one.clone(),
        many => format!("errors:\n{}", many.iter().map(|fault| format!("  {fault}")).collect::<Vec<_>>().join("\n")),
    };
    let (group, version) = (kind.group, kind.version);
    Status::bad_request(format!("failed to create typed patch object ({place}; {group}/{version}, Kind={}): {faults}", kind.kind))
}

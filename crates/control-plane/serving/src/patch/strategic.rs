//! Strategic merge patch (spec/api.md 6.9).
//!
//! The result contains no directives. Fields unknown to the schema are merged as plain JSON so that
//! decoding can report them.
//!
//! Maps merge, null deletes, lists are replaced unless the schema says `merge`. Directives in a
//! map: `$patch: replace|delete|merge`, `$retainKeys`, and per list field `$setElementOrder/F`,
//! `$deleteFromPrimitiveList/F`; as a list element: `{"$patch": "replace"}` and
//! `{"$patch": "delete", KEY: …}`. Recursion is bounded by the depth of the patch, which the JSON
//! parser bounds.

use std::collections::{BTreeMap, BTreeSet};

use piecework_api::schema::{Definition, PatchStrategy, Type};
use piecework_json::{Map, Text, Value};

use super::order;

const PATCH: &str = "$patch";
const RETAIN_KEYS: &str = "$retainKeys";
const SET_ELEMENT_ORDER: &str = "$setElementOrder/";
const DELETE_FROM_PRIMITIVE_LIST: &str = "$deleteFromPrimitiveList/";

/// Maximum occurrences of one merge key in a patch list. Each occurrence traverses the whole
/// element again.
pub const MAX_REPEATED_KEYS: usize = 16;

/// A malformed patch, reported as a 400 status.
#[derive(Debug, thiserror::Error)]
pub(super) enum MergeError {
    #[error("map: {0} does not contain declared merge key: {1}")]
    NoMergeKey(String, String),
    #[error("unknown patch type: {0} in map: {1}")]
    UnknownDirective(String, String),
    #[error("invalid patch format of {0}: a list is expected")]
    NotAList(String),
    #[error(
        "invalid patch format of retainKeys: {0:?} is in the patch, but not among the keys to \
         retain"
    )]
    NotRetained(String),
    #[error(
        "invalid patch format of {SET_ELEMENT_ORDER}{0}: the order of the elements in the patch \
         doesn't match it"
    )]
    OrderMismatch(String),
    #[error(
        "invalid patch format of {0}: more than {MAX_REPEATED_KEYS} elements have the same merge \
         key"
    )]
    RepeatedKey(String),
    #[error("expected a {expected} as the element of a merge list, but got {found}")]
    MixedElements { expected: &'static str, found: String },
}

impl MergeError {
    fn unknown_directive(directive: &Value, map: Map) -> Self {
        MergeError::UnknownDirective(directive.to_string(), Value::Object(map).to_string())
    }
}

pub(super) fn apply(
    definition: &'static Definition,
    object: Value,
    patch: Value,
) -> Result<Value, MergeError> {
    match (object, patch) {
        (Value::Object(original), Value::Object(patch)) => {
            merge_maps(MapSchema::Object(definition), original, patch).map(Value::Object)
        }
        (other, _) => Ok(other),
    }
}

/// Schema information for the values of a map.
#[derive(Clone, Copy)]
enum MapSchema {
    Object(&'static Definition),
    /// Every value is of this type.
    Values(&'static Type),
    Unknown,
}

impl MapSchema {
    fn from_type(field_type: Option<&'static Type>) -> MapSchema {
        match field_type {
            Some(Type::Object(id)) => MapSchema::Object(id.get()),
            Some(Type::Map(element)) => MapSchema::Values(element),
            _ => MapSchema::Unknown,
        }
    }

    fn member(self, name: &str) -> (Option<&'static Type>, &'static PatchStrategy) {
        static NONE: PatchStrategy =
            PatchStrategy { merge: false, replace: false, retain_keys: false, merge_key: None };
        match self {
            MapSchema::Object(definition) => match definition.field(name) {
                Some(field) => (Some(&field.field_type), &field.patch),
                None => (None, &NONE),
            },
            MapSchema::Values(element) => (Some(element), &NONE),
            MapSchema::Unknown => (None, &NONE),
        }
    }
}

fn merge_maps(map_schema: MapSchema, mut original: Map, mut patch: Map) -> Result<Map, MergeError> {
    if original.is_empty()
        && patch.iter().all(|(key, value)| !key.starts_with('$') && !value.is_null())
    {
        return build_new_map(map_schema, patch);
    }
    match patch.remove(PATCH) {
        None => {}
        Some(Value::String(directive)) if directive == "merge" => {}
        Some(Value::String(directive)) if directive == "replace" => original = Map::new(),
        Some(Value::String(directive)) if directive == "delete" => return Ok(Map::new()),
        Some(other) => return Err(MergeError::unknown_directive(&other, patch)),
    }
    if let Some(keys) = patch.remove(RETAIN_KEYS) {
        retain_keys(&mut original, &patch, &keys)?;
    }
    let mut orders: BTreeMap<String, Vec<Option<Text>>> = BTreeMap::new();
    let mut members = Vec::with_capacity(patch.len());
    for (key, value) in &patch {
        if let Some(field) = key.strip_prefix(SET_ELEMENT_ORDER) {
            let Value::Array(elements) = value else {
                return Err(MergeError::NotAList(key.to_string()));
            };
            let (_, strategy) = map_schema.member(field);
            orders.insert(
                field.to_owned(),
                order::collect_identities(elements, strategy.merge_key.as_deref()),
            );
        } else if let Some(field) = key.strip_prefix(DELETE_FROM_PRIMITIVE_LIST) {
            let Value::Array(elements) = value else {
                return Err(MergeError::NotAList(key.to_string()));
            };
            if let Some(Value::Array(list)) = original.get_mut(field) {
                let unwanted: BTreeSet<String> = elements.iter().map(Value::to_string).collect();
                list.retain(|item| !unwanted.contains(&item.to_string()));
            }
        } else if value.is_null() {
            original.remove(key);
        } else {
            members.push((key, value));
        }
    }

    for (key, value) in members {
        let (member_type, strategy) = map_schema.member(key);
        let member = original.get_or_insert_with(key.clone(), Value::default);
        let element_order = orders.get(key.as_str()).map(Vec::as_slice);
        *member = merge_member(
            key,
            member_type,
            strategy,
            Some(member.take()),
            value.clone(),
            element_order,
        )?;
    }
    // Apply `$setElementOrder`, including to lists that the patch does not otherwise change.
    for (field, elements) in &orders {
        let (_, strategy) = map_schema.member(field);
        if let Some(Value::Array(list)) = original.get_mut(field) {
            let merge_key = strategy.merge_key.as_deref();
            let server_order = order::collect_identities(list, merge_key);
            *list = order::arrange(std::mem::take(list), elements, &server_order, merge_key);
        }
    }
    Ok(original)
}

/// Fast path for a new map without top-level directives or nulls: only nested values need
/// processing.
fn build_new_map(map_schema: MapSchema, mut patch: Map) -> Result<Map, MergeError> {
    let is_nested = |value: &Value| value.is_object() || value.is_array();
    if patch.values().any(is_nested) {
        for (key, value) in patch.iter_mut().filter(|(_, value)| is_nested(value)) {
            let (member_type, strategy) = map_schema.member(key);
            *value = merge_member(key, member_type, strategy, None, value.take(), None)?;
        }
    }
    Ok(patch)
}

/// Applies `$retainKeys`, which removes all other keys. The patch may only set retained keys.
fn retain_keys(original: &mut Map, patch: &Map, keys: &Value) -> Result<(), MergeError> {
    let Value::Array(keys) = keys else { return Err(MergeError::NotAList(RETAIN_KEYS.to_owned())) };
    let retained: BTreeSet<&str> = keys.iter().filter_map(Value::as_str).collect();
    for (key, value) in patch {
        if !value.is_null() && !key.starts_with('$') && !retained.contains(key.as_str()) {
            return Err(MergeError::NotRetained(key.to_string()));
        }
    }
    original.retain(|key, _| retained.contains(key.as_str()));
    Ok(())
}

fn merge_member(
    field: &str,
    member_type: Option<&'static Type>,
    strategy: &PatchStrategy,
    existing: Option<Value>,
    patch: Value,
    element_order: Option<&[Option<Text>]>,
) -> Result<Value, MergeError> {
    match patch {
        // Free-form JSON has no directives.
        patch if member_type == Some(&Type::Any) => Ok(match (existing, patch) {
            (Some(mut existing @ Value::Object(_)), patch @ Value::Object(_)) => {
                super::merge::apply(&mut existing, &patch);
                existing
            }
            (_, patch) => patch,
        }),
        Value::Object(patch) => {
            let original = match existing {
                Some(Value::Object(map)) if !strategy.replace => map,
                _ => Map::new(),
            };
            merge_maps(MapSchema::from_type(member_type), original, patch).map(Value::Object)
        }
        Value::Array(patch) => {
            let element_type = match member_type {
                Some(Type::List(element)) => Some(&**element),
                _ => None,
            };
            let original = match existing {
                Some(Value::Array(list)) => list,
                _ => Vec::new(),
            };
            if strategy.merge {
                merge_lists(
                    field,
                    element_type,
                    strategy.merge_key.as_deref(),
                    original,
                    patch,
                    element_order,
                )
                .map(Value::Array)
            } else {
                build_replacement_list(element_type, patch).map(Value::Array)
            }
        }
        scalar => Ok(scalar),
    }
}

/// Builds a replacement list, removing directives and nulls from its maps.
fn build_replacement_list(
    element_type: Option<&'static Type>,
    patch: Vec<Value>,
) -> Result<Vec<Value>, MergeError> {
    let mut result = Vec::with_capacity(patch.len());
    for element in patch {
        result.push(match element {
            Value::Object(map) => {
                if map.len() == 1 && map.contains_key(PATCH) {
                    continue;
                }
                Value::Object(merge_maps(MapSchema::from_type(element_type), Map::new(), map)?)
            }
            Value::Array(list) => match element_type {
                Some(Type::List(inner)) => Value::Array(build_replacement_list(Some(inner), list)?),
                _ => Value::Array(list),
            },
            scalar => scalar,
        });
    }
    Ok(result)
}

fn merge_lists(
    field: &str,
    element_type: Option<&'static Type>,
    merge_key: Option<&str>,
    original: Vec<Value>,
    patch: Vec<Value>,
    element_order: Option<&[Option<Text>]>,
) -> Result<Vec<Value>, MergeError> {
    let server_order = order::collect_identities(&original, merge_key);
    let Some(merge_key) = merge_key else {
        if let Some(found) = patch.iter().find(|item| item.is_object() || item.is_array()) {
            return Err(MergeError::MixedElements { expected: "scalar", found: found.to_string() });
        }
        let patch_order = order::collect_identities(&patch, None);
        check_order(field, &patch_order, element_order)?;
        let mut seen: BTreeSet<Text> = server_order.iter().flatten().cloned().collect();
        let mut merged = original;
        merged.extend(patch.into_iter().filter(|item| seen.insert(item.to_string().into())));
        return Ok(order::arrange(merged, &patch_order, &server_order, None));
    };
    let plan = ListPlan::parse(patch, merge_key)?;
    if plan.replace_list || original.is_empty() {
        // Keep duplicate keys in a new list: one port may be listed for both TCP and UDP.
        let (patch_order, elements): (Vec<Option<Text>>, Vec<Map>) =
            plan.elements.into_iter().map(|(key, map)| (Some(key), map)).unzip();
        check_order(field, &patch_order, element_order)?;
        return build_replacement_list(
            element_type,
            elements.into_iter().map(Value::Object).collect(),
        );
    }
    let mut merged = original;
    merged.retain(|item| {
        order::identity(item, Some(merge_key))
            .is_none_or(|identity| !plan.removed.contains(&identity))
    });
    let identities = order::collect_identities(&merged, Some(merge_key));
    let mut index_by_key: BTreeMap<Text, usize> = order::index_positions(&identities)
        .into_iter()
        .map(|(identity, index)| (identity.into(), index))
        .collect();
    let mut patch_order = Vec::with_capacity(plan.elements.len());
    let mut merges: BTreeMap<usize, usize> = BTreeMap::new();
    for (key, element) in plan.elements {
        let index = index_by_key.get(&key).copied();
        let count = merges.entry(index.unwrap_or(merged.len())).or_default();
        *count += 1;
        if *count > MAX_REPEATED_KEYS {
            return Err(MergeError::RepeatedKey(field.to_owned()));
        }
        let existing = match index.map(|index| merged[index].take()) {
            Some(Value::Object(map)) => map,
            _ => Map::new(),
        };
        let result =
            Value::Object(merge_maps(MapSchema::from_type(element_type), existing, element)?);
        match index {
            Some(index) => merged[index] = result,
            None => {
                index_by_key.insert(key.clone(), merged.len());
                merged.push(result);
            }
        }
        patch_order.push(Some(key));
    }
    check_order(field, &patch_order, element_order)?;
    Ok(order::arrange(merged, &patch_order, &server_order, Some(merge_key)))
}

/// The parsed elements and directives of a patch list.
#[derive(Default)]
struct ListPlan {
    /// Set by a lone `{"$patch": "replace"}`, which discards the original list.
    replace_list: bool,
    /// Keys of elements to delete, or to replace as a whole.
    removed: BTreeSet<Text>,
    /// (key, element) to merge or to add.
    elements: Vec<(Text, Map)>,
}

impl ListPlan {
    fn parse(patch: Vec<Value>, merge_key: &str) -> Result<Self, MergeError> {
        let mut plan = ListPlan::default();
        for element in patch {
            let Value::Object(mut map) = element else {
                return Err(MergeError::MixedElements {
                    expected: "map",
                    found: element.to_string(),
                });
            };
            match map.remove(PATCH) {
                None => plan.elements.push((read_merge_key(&map, merge_key)?, map)),
                Some(Value::String(directive)) => match directive.as_str() {
                    "merge" => plan.elements.push((read_merge_key(&map, merge_key)?, map)),
                    "replace" if map.is_empty() => plan.replace_list = true,
                    "replace" => {
                        plan.removed.insert(read_merge_key(&map, merge_key)?);
                        plan.elements.push((read_merge_key(&map, merge_key)?, map));
                    }
                    "delete" => {
                        plan.removed.insert(read_merge_key(&map, merge_key)?);
                    }
                    _ => return Err(MergeError::unknown_directive(&Value::String(directive), map)),
                },
                Some(other) => return Err(MergeError::unknown_directive(&other, map)),
            }
        }
        Ok(plan)
    }
}

fn read_merge_key(map: &Map, merge_key: &str) -> Result<Text, MergeError> {
    match map.get(merge_key) {
        Some(key) if !key.is_null() => Ok(order::key_text(key)),
        _ => Err(MergeError::NoMergeKey(
            Value::Object(map.clone()).to_string(),
            merge_key.to_owned(),
        )),
    }
}

/// The elements of the patch must be part of `$setElementOrder`, in the same relative order.
fn check_order(
    field: &str,
    patch: &[Option<Text>],
    element_order: Option<&[Option<Text>]>,
) -> Result<(), MergeError> {
    let Some(element_order) = element_order else { return Ok(()) };
    let mut rest = element_order.iter();
    for element in patch {
        if !rest.any(|expected| expected == element) {
            return Err(MergeError::OrderMismatch(field.to_owned()));
        }
    }
    Ok(())
}

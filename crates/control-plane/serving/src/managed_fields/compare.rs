//! Computes the paths added, modified and removed between two values.
//!
//! Equal subtrees are skipped, so the cost is one equality check plus the size of the change.

use std::collections::{BTreeMap, BTreeSet};

use piecework_json::{Map, Value};

use super::{
    owned,
    path::PathElement,
    set::{FieldNode, FieldSet},
    shape::{self, MergeShape},
};

/// The paths that differ between two values.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    pub(super) added: FieldSet,
    pub(super) modified: FieldSet,
    pub(super) removed: FieldSet,
}

impl Comparison {
    /// Returns the union of added and modified paths.
    pub(super) fn changed(&self) -> FieldSet {
        let mut changed = self.added.clone();
        changed.extend(&self.modified);
        changed
    }
}

/// The differences within one subtree.
#[derive(Default)]
struct Difference {
    added: FieldNode,
    modified: FieldNode,
    removed: FieldNode,
}

impl Difference {
    fn insert(&mut self, element: PathElement, inner: Difference) {
        if !inner.removed.is_empty() {
            self.removed.children.attach(element.clone(), inner.removed);
        }
        if !inner.modified.is_empty() {
            self.modified.children.attach(element.clone(), inner.modified);
        }
        self.added.children.attach(element, inner.added);
    }
}

pub(super) fn compare(old: &Value, new: &Value, shape: MergeShape<'_>) -> Comparison {
    let difference = compare_values(Some(old), Some(new), shape);
    Comparison {
        added: difference.added.children,
        modified: difference.modified.children,
        removed: difference.removed.children,
    }
}

fn compare_values(old: Option<&Value>, new: Option<&Value>, shape: MergeShape<'_>) -> Difference {
    let mut difference = Difference::default();
    match (old, new) {
        (None, None) => {}
        (None, Some(new)) => difference.added = owned::collect_all_paths(new, shape),
        (Some(old), None) => difference.removed = owned::collect_all_paths(old, shape),
        (Some(old), Some(new)) if old == new => {}
        (Some(old), Some(new)) => match (shape, old, new) {
            (_, Value::Object(old), Value::Object(new)) if shape.has_members() => {
                compare_maps(old, new, shape, &mut difference)
            }
            (MergeShape::ListMap { .. }, Value::Array(old), Value::Array(new)) => {
                compare_lists(old, new, shape, &mut difference)
            }
            (MergeShape::Set, Value::Array(old), Value::Array(new)) => {
                let old = to_path_elements(old);
                let new = to_path_elements(new);
                for element in old.difference(&new) {
                    difference.removed.children.attach(element.clone(), FieldNode::member());
                }
                for element in new.difference(&old) {
                    difference.added.children.attach(element.clone(), FieldNode::member());
                }
            }
            _ => {
                // In a custom object, a value can change its type, and so gain or lose children.
                let removed = owned::collect_all_paths(old, shape).children;
                let added = owned::collect_all_paths(new, shape).children;
                let is_leaf = removed.is_empty() && added.is_empty();
                difference.modified.member = is_leaf || !(old.is_null() || new.is_null());
                difference.removed.children = removed;
                difference.added.children = added;
            }
        },
    }
    difference
}

fn to_path_elements(set: &[Value]) -> BTreeSet<PathElement> {
    set.iter().map(PathElement::value).collect()
}

fn compare_maps(old: &Map, new: &Map, shape: MergeShape<'_>, difference: &mut Difference) {
    let removed = old.keys().filter(|name| !new.contains_key(name));
    for name in new.keys().chain(removed) {
        let Some(inner) = shape.member(name) else { continue };
        let old = old.get(name);
        let new = new.get(name);
        if old != new {
            difference.insert(PathElement::field(name), compare_values(old, new, inner));
        }
    }
}

fn compare_lists(old: &[Value], new: &[Value], shape: MergeShape<'_>, difference: &mut Difference) {
    let old = group_by_key(old, shape);
    let new = group_by_key(new, shape);
    let removed = old.keys().filter(|key| !new.contains_key(*key));
    for key in new.keys().chain(removed) {
        let inner = shape.child(key);
        let item_difference = match (single_item(old.get(key)), single_item(new.get(key))) {
            (Some(old), Some(new)) => compare_values(old, new, inner),
            // Stored lists may have duplicate keys, such as repeated environment variables. These
            // items are compared as a group.
            _ if old.get(key) == new.get(key) => continue,
            _ => Difference { modified: FieldNode::member(), ..Difference::default() },
        };
        difference.insert(key.clone(), item_difference);
    }
}

/// Returns the item for a key, `Some(None)` if there is none, or `None` if there are several.
fn single_item<'v>(items: Option<&Vec<&'v Value>>) -> Option<Option<&'v Value>> {
    match items.map(Vec::as_slice) {
        None => Some(None),
        Some([item]) => Some(Some(*item)),
        Some(_) => None,
    }
}

fn group_by_key<'v>(
    list: &'v [Value],
    shape: MergeShape<'_>,
) -> BTreeMap<PathElement, Vec<&'v Value>> {
    let mut items: BTreeMap<PathElement, Vec<&Value>> = BTreeMap::new();
    if let MergeShape::ListMap { element, keys } = shape {
        for item in list {
            items.entry(shape::item_key(element, keys, item)).or_default().push(item);
        }
    }
    items
}

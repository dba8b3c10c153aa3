//! What differs between two values.
//!
//! In: the values and their shape. Out: the paths that were added, modified and removed. Never: a walk through equal parts. They are
//! skipped as wholes, so the cost is that of one comparison and of what changed.

use std::collections::{BTreeMap, BTreeSet};

use piecework_json::{Map, Value};

use super::owned;
use super::path::PathElement;
use super::set::{FieldSet, Node};
use super::shape::{self, Shape};

/// Paths by what became of them.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    pub(super) added: FieldSet,
    pub(super) modified: FieldSet,
    pub(super) removed: FieldSet,
}

impl Comparison {
    /// Added and modified together.
    pub(super) fn changed(&self) -> FieldSet {
        let mut changed = self.added.clone();
        changed.extend(&self.modified);
        changed
    }
}

/// The same for one value and what is below it.
#[derive(Default)]
struct Difference {
    added: Node,
    modified: Node,
    removed: Node,
}

impl Difference {
    fn put(&mut self, element: PathElement, inner: Difference) {
        if !inner.removed.is_empty() {
            self.removed.below.attach(element.clone(), inner.removed);
        }
        if !inner.modified.is_empty() {
            self.modified.below.attach(element.clone(), inner.modified);
        }
        self.added.below.attach(element, inner.added);
    }
}

pub(super) fn compare(old: &Value, new: &Value, shape: Shape) -> Comparison {
    let difference = values(Some(old), Some(new), shape);
    Comparison { added: difference.added.below, modified: difference.modified.below, removed: difference.removed.below }
}

fn values(old: Option<&Value>, new: Option<&Value>, shape: Shape) -> Difference {
    let mut difference = Difference::default();
    match (old, new) {
        (None, None) => {}
        (None, Some(new)) => difference.added = owned::everything(new, shape),
        (Some(old), None) => difference.removed = owned::everything(old, shape),
        (Some(old), Some(new)) if old == new => {}
        (Some(old), Some(new)) => match (shape, old, new) {
            (Shape::Struct(_) | Shape::Map(_), Value::Object(old), Value::Object(new)) => maps(old, new, shape, &mut difference),
            (Shape::ListMap { .. }, Value::Array(old), Value::Array(new)) => lists(old, new, shape, &mut difference),
            (Shape::Set, Value::Array(old), Value::Array(new)) => {
                let (old, new) = (elements(old), elements(new));
                for element in old.difference(&new) {
                    difference.removed.below.attach(element.clone(), Node::member());
                }
                for element in new.difference(&old) {
                    difference.added.below.attach(element.clone(), Node::member());
                }
            }
            _ => difference.modified = Node::member(),
        },
    }
    difference
}

fn elements(set: &[Value]) -> BTreeSet<PathElement> {
    set.iter().map(PathElement::value).collect()
}

fn maps(old: &Map, new: &Map, shape: Shape, difference: &mut Difference) {
    let gone = old.keys().filter(|name| !new.contains_key(name));
    for name in new.keys().chain(gone) {
        let Some(inner) = shape.member(name) else { continue };
        let (old, new) = (old.get(name), new.get(name));
        if old != new {
            difference.put(PathElement::field(name), values(old, new, inner));
        }
    }
}

fn lists(old: &[Value], new: &[Value], shape: Shape, difference: &mut Difference) {
    let (old, new) = (by_key(old, shape), by_key(new, shape));
    let gone = old.keys().filter(|key| !new.contains_key(*key));
    for key in new.keys().chain(gone) {
        let inner = shape.child(key);
        let found = match (only(old.get(key)), only(new.get(key))) {
            (Some(old), Some(new)) => values(old, new, inner),
            // Stored objects may have items with equal keys (variables that are set twice): these are compared together.
            _ if old.get(key) == new.get(key) => continue,
            _ => Difference { modified: Node::member(), ..Difference::default() },
        };
        difference.put(key.clone(), found);
    }
}

/// None when there are several items of that key.
fn only<'v>(items: Option<&Vec<&'v Value>>) -> Option<Option<&'v Value>> {
    match items.map(Vec::as_slice) {
        None => Some(None),
        Some([item]) => Some(Some(*item)),
        Some(_) => None,
    }
}

fn by_key(list: &[Value], shape: Shape) -> BTreeMap<PathElement, Vec<&Value>> {
    let mut items: BTreeMap<PathElement, Vec<&Value>> = BTreeMap::new();
    if let Shape::ListMap { element, keys } = shape {
        for item in list {
            items.entry(shape::item_key(element, keys, item)).or_default().push(item);
        }
    }
    items
}

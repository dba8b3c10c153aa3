//! A trie of restrictions, keyed by field path.
//!
//! Only fields present in the object are visited, because this runs for every new Pod and most
//! rules concern rare fields. Errors are returned in table order.

use std::{collections::BTreeMap, fmt::Write};

use piecework_json::Value;

use super::{POD_SPEC, Restriction, rows::UNLISTED};
use crate::{
    schema::{self, Definition, Type},
    status::FieldError,
};

/// Path segment that matches every list item.
const ITEMS: &str = "[]";

#[derive(Default)]
pub(super) struct RestrictionTree {
    /// The rules for this field, each with its position in the table.
    rows: Vec<(usize, &'static Restriction)>,
    children: BTreeMap<String, RestrictionTree>,
}

impl RestrictionTree {
    pub(super) fn new(rows: &'static [Restriction]) -> Self {
        let mut tree = RestrictionTree::default();
        let mut order = 0;
        for row in rows {
            let mut patterns = vec![row.pattern.to_owned()];
            if let Some(rest) = row.pattern.strip_prefix("containers[]") {
                patterns.extend(
                    ["initContainers", "ephemeralContainers"].map(|list| format!("{list}[]{rest}")),
                );
            }
            for pattern in patterns {
                tree.get_or_insert_node(&pattern).rows.push((order, row));
                order += 1;
            }
        }
        tree
    }

    /// Also rejects the fields below the type `root` that have no rule and are not `supported`.
    pub(super) fn allow_only(mut self, supported: &[(&str, &str)], root: &str) -> Self {
        let root = schema::definition(root).expect("the embedded schema defines Jobs and Pods");
        self.reject_unlisted(supported, root);
        self
    }

    fn reject_unlisted(&mut self, supported: &[(&str, &str)], definition: &Definition) {
        let name = definition.short_name();
        let is_own =
            |listed: &str| listed == name || (listed, name) == ("Container", "EphemeralContainer");
        let lists = supported.iter().filter(|(listed, _)| is_own(listed));
        let listed = Vec::from_iter(lists.flat_map(|(_, fields)| fields.split(' ')));
        for field in &definition.fields {
            let node = self.get_or_insert_node(&field.name);
            if !node.rows.is_empty() {
                continue;
            }
            match listed.contains(&field.name.as_str()) {
                true => node.reject_unlisted_within(supported, &field.field_type),
                false => node.rows.push((usize::MAX, &UNLISTED)),
            }
        }
        self.children.retain(|_, node| !node.is_empty());
    }

    fn reject_unlisted_within(&mut self, supported: &[(&str, &str)], field_type: &Type) {
        match field_type {
            // A Job's template is checked against the rules for Pods.
            Type::Object(id) if id.get().name != POD_SPEC => {
                self.reject_unlisted(supported, id.get())
            }
            Type::List(item) => {
                let items = self.children.entry(ITEMS.to_owned()).or_default();
                items.reject_unlisted_within(supported, item);
            }
            _ => {}
        }
    }

    /// Returns whether no rule applies to this field or any below it.
    fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.children.values().all(Self::is_empty)
    }

    /// Returns the node for a pattern, creating it if needed.
    fn get_or_insert_node(&mut self, pattern: &str) -> &mut RestrictionTree {
        let names = pattern.replace(ITEMS, ".[]");
        names.split('.').fold(self, |tree, name| tree.children.entry(name.to_owned()).or_default())
    }

    /// Returns the errors for the object at `path`.
    pub(super) fn check(&self, object: &Value, path: &str) -> Vec<FieldError> {
        let mut errors = vec![];
        self.walk(object, &mut path.to_owned(), &mut errors);
        errors.sort_by_key(|(order, _)| *order);
        errors.into_iter().map(|(_, error)| error).collect()
    }

    fn walk(&self, value: &Value, path: &mut String, errors: &mut Vec<(usize, FieldError)>) {
        for (order, row) in &self.rows {
            row.check(value, path, |error| errors.push((*order, error)));
        }
        let length = path.len();
        match value {
            Value::Object(map) if !self.children.is_empty() => {
                for (name, value) in map {
                    let Some(field) = self.children.get(name.as_str()) else { continue };
                    path.push('.');
                    path.push_str(name);
                    field.walk(value, path, errors);
                    path.truncate(length);
                }
            }
            Value::Array(list) => {
                let Some(items) = self.children.get(ITEMS) else { return };
                for (index, item) in list.iter().enumerate() {
                    // Writing to a String cannot fail.
                    let _ = write!(path, "[{index}]");
                    items.walk(item, path, errors);
                    path.truncate(length);
                }
            }
            _ => {}
        }
    }
}

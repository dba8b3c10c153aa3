//! A trie of restrictions, keyed by field path.
//!
//! Only fields present in the object are visited, because this runs for every new Pod and most
//! rules concern rare fields. Errors are returned in table order.

use std::{collections::BTreeMap, fmt::Write};

use piecework_json::Value;

use super::Restriction;
use crate::status::FieldError;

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

//! A table of refusals by the names that lead to their fields.
//!
//! In: the rows, once; then objects. Out: errors in the order of the rows. Never: a look for a field that an object does not have. Most
//! rows are about what hardly any Pod has, and every new Pod comes here.

use super::Refusal;
use crate::status::FieldError;
use piecework_json::Value;
use std::{collections::BTreeMap, fmt::Write};

/// The name that stands for every item of a list.
const ITEMS: &str = "[]";

#[derive(Default)]
pub(super) struct Tree {
    /// What is said of this field, each with its place in the order of errors.
    rows: Vec<(usize, &'static Refusal)>,
    below: BTreeMap<String, Tree>,
}

impl Tree {
    pub(super) fn of(rows: &'static [Refusal]) -> Self {
        let mut tree = Tree::default();
        let mut place = 0;
        for row in rows {
            let mut patterns = vec![row.pattern.to_owned()];
            if let Some(rest) = row.pattern.strip_prefix("containers[]") {
                patterns.extend(["initContainers", "ephemeralContainers"].map(|list| format!("{list}[]{rest}")));
            }
            for pattern in patterns {
                tree.field(&pattern).rows.push((place, row));
                place += 1;
            }
        }
        tree
    }

    /// What is below a pattern; made where there is nothing yet.
    fn field(&mut self, pattern: &str) -> &mut Tree {
        let names = pattern.replace(ITEMS, ".[]");
        names.split('.').fold(self, |tree, name| tree.below.entry(name.to_owned()).or_default())
    }

    /// Of the object at `path`.
    pub(super) fn refusals(&self, object: &Value, path: &str) -> Vec<FieldError> {
        let mut found = vec![];
        self.walk(object, &mut path.to_owned(), &mut found);
        found.sort_by_key(|(place, _)| *place);
        found.into_iter().map(|(_, error)| error).collect()
    }

    fn walk(&self, value: &Value, path: &mut String, found: &mut Vec<(usize, FieldError)>) {
        for (place, row) in &self.rows {
            row.check(value, path, |error| found.push((*place, error)));
        }
        let length = path.len();
        match value {
            Value::Object(map) if !self.below.is_empty() => {
                for (name, value) in map {
                    let Some(field) = self.below.get(name.as_str()) else { continue };
                    path.push('.');
                    path.push_str(name);
                    field.walk(value, path, found);
                    path.truncate(length);
                }
            }
            Value::Array(list) => {
                let Some(items) = self.below.get(ITEMS) else { return };
                for (index, item) in list.iter().enumerate() {
                    // To write into a text cannot fail.
                    let _ = write!(path, "[{index}]");
                    items.walk(item, path, found);
                    path.truncate(length);
                }
            }
            _ => {}
        }
    }
}

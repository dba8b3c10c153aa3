//! Validates an object in upstream's order: constraints, embedded resources, duplicates, rules.
//!
//! An update is ratcheted: a value that it leaves unchanged may stay invalid.

use piecework_json::Value;

use super::{
    Schema, constraints,
    defaults::MAX_DEFAULTED_BYTES,
    embedded, lists,
    path::{FieldPath, ROOT},
    prune,
    report::{Report, VISIT_STEPS},
};
use crate::{
    custom::schema::rules::Budget,
    decode::MAX_REPORTED_FIELDS,
    schema::ListType,
    status::{FieldError, FieldErrorKind},
};

/// The outcome of validating an object.
#[derive(Debug, Default)]
pub struct Validation {
    pub errors: Vec<FieldError>,
    /// The messages of rules that fail on unchanged values.
    pub warnings: Vec<String>,
}

/// Receives a node, its value, the old value and the path.
type Visitor<'a> = dyn FnMut(&Schema, &Value, Option<&Value>, FieldPath<'_>) + 'a;

impl Schema {
    /// Validates a pruned and defaulted object. `old` is the stored object of an update. The caller
    /// applies the rules for `metadata` that all kinds share.
    pub fn validate(&self, new: &Value, old: Option<&Value>) -> Validation {
        let mut report = Report::default();
        constraints::check(self, new, old, ROOT, &mut report);
        embedded::check_resources(self, new, ROOT, &mut report);
        self.finish_validation(new, old, report)
    }

    /// Validates a write to `/status`, given the whole objects. Constraints apply only to `status`,
    /// and rules everywhere.
    pub fn validate_status(&self, new: &Value, old: &Value) -> Validation {
        let mut report = Report::default();
        if let Some((schema, status)) = self.field("status").zip(new.get("status")) {
            report.nest(FieldPath::Root("status"), |report| {
                constraints::check(schema, status, old.get("status"), ROOT, report);
            });
        }
        self.finish_validation(new, Some(old), report)
    }

    fn finish_validation(
        &self,
        new: &Value,
        old: Option<&Value>,
        mut report: Report,
    ) -> Validation {
        if self.measure_defaults(new) > MAX_DEFAULTED_BYTES {
            let detail = format!("defaults would add more than {MAX_DEFAULTED_BYTES} bytes");
            // Other errors may only be due to the missing defaults.
            report.errors = vec![FieldError::forbidden(ROOT, detail)];
            return Validation { errors: report.take_errors(ROOT), warnings: Vec::new() };
        }
        report
            .extend(prune::check_size(new).err().map(|detail| FieldError::forbidden(ROOT, detail)));
        let mut find_duplicates = |object: &Value| {
            report.capture(|report| lists::check_duplicates(self, object, ROOT, report))
        };
        let duplicates = find_duplicates(new);
        if !duplicates.is_empty() && old.is_none_or(|old| find_duplicates(old).is_empty()) {
            report.extend(duplicates);
        }
        let mut validator = Validator { report, ..Validator::default() };
        if self.has_rules && validator.report.errors.iter().any(blocks_rules) {
            let detail = "some validation rules were not checked because the object was invalid; \
                          correct the existing errors to complete validation";
            validator.report.push(FieldError::invalid(ROOT, Value::Null, detail));
        } else {
            validator.check_rules(self, new, old, ROOT, false);
        }
        Validation { errors: validator.report.take_errors(ROOT), warnings: validator.warnings }
    }

    /// Visits the fields and items of a value that have a schema.
    pub(super) fn visit_children(
        &self,
        value: &Value,
        old: Option<&Value>,
        path: FieldPath<'_>,
        visit: &mut Visitor<'_>,
    ) {
        for (name, value) in value.as_object().into_iter().flatten() {
            let old = old.and_then(|old| old.get(name));
            if let Some(property) = self.properties.get(name) {
                visit(property, value, old, path.field(name));
            } else if let Some(entry) = &self.additional_properties {
                visit(entry, value, old, path.key(name));
            }
        }
        if let (Value::Array(list), Some(items)) = (value, &self.items) {
            for (index, (item, old)) in lists::pair_items(&self.list_type, list, old).enumerate() {
                visit(items, item, old, path.item(index));
            }
        }
    }

    /// Returns true if errors in `value` are ratcheted. The order of a map list is ignored. As
    /// upstream, an object with undeclared fields counts as changed, and so the root always does.
    pub(super) fn is_unchanged(&self, value: &Value, old: Option<&Value>) -> bool {
        match (value, old, &self.list_type, &self.items) {
            (Value::Object(map), Some(Value::Object(old)), ..) => {
                map.len() == old.len()
                    && map.iter().all(|(name, value)| {
                        self.field(name)
                            .is_some_and(|field| field.is_unchanged(value, old.get(name)))
                    })
            }
            (Value::Array(list), Some(Value::Array(old_list)), ListType::Map(_), Some(items)) => {
                list.len() == old_list.len()
                    && (list == old_list
                        || lists::pair_items(&self.list_type, list, old)
                            .all(|(item, old)| items.is_unchanged(item, old)))
            }
            _ => old == Some(value),
        }
    }
}

/// Returns true if an error breaks what rules assume about the types and sizes of values.
fn blocks_rules(error: &FieldError) -> bool {
    use FieldErrorKind::{NotSupported, Required, TooLong, TooMany, TypeInvalid};
    matches!(error.kind, NotSupported | Required | TooLong | TooMany | TypeInvalid)
}

/// The findings and budgets for one object, or for all defaults of a definition.
#[derive(Default)]
pub(super) struct Validator {
    pub(super) report: Report,
    budget: Budget,
    warnings: Vec<String>,
}

impl Validator {
    /// Validates a node's default as written, without the defaults of its fields.
    pub(super) fn check_default(&mut self, schema: &Schema, default: &Value, path: FieldPath<'_>) {
        let known_errors = self.report.errors.len();
        embedded::check_resources(schema, default, path, &mut self.report);
        self.report.nest(path, |report| constraints::check(schema, default, None, ROOT, report));
        // A default must pass both on update and on create.
        for old in [Some(default), None] {
            if self.report.errors.len() == known_errors {
                self.check_rules(schema, default, old, path, false);
            }
        }
    }

    fn check_rules(
        &mut self,
        schema: &Schema,
        value: &Value,
        old: Option<&Value>,
        path: FieldPath<'_>,
        is_parent_unchanged: bool,
    ) {
        if !schema.has_rules || !self.report.spend(VISIT_STEPS * schema.rules.len()) {
            return;
        }
        let is_unchanged = is_parent_unchanged || schema.is_unchanged(value, old);
        let field = if schema.rules.is_empty() { String::new() } else { path.to_string() };
        self.report.spend(field.len());
        for rule in &schema.rules {
            let Some(error) = rule.check(schema, &field, value, old, &mut self.budget) else {
                continue;
            };
            if !is_unchanged || rule.is_transition() || self.budget.is_exhausted() {
                self.report.push(error);
            } else if self.report.spend(error.detail.len())
                && self.warnings.len() < MAX_REPORTED_FIELDS
            {
                self.warnings.push(crate::status::abbreviate(&error.to_string()).into_owned());
            }
        }
        schema.visit_children(value, old, path, &mut |child, value, old, path| {
            self.check_rules(child, value, old, path, is_unchanged);
        });
    }
}

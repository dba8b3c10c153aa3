//! Collects validation errors, and bounds their size and the work spent on finding them.

use super::path::FieldPath;
use crate::{
    status::{FieldError, MAX_REPORTED_ERRORS, abbreviate},
    text::truncate,
};

/// Maximum work for one object, or for the defaults of one definition. A step is about the cost of
/// comparing one character with one state of a pattern.
const MAX_VALIDATION_STEPS: usize = 200_000_000;
/// The cost of visiting a value or looking up a field.
pub(super) const VISIT_STEPS: usize = 32;
/// The cost of an error, apart from its text.
const ERROR_STEPS: usize = 512;
/// Maximum size of an error's explanation, which may quote a pattern or an enum.
const MAX_DETAIL_BYTES: usize = 8 * 1024;

/// The errors found and the work done so far.
#[derive(Default)]
pub(super) struct Report {
    pub(super) errors: Vec<FieldError>,
    steps: usize,
}

impl Report {
    /// Charges for work that is about to be done. Returns false if the caller must skip it.
    pub(super) fn spend(&mut self, steps: usize) -> bool {
        self.steps = self.steps.saturating_add(steps);
        !self.is_full()
    }

    pub(super) fn remaining_steps(&self) -> usize {
        MAX_VALIDATION_STEPS.saturating_sub(self.steps)
    }

    /// Returns true if the input is rejected whatever else is found.
    pub(super) fn is_full(&self) -> bool {
        self.steps > MAX_VALIDATION_STEPS || self.errors.len() >= MAX_REPORTED_ERRORS
    }

    pub(super) fn push(&mut self, mut error: FieldError) {
        let bytes = error.detail.len() + error.value.as_ref().map_or(0, String::len);
        if self.spend(ERROR_STEPS + bytes) {
            // Strings are already abbreviated.
            if let Some(value) = error.value.as_mut().filter(|value| !value.starts_with('"')) {
                *value = abbreviate(value).into_owned();
            }
            error.detail = truncate(&error.detail, MAX_DETAIL_BYTES).to_owned();
            self.errors.push(error);
        }
    }

    pub(super) fn extend(&mut self, errors: impl IntoIterator<Item = FieldError>) {
        errors.into_iter().for_each(|error| self.push(error));
    }

    /// Runs `check` and returns its errors instead of recording them.
    pub(super) fn capture(&mut self, check: impl FnOnce(&mut Self)) -> Vec<FieldError> {
        let start = self.errors.len();
        check(self);
        self.errors.split_off(start)
    }

    /// Runs `check` and places the paths of its errors below `parent`.
    pub(super) fn nest(&mut self, parent: FieldPath<'_>, check: impl FnOnce(&mut Self)) {
        for mut error in self.capture(check) {
            let path = if error.path.is_empty() { parent } else { parent.field(&error.path) };
            error.path = String::from(path);
            self.errors.push(error);
        }
    }

    /// Removes and returns the errors, with one at `path` if checks were skipped for their cost.
    pub(super) fn take_errors(&mut self, path: FieldPath<'_>) -> Vec<FieldError> {
        if self.steps > MAX_VALIDATION_STEPS {
            let detail = format!(
                "validation takes more than {MAX_VALIDATION_STEPS} steps; use smaller values or a \
                 simpler schema"
            );
            self.errors.push(FieldError::forbidden(path, detail));
        }
        for error in self.errors.iter_mut().filter(|error| error.path.is_empty()) {
            // This is how upstream prints an empty path.
            error.path = "<nil>".into();
        }
        std::mem::take(&mut self.errors)
    }
}

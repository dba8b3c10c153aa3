//! What webhooks add to a request's response and audit event, whether or not it succeeds.

use std::collections::BTreeMap;

use piecework_api::text::truncate;

/// Maximum warnings, and maximum audit annotations, from the webhooks of one request.
const MAX_NOTES: usize = 64;
/// Length to which each is cut, in bytes.
const MAX_NOTE_BYTES: usize = 1024;

#[derive(Default)]
pub(crate) struct WebhookNotes {
    pub(crate) warnings: Vec<String>,
    pub(crate) audit_annotations: BTreeMap<String, String>,
}

impl WebhookNotes {
    pub(crate) fn warn(&mut self, warning: &str) {
        let warning = truncate(warning, MAX_NOTE_BYTES);
        if self.warnings.len() < MAX_NOTES && !self.warnings.iter().any(|seen| seen == warning) {
            self.warnings.push(warning.to_owned());
        }
    }

    pub(crate) fn annotate(&mut self, key: String, value: &str) {
        if self.audit_annotations.len() < MAX_NOTES {
            self.audit_annotations.insert(key, truncate(value, MAX_NOTE_BYTES).to_owned());
        }
    }
}

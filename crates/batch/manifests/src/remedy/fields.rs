//! Suggests `--set` for a field that is unknown, invalid or unsupported.

use piecework_api::messages::rejection::RejectionReason;
use piecework_explain::{Argument, Blocker, Cause, Remedy};
use serde_json::Value;

use crate::{adapt::overrides::replace_field, document::Document};

/// The longest value that a suggestion repeats, in bytes of JSON.
const MAX_VALUE_BYTES: usize = 400;

/// Returns `None` if no change of a single field is likely to help. `pattern` selects `document`.
pub fn suggest(document: &Document, pattern: &str, blocker: &Blocker) -> Option<Remedy> {
    let field = blocker.field.as_str();
    // These decide what runs, before any field is set.
    if matches!(field, "" | "kind" | "apiVersion") {
        return None;
    }
    let read = |field: &str| replace_field(&mut document.object.clone(), field, true.into());
    let old = read(field)?;
    let is_scalar = !matches!(old, Value::Object(_) | Value::Array(_));
    let target = |field: &str| format!("{pattern}:{field}");
    let set =
        |field: &str, value: &str| Argument::Value("--set", format!("{}={value}", target(field)));
    let ask = |placeholder| vec![Argument::input("--set", target(field), placeholder)];
    let mut help = blocker.suggest_remedy();
    let arguments = match (&blocker.cause, RejectionReason::parse(&blocker.message)) {
        (Cause::Misspelled { suggestion: Some(name) }, _) => {
            let intended = match field.rsplit_once('.') {
                Some((parent, _)) if !name.contains('.') => format!("{parent}.{name}"),
                _ => name.clone(),
            };
            let value = old.to_string();
            let is_ambiguous = !field.contains("containers[0]")
                && intended
                    .split_once("containers[0]")
                    .is_some_and(|(pod, _)| read(&format!("{pod}containers[1]")).is_some());
            if old.is_null() {
                vec![set(field, "null")]
            } else if value.len() <= MAX_VALUE_BYTES && !is_ambiguous && read(&intended)?.is_null()
            {
                vec![set(field, "null"), set(&intended, &value)]
            } else {
                return None;
            }
        }
        // A list or an object may hold the command, without which the Job would still succeed.
        (Cause::Misspelled { .. }, _) if is_scalar => vec![set(field, "null")],
        // Removing an item would shift the paths of the other suggestions.
        (Cause::Rejected, Some(RejectionReason::Unimplemented)) if !field.ends_with(']') => {
            vec![set(field, "null")]
        }
        (Cause::MissingObject { kind, .. }, _) if kind == "RuntimeClass" => {
            help += ", or remove the field to use the default runtime, which may isolate less";
            vec![set(field, "null")]
        }
        (Cause::ZeroParallelism, _) => vec![set(field, "1")],
        (Cause::Image, _) => ask("IMAGE"),
        (Cause::Rejected, _)
            if document.kind() == "Job" && field == "spec.template.spec.restartPolicy" =>
        {
            vec![set(field, "Never")]
        }
        (Cause::Rejected, _) if is_scalar => ask("VALUE"),
        _ => return None,
    };
    Some(Remedy { help, arguments })
}

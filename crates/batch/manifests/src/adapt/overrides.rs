//! `--set KIND/NAME:FIELD=VALUE`: sets or removes one field of an object.

use std::str::FromStr;

use piecework_api::{InvalidValue, schema::Type};
use piecework_client::untyped::Failure;
use serde_json::{Value, json};

use crate::{document::Document, filter::ObjectPattern, variables::slots::rewrite_any};

/// An argument of `--set`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldOverride {
    objects: ObjectPattern,
    /// Such as `spec.containers[0].image` or `metadata.labels[a.b/c]`. `[-]` is a new item.
    field: String,
    /// Null removes the field.
    value: Value,
    /// The value as it was written.
    text: String,
}

impl FieldOverride {
    /// Returns `FIELD=VALUE`.
    pub fn format_change(&self) -> String {
        format!("{}={}", self.field, self.text)
    }
}

impl FromStr for FieldOverride {
    type Err = InvalidValue;

    /// A value that is not JSON is a string.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let usage =
            || InvalidValue::new("expected KIND/NAME:FIELD=VALUE, as in job/pi:spec.parallelism=2");
        let (target, value) = text.split_once('=').ok_or_else(usage)?;
        let (objects, field) =
            target.rsplit_once(':').filter(|(_, field)| !field.is_empty()).ok_or_else(usage)?;
        if matches!(field, "kind" | "apiVersion" | "metadata") {
            return Err(InvalidValue::new(
                "kind, apiVersion and metadata as a whole cannot be set; edit the file",
            ));
        }
        Ok(Self {
            text: value.to_owned(),
            objects: objects.parse()?,
            field: field.to_owned(),
            value: serde_json::from_str(value).unwrap_or_else(|_| value.into()),
        })
    }
}

/// Applies `overrides` in order, and describes each change without its value.
///
/// # Errors
///
/// Fails if an object does not exist, or if a path does not fit it.
pub fn apply<'a>(
    documents: impl IntoIterator<Item = &'a mut Document>,
    overrides: &[FieldOverride],
) -> Result<Vec<String>, Failure> {
    let mut documents = Vec::from_iter(documents);
    // An override may rename its object.
    let originals = Vec::from_iter(
        documents.iter().filter(|_| !overrides.is_empty()).map(|each| (**each).clone()),
    );
    let mut changes = Vec::new();
    for FieldOverride { objects, field, value, text } in overrides {
        objects.require_match("--set", &originals)?;
        let fail = |error: &str| Failure::usage(format!("--set {objects}:{field}: {error}"));
        for (document, _) in
            documents.iter_mut().zip(&originals).filter(|(_, original)| objects.matches(original))
        {
            let is_text = !value.is_null() && !value.is_string() && expects_text(document, field);
            let new = if is_text { Value::from(text.as_str()) } else { value.clone() };
            replace_field(&mut document.object, field, new)
                .ok_or_else(|| fail("no such field; --dry-run prints the object"))?;
            let verb = if value.is_null() { "removed" } else { "set" };
            changes.push(document.format_message(field, &format!("{verb} {field}")));
        }
    }
    Ok(changes)
}

/// Guards the CronJobs that Jobs have replaced, where a change would not reach the Pods.
///
/// # Errors
///
/// Fails if an override is for the template or the namespace of one of them.
pub fn reject_replaced(cron_jobs: &[Document], overrides: &[FieldOverride]) -> Result<(), Failure> {
    for FieldOverride { objects, field, .. } in overrides {
        let is_copied =
            matches!(field.as_str(), "spec" | "spec.jobTemplate" | "metadata.namespace")
                || ["spec.jobTemplate.spec", "spec.jobTemplate.metadata"]
                    .iter()
                    .any(|start| field.starts_with(*start));
        if is_copied && let Some(cron_job) = cron_jobs.iter().find(|each| objects.matches(each)) {
            let name = cron_job.name();
            let inner = field.trim_start_matches("spec.jobTemplate.");
            return Err(Failure::usage(format!(
                "--set {objects}:{field}: this CronJob runs as a Job; use --set job/{name}:{inner}"
            )));
        }
    }
    Ok(())
}

/// Returns whether the schema has a string at `field`, which need not be set.
fn expects_text(document: &Document, field: &str) -> bool {
    const MARKER: &str = "\0";
    let mut probe = document.clone();
    let mut is_text = false;
    replace_field(&mut probe.object, field, MARKER.into());
    rewrite_any(&probe, &mut |slot| {
        is_text |= slot.text == MARKER && matches!(slot.expected, Some(Type::String));
        None
    });
    is_text
}

/// Sets a field, or removes it if `value` is null, and returns its old value. Returns `None` if
/// the path does not fit, or if there is nothing to remove.
pub fn replace_field(parent: &mut Value, path: &str, value: Value) -> Option<Value> {
    let (key, rest) = match path.strip_prefix('[') {
        Some(inner) => inner.split_once(']')?,
        // The API does not bracket the dots of an unknown field.
        None if parent.get(path).is_some() => (path, ""),
        None => path.split_at(path.find(['.', '[']).unwrap_or(path.len())),
    };
    let rest = rest.trim_start_matches('.');
    let removes = rest.is_empty() && value.is_null();
    if parent.is_null() {
        *parent = if key == "-" { json!([]) } else { json!({}) };
    }
    let child = match parent {
        Value::Array(items) if key == "-" && !removes => {
            items.push(Value::Null);
            items.last_mut()?
        }
        Value::Array(items) => {
            let index = key.parse::<usize>().ok().filter(|index| *index < items.len())?;
            if removes {
                return Some(items.remove(index));
            }
            &mut items[index]
        }
        Value::Object(fields) if removes => return fields.remove(key),
        Value::Object(fields) if !key.is_empty() => fields.entry(key).or_insert(Value::Null),
        _ => return None,
    };
    match rest {
        "" => Some(std::mem::replace(child, value)),
        _ => replace_field(child, rest, value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appends_to_lists_and_keeps_text_in_a_job_from_options() {
        let mut job = Document::from(json!({"apiVersion": "batch/v1", "kind": "Job"}));
        let overrides =
            ["nodeSelector.gpu=true", r#"volumes[-]={"name":"a"}"#, "volumes[-].name=1"]
                .map(|change| format!("job:spec.template.spec.{change}").parse().unwrap());
        apply([&mut job], &overrides).unwrap();
        assert_eq!(
            job.object["spec"]["template"]["spec"],
            json!({"nodeSelector": {"gpu": "true"}, "volumes": [{"name": "a"}, {"name": "1"}]})
        );
    }
}

//! Validates PriorityClasses.

use piecework_json::Value;

use crate::{
    admission::priority::{HIGHEST_USER_PRIORITY, SYSTEM_CLASSES, SYSTEM_PREFIX},
    meta,
    status::FieldError,
    validation::meta::{
        fields::{int, text},
        metadata::IMMUTABLE,
    },
};

/// Validates a PriorityClass. System names and values are reserved, and the value and preemption
/// policy are immutable.
pub fn validate(class: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let name = meta::name(class);
    let value = int(class, "value").unwrap_or(0);
    if name.starts_with(SYSTEM_PREFIX) {
        let problem = match SYSTEM_CLASSES.iter().find(|(system, _, _)| *system == name) {
            None => Some(format!("{name} is not a known system priority class")),
            Some((_, expected, _)) if *expected != value => {
                Some(format!("value of {name} PriorityClass must be {expected}"))
            }
            Some(_) if class["globalDefault"] == true => {
                Some(format!("globalDefault of {name} PriorityClass must be false"))
            }
            Some(_) => None,
        };
        if let Some(problem) = problem {
            let message = format!(
                "priority class names with 'system-' prefix are reserved for system use only. \
                 error: {problem}"
            );
            errors.push(FieldError::forbidden("metadata.name", message));
        }
    } else if value > HIGHEST_USER_PRIORITY {
        errors.push(FieldError::forbidden(
            "value",
            format!("maximum allowed value of a user defined priority is {HIGHEST_USER_PRIORITY}"),
        ));
    }
    let policy = text(class, "preemptionPolicy");
    if !matches!(policy, "" | "Never" | "PreemptLowerPriority") {
        errors.push(FieldError::not_supported(
            "preemptionPolicy",
            policy,
            &["PreemptLowerPriority", "Never"],
        ));
    }
    if let Some(old) = old {
        if old["value"] != class["value"] {
            errors.push(FieldError::forbidden("value", "may not be changed in an update."));
        }
        if old["preemptionPolicy"] != class["preemptionPolicy"] {
            errors.push(FieldError::invalid(
                "preemptionPolicy",
                class["preemptionPolicy"].clone(),
                IMMUTABLE,
            ));
        }
    }
}

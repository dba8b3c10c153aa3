//! Query options of writes (spec/api.md 6.1, 6.7).
//!
//! In: the query, and the User-Agent for want of a `fieldManager`. Out: `dryRun`, `fieldValidation`, `force` and the manager as values.
//! Never: a silently ignored value of a known option.

use http::{HeaderMap, header::USER_AGENT};
use piecework_api::{
    decode::FieldValidation,
    status::{FieldError, Status},
};

use crate::{error::Outcome, request::query::Query};

/// Longest `fieldManager`, in bytes (spec/api.md 6.10).
pub const MAX_FIELD_MANAGER: usize = 128;

/// Whether a patch is one of server-side apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// `fieldManager` is required, `force` allowed.
    Apply,
    Other,
}

#[derive(Debug, Clone)]
pub(crate) struct WriteOptions {
    pub(crate) dry_run: bool,
    pub(crate) validation: FieldValidation,
    /// Takes fields over that others own.
    pub(crate) force: bool,
    /// `fieldManager`; empty when it is not given.
    manager: String,
}

impl WriteOptions {
    /// Who owns what is written: `fieldManager`, else the User-Agent up to its first `/` (`kubectl` of `kubectl/v1.33.1 (linux/amd64)`).
    pub(crate) fn manager(&self, headers: &HeaderMap) -> String {
        if !self.manager.is_empty() {
            return self.manager.clone();
        }
        let text = headers.get(USER_AGENT).and_then(|value| value.to_str().ok()).unwrap_or("");
        let name: String = text.split('/').next().unwrap_or("").chars().filter(|c| !c.is_control()).take(MAX_FIELD_MANAGER).collect();
        if name.is_empty() { "unknown".to_owned() } else { name }
    }
}

/// Reads the options of a create or an update; `kind` is `CreateOptions` or `UpdateOptions`.
pub(crate) fn read(query: &Query, kind: &str) -> Outcome<WriteOptions> {
    read_for(query, kind, Mode::Other)
}

/// The same for a PATCH.
pub(crate) fn of_patch(query: &Query, mode: Mode) -> Outcome<WriteOptions> {
    read_for(query, "PatchOptions", mode)
}

fn read_for(query: &Query, kind: &str, mode: Mode) -> Outcome<WriteOptions> {
    let mut errors = Vec::new();
    let force = query.boolean("force");
    if mode == Mode::Other && force.is_some() && kind == "PatchOptions" {
        errors.push(FieldError::forbidden("force", "may not be specified for non-apply patch"));
    }
    let manager = query.get("fieldManager").unwrap_or("");
    if mode == Mode::Apply && manager.is_empty() {
        errors.push(FieldError::required("fieldManager", "is required for apply patch"));
    }
    if manager.len() > MAX_FIELD_MANAGER {
        errors.push(FieldError::too_long("fieldManager", MAX_FIELD_MANAGER));
    }
    for (position, character) in manager.char_indices().take(MAX_FIELD_MANAGER).filter(|(_, character)| character.is_control()) {
        let detail = format!("invalid character U+{:04X} (at position {position})", u32::from(character));
        errors.push(FieldError::invalid("fieldManager", manager, detail));
    }
    let dry_run = dry_run(&query.all("dryRun").collect::<Vec<_>>(), &mut errors);
    let validation = match query.text("fieldValidation") {
        None | Some("Warn") => FieldValidation::Warn,
        Some("Strict") => FieldValidation::Strict,
        Some("Ignore") => FieldValidation::Ignore,
        Some(other) => {
            errors.push(FieldError::not_supported("fieldValidation", other, &["", "Ignore", "Strict", "Warn"]));
            FieldValidation::Warn
        }
    };
    if !errors.is_empty() {
        return Err(Status::invalid_options(kind, errors).into());
    }
    Ok(WriteOptions { dry_run, validation, force: force.unwrap_or(false), manager: manager.to_owned() })
}

/// Only `All` is a value of `dryRun`; one that is not spoils them all.
pub(crate) fn dry_run(values: &[&str], errors: &mut Vec<FieldError>) -> bool {
    if values.iter().any(|value| *value != "All") {
        errors.push(FieldError::not_supported("dryRun", values.to_vec(), &["All"]));
    }
    !values.is_empty()
}

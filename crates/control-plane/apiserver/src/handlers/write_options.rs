//! Parses and validates the query options of writes: `dryRun`, `fieldValidation`, `force` and
//! `fieldManager` (spec/api.md 6.1, 6.7).

use http::{HeaderMap, header::USER_AGENT};
use piecework_api::{
    decode::FieldValidation,
    status::{FieldError, Status},
};

use crate::{error::ApiResult, request::query::Query};

/// Maximum length of `fieldManager` in bytes (spec/api.md 6.10).
pub const MAX_FIELD_MANAGER: usize = 128;

/// Distinguishes server-side apply from other writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteMode {
    /// `fieldManager` is required, `force` allowed.
    Apply,
    Other,
}

#[derive(Debug, Clone)]
pub(crate) struct WriteOptions {
    pub(crate) dry_run: bool,
    pub(crate) validation: FieldValidation,
    /// Takes ownership of fields that other managers own.
    pub(crate) force: bool,
    /// `fieldManager`; empty when it is not given.
    manager: String,
}

impl WriteOptions {
    /// Returns the field manager: `fieldManager`, or else the User-Agent up to its first `/`
    /// (`kubectl` for `kubectl/v1.33.1 (linux/amd64)`).
    pub(crate) fn resolve_manager(&self, headers: &HeaderMap) -> String {
        if !self.manager.is_empty() {
            return self.manager.clone();
        }
        let text = headers.get(USER_AGENT).and_then(|value| value.to_str().ok()).unwrap_or("");
        let name: String = text
            .split('/')
            .next()
            .unwrap_or("")
            .chars()
            .filter(|c| !c.is_control())
            .take(MAX_FIELD_MANAGER)
            .collect();
        if name.is_empty() { "unknown".to_owned() } else { name }
    }
}

/// Parses the options of a create or update. `kind` is `CreateOptions` or `UpdateOptions`.
pub(crate) fn parse(query: &Query, kind: &str) -> ApiResult<WriteOptions> {
    parse_with_mode(query, kind, WriteMode::Other)
}

/// Parses the options of a PATCH.
pub(crate) fn parse_patch(query: &Query, mode: WriteMode) -> ApiResult<WriteOptions> {
    parse_with_mode(query, "PatchOptions", mode)
}

fn parse_with_mode(query: &Query, kind: &str, mode: WriteMode) -> ApiResult<WriteOptions> {
    let mut errors = Vec::new();
    let force = query.parse_bool("force");
    if mode == WriteMode::Other && force.is_some() && kind == "PatchOptions" {
        errors.push(FieldError::forbidden("force", "may not be specified for non-apply patch"));
    }
    let manager = query.get("fieldManager").unwrap_or("");
    if mode == WriteMode::Apply && manager.is_empty() {
        errors.push(FieldError::required("fieldManager", "is required for apply patch"));
    }
    if manager.len() > MAX_FIELD_MANAGER {
        errors.push(FieldError::too_long("fieldManager", MAX_FIELD_MANAGER));
    }
    for (position, character) in manager
        .char_indices()
        .take(MAX_FIELD_MANAGER)
        .filter(|(_, character)| character.is_control())
    {
        let detail =
            format!("invalid character U+{:04X} (at position {position})", u32::from(character));
        errors.push(FieldError::invalid("fieldManager", manager, detail));
    }
    let dry_run = parse_dry_run(&query.get_all("dryRun").collect::<Vec<_>>(), &mut errors);
    let validation = match query.get_non_empty("fieldValidation") {
        None | Some("Warn") => FieldValidation::Warn,
        Some("Strict") => FieldValidation::Strict,
        Some("Ignore") => FieldValidation::Ignore,
        Some(other) => {
            errors.push(FieldError::not_supported(
                "fieldValidation",
                other,
                &["", "Ignore", "Strict", "Warn"],
            ));
            FieldValidation::Warn
        }
    };
    if !errors.is_empty() {
        return Err(Status::invalid_options(kind, errors).into());
    }
    Ok(WriteOptions {
        dry_run,
        validation,
        force: force.unwrap_or(false),
        manager: manager.to_owned(),
    })
}

/// Returns whether a dry run is requested. Any value other than `All` adds an error.
pub(crate) fn parse_dry_run(values: &[&str], errors: &mut Vec<FieldError>) -> bool {
    if values.iter().any(|value| *value != "All") {
        errors.push(FieldError::not_supported("dryRun", values.to_vec(), &["All"]));
    }
    !values.is_empty()
}

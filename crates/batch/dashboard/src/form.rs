//! Parses the fields of forms as the commands parse the options of the same name.

use std::fmt::Display;

use piecework_jobs::command::spec::{ExecutionSpec, parse_memory, parse_timeout};

use crate::ApiError;

/// Returns `None` for a blank field. The error is a 400 that starts with `name`.
pub(crate) fn parse_field<T, E: Display>(
    name: &str,
    text: &str,
    parse: impl Fn(&str) -> Result<T, E>,
) -> Result<Option<T>, ApiError> {
    let value = Some(text.trim()).filter(|text| !text.is_empty()).map(parse).transpose();
    value.map_err(|error| ApiError::bad_request(format!("{name}: {error}")))
}

/// Parses the fields that Submit and Rerun share.
pub(crate) fn parse_limits(
    cpus: &str,
    memory: &str,
    timeout: &str,
) -> Result<ExecutionSpec, ApiError> {
    Ok(ExecutionSpec {
        cpus: parse_field("cpus", cpus, str::parse)?,
        memory: parse_field("memory", memory, parse_memory)?,
        timeout: parse_field("timeout", timeout, parse_timeout)?,
        ..ExecutionSpec::default()
    })
}

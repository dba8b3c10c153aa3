//! PATCH, including server-side apply (spec/api.md 6.9, 6.10).
//!
//! On a write conflict the patch is reapplied to the latest stored object.

use axum::body::Body;
use piecework_api::{
    decode::{self, FieldValidation},
    kinds::Kind,
    meta,
    status::{FieldError, Status},
};
use piecework_json::Value;
use piecework_serving::{
    managed_fields,
    patch::{self, PatchType},
};

use super::{
    Exchange, create, object_view,
    write_options::{self, WriteMode, WriteOptions},
};
use crate::{
    codec::{
        body, duplicate_keys,
        negotiation::{self, Representation, ResponseShape},
        response::ApiResponse,
    },
    error::{ApiError, ApiResult},
    registry::update::{self, DesiredState, MAX_WRITE_RETRIES, WriteRequest},
    request::{path::ResourcePath, subresource::ObjectPart},
};

const PATCH_TYPES: &[&str] = &[
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
    "application/apply-patch+yaml",
];
const CUSTOM_PATCH_TYPES: &[&str] =
    &["application/json-patch+json", "application/merge-patch+json", APPLY];
pub(crate) const APPLY: &str = "application/apply-patch+yaml";

/// Maps a Content-Type to a patch type. Returns `None` for apply and unknown types.
fn parse_patch_type(media_type: &str) -> Option<PatchType> {
    match media_type {
        "application/json-patch+json" => Some(PatchType::Json),
        "application/merge-patch+json" => Some(PatchType::Merge),
        "application/strategic-merge-patch+json" => Some(PatchType::StrategicMerge),
        _ => None,
    }
}

pub(crate) async fn patch(
    exchange: &Exchange<'_>,
    path: &ResourcePath,
    name: &str,
    part: ObjectPart,
    content: Body,
) -> ApiResult<ApiResponse> {
    let kind = part.body_kind(&path.kind);
    let media_type = body::parse_media_type(&exchange.request.headers);
    let mode = if media_type == APPLY { WriteMode::Apply } else { WriteMode::Other };
    let representation =
        negotiation::select_representation(&exchange.request.headers, ResponseShape::Single)?;
    if path.kind.custom().is_some() && !CUSTOM_PATCH_TYPES.contains(&media_type.as_str()) {
        return Err(Status::unsupported_media_type(CUSTOM_PATCH_TYPES).into());
    }
    if mode == WriteMode::Other && parse_patch_type(&media_type).is_none() {
        return Err(Status::unsupported_media_type(PATCH_TYPES).into());
    }
    let options = write_options::parse_patch(&exchange.request.query, mode)?;
    let bytes = exchange.throttle.read_body(content).await?;
    let write = WriteRequest {
        kind: &path.kind,
        namespace: path.namespace.as_deref(),
        name,
        part,
        dry_run: options.dry_run,
        caller: &exchange.request.caller,
        origin: Some(exchange.request),
    };
    let Some(patch_type) = parse_patch_type(&media_type) else {
        return apply(exchange, &write, &options, representation, &bytes).await;
    };
    let (mut value, duplicates) = decode::parse_json(&bytes)?;
    if patch_type == PatchType::StrategicMerge {
        decode::normalize_integers(&mut value);
    }
    let mut field_warnings = Vec::new();
    let (object, warnings) = update::write(
        &exchange.state.registry,
        &write,
        Some(&options.resolve_manager(&exchange.request.headers)),
        |old| {
            let view = part.to_body(write.kind, old);
            let (affected, rest) = split(&view, patch_type, &value);
            let patched = patch::apply(kind.definition, affected, patch_type, value.clone())
                .map_err(ApiError::from)?;

            let mut decoded =
                decode::decode_object(kind, patched, duplicates.clone(), options.validation)
                    .map_err(|status| to_invalid_patch_status(kind, &value, status))?;
            field_warnings.clone_from(&decoded.warnings);
            join(&view, &mut decoded.object, rest);
            let object = object_view::to_object(&write, old, decoded.object)?;
            Ok(DesiredState {
                object,
                patch: value.clone(),
                warnings: decoded.warnings,
                applied: None,
            })
        },
    )
    .await
    .inspect_err(|_| exchange.add_error_warnings(&field_warnings))?;
    let body = object_view::render(exchange, &path.kind, part, &object, representation)?;
    Ok(ApiResponse::ok(body).with_warnings(warnings))
}

/// Converts a failure to decode the patched object into 422. The same error in a POST or PUT body
/// is 400.
fn to_invalid_patch_status(kind: &Kind, patch: &Value, status: Status) -> Status {
    let Some(reason) = decode::parse_error_detail(kind, &status.message) else {
        return status;
    };
    Status::invalid_for_kind(
        "",
        "",
        "",
        vec![FieldError::invalid("patch", patch.to_string(), reason)],
    )
}

/// Splits `old` into the top-level fields that the patch can affect and the names of the rest.
///
/// Patching and decoding a Pod's spec for a status change would double the cost of the write. JSON
/// Patches and patches with top-level directives get the whole object.
fn split<'a>(old: &'a Value, patch_type: PatchType, patch: &Value) -> (Value, Vec<&'a str>) {
    let (Some(fields), Some(patch)) = (old.as_object(), patch.as_object()) else {
        return (old.clone(), Vec::new());
    };
    if patch_type == PatchType::Json || patch.keys().any(|name| name.starts_with('$')) {
        return (old.clone(), Vec::new());
    }
    let is_affected =
        |name: &str| matches!(name, "apiVersion" | "kind" | "metadata") || patch.contains_key(name);
    let part = fields
        .iter()
        .filter(|(name, _)| is_affected(name))
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect();
    (
        Value::Object(part),
        fields.keys().map(|name| name.as_str()).filter(|name| !is_affected(name)).collect(),
    )
}

/// Restores the fields that `split` left out.
fn join(old: &Value, patched: &mut Value, rest: Vec<&str>) {
    let Some(fields) = patched.as_object_mut() else { return };
    fields.extend(rest.into_iter().map(|name| (name, old[name].clone())));
}

/// Performs a server-side apply, creating the object if it does not exist.
async fn apply(
    exchange: &Exchange<'_>,
    write: &WriteRequest<'_>,
    options: &WriteOptions,
    representation: Representation,
    bytes: &[u8],
) -> ApiResult<ApiResponse> {
    let kind = write.kind;
    let manager = options.resolve_manager(&exchange.request.headers);
    let (config, config_warnings) = decode_apply_config(write, options, bytes)?;
    for _ in 0..=MAX_WRITE_RETRIES {
        let result = update::write(&exchange.state.registry, write, Some(&manager), |old| {
            let time = exchange.state.storage.format_now();
            let author = write.author(&manager, &time);
            let applied = managed_fields::apply(kind, Some(old), &config, &author, options.force)?;
            // The name, UID and resource version are checked as for any other update.
            Ok(DesiredState {
                object: applied.object.clone(),
                patch: config.clone(),
                warnings: Vec::new(),
                applied: Some(applied),
            })
        })
        .await;
        let missing = matches!(&result, Err(error) if error.has_reason("NotFound"));
        if !missing || write.part != ObjectPart::Main {
            let (object, warnings) = result?;
            let body = object_view::render(exchange, kind, write.part, &object, representation)?;
            return Ok(ApiResponse::ok(body)
                .with_warnings(config_warnings)
                .with_warnings(warnings));
        }
        if !meta::uid(&config).is_empty() {
            let reason = format!(
                "uid mismatch: the provided object specified uid {}, and no existing object was \
                 found",
                meta::uid(&config)
            );
            return Err(Status::conflict(kind, write.name, &reason).into());
        }
        match create::create_on_apply(exchange, write, &config, options).await {
            Ok((object, warnings)) => {
                let body =
                    object_view::render(exchange, kind, write.part, &object, representation)?;
                return Ok(ApiResponse::created(body)
                    .with_warnings(config_warnings)
                    .with_warnings(warnings));
            }
            // A concurrent request created the object, so retry as an update.
            Err(error) if error.has_reason("AlreadyExists") => {}
            Err(failure) => return Err(failure),
        }
    }
    Err(Status::object_modified(kind, write.name).into())
}

/// Decodes an apply body and returns it with any warnings. Unlike in other writes, unknown fields
/// are always an error.
fn decode_apply_config(
    write: &WriteRequest<'_>,
    options: &WriteOptions,
    bytes: &[u8],
) -> ApiResult<(Value, Vec<String>)> {
    let kind = write.part.body_kind(write.kind);
    // kubectl sends JSON with the YAML content type.
    let (mut value, mut duplicates) = match decode::parse_json(bytes) {
        Ok(parsed) => parsed,
        Err(_) => body::parse_yaml_body(bytes)?,
    };
    decode::normalize_integers(&mut value);
    let version = value["apiVersion"].as_str().unwrap_or("");
    let kind_name = value["kind"].as_str().unwrap_or("");
    if version.is_empty() || kind_name.is_empty() {
        let slash = if version.contains('/') { "" } else { "/" };
        return Err(Status::bad_request(format!(
            "invalid object type: {slash}{version}, Kind={kind_name}"
        ))
        .into());
    }
    if value["metadata"]["managedFields"].as_array().is_some_and(|list| !list.is_empty()) {
        return Err(Status::bad_request("metadata.managedFields must be nil").into());
    }
    if meta::name(&value).is_empty()
        && let Some(map) = value.as_object_mut()
    {
        let metadata = map.get_or_insert_with("metadata", || Value::Object(Default::default()));
        if let Some(metadata) = metadata.as_object_mut() {
            metadata.insert("name", write.name.into());
        }
    }
    let mut located = Vec::new();
    if !duplicates.is_empty() && options.validation != FieldValidation::Ignore {
        located = duplicate_keys::describe(&String::from_utf8_lossy(bytes));
        // Duplicates without a line, such as aliases, are still reported by their path.
        duplicates.retain(|_| located.is_empty());
    }
    // The unknown fields of a custom object get the same error in every mode.
    let mode = if kind.custom().is_some() && duplicates.is_empty() {
        FieldValidation::Ignore
    } else {
        options.validation
    };
    let decoded = decode::decode_apply_configuration(kind, value, duplicates, mode)?;
    if !decoded.unknown.is_empty() {
        let errors: Vec<String> = decoded
            .unknown
            .iter()
            .map(|path| format!(".{path}: field not declared in schema"))
            .collect();
        return Err(managed_fields::typed_patch_error(kind, &decoded.object, &errors).into());
    }
    if options.validation == FieldValidation::Strict && !located.is_empty() {
        let message = format!(
            "error strict decoding YAML: error converting YAML to JSON: yaml: unmarshal errors:\n  \
             {}",
            located.join("\n  ")
        );
        return Err(Status::bad_request(message).into());
    }
    Ok((object_view::to_configuration(write, decoded.object), [decoded.warnings, located].concat()))
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    #[test]
    fn split_and_join_preserve_unpatched_fields() {
        let old = json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": "p"},
            "spec": {"a": 1},
            "status": {"phase": "Pending"},
        });
        // (patch type, patch, number of affected fields)
        let rows = [
            (PatchType::StrategicMerge, json!({"status": {"phase": "Running"}}), 4),
            (PatchType::Merge, json!({"metadata": {"labels": {"a": "b"}}}), 3),
            (PatchType::Merge, json!({"data": {}}), 3),
            (PatchType::StrategicMerge, json!({"$retainKeys": ["status"], "status": {}}), 5),
            (PatchType::Json, json!([]), 5),
        ];
        for (patch_type, patch, count) in rows {
            let (mut object, rest) = split(&old, patch_type, &patch);
            assert_eq!(object.as_object().map(|fields| fields.len()), Some(count), "{patch}");
            join(&old, &mut object, rest);
            assert_eq!(object, old, "{patch}");
        }
    }
}

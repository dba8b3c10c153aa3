//! PATCH (spec/api.md 6.9, 6.10).
//!
//! In: a patch and its type. Out: the patched object as stored. Never: a patch of a state other than the one it is stored over.

use axum::body::Body;
use piecework_api::{
    decode::{self, FieldValidation},
    kinds::Kind,
    managed_fields, meta,
    patch::{self, PatchType},
    status::{FieldError, Status},
};
use piecework_json::Value;

use super::{
    Exchange, create,
    write_options::{self, Mode, WriteOptions},
};
use crate::{
    codec::{
        body,
        negotiation::{self, Representation, Shape},
        render,
        response::Answer,
    },
    error::{Failure, Outcome},
    registry::update::{self, MAX_WRITE_RETRIES, Wanted, Write},
    request::{path::ResourcePath, subresource::Part},
};

const PATCH_TYPES: &[&str] = &[
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
    "application/apply-patch+yaml",
];
pub(crate) const APPLY: &str = "application/apply-patch+yaml";

/// The type by Content-Type, except apply.
fn patch_type(media_type: &str) -> Option<PatchType> {
    match media_type {
        "application/json-patch+json" => Some(PatchType::Json),
        "application/merge-patch+json" => Some(PatchType::Merge),
        "application/strategic-merge-patch+json" => Some(PatchType::StrategicMerge),
        _ => None,
    }
}

pub(crate) async fn patch(exchange: &Exchange<'_>, path: &ResourcePath, name: &str, part: Part, content: Body) -> Outcome<Answer> {
    let kind = path.kind;
    let media_type = body::media_type(&exchange.request.headers);
    let mode = if media_type == APPLY { Mode::Apply } else { Mode::Other };
    let representation = negotiation::representation(&exchange.request.headers, Shape::One)?;
    if mode == Mode::Other && patch_type(&media_type).is_none() {
        return Err(Status::unsupported_media_type(PATCH_TYPES).into());
    }
    let options = write_options::of_patch(&exchange.request.query, mode)?;
    let bytes = exchange.throttle.read(content).await?;
    let write = Write { kind, namespace: path.namespace.as_deref(), name, part, dry_run: options.dry_run, by: &exchange.request.caller };
    let Some(patch_type) = patch_type(&media_type) else {
        return apply(exchange, &write, &options, representation, &bytes).await;
    };
    let (mut value, duplicates) = decode::parse_json(&bytes)?;
    if patch_type == PatchType::StrategicMerge {
        decode::whole_numbers(&mut value);
    }
    let (object, warnings) = update::write(&exchange.state.registry, &write, Some(&options.manager(&exchange.request.headers)), |old| {
        let (named, rest) = split(old, patch_type, &value);
        let patched = patch::apply(kind.definition, named, patch_type, value.clone()).map_err(Failure::from)?;

        let mut decoded =
            decode::object(kind, patched, duplicates.clone(), options.validation).map_err(|status| misfit(kind, &value, status))?;
        join(old, &mut decoded.object, rest);
        Ok(Wanted { object: decoded.object, warnings: decoded.warnings, applied: None })
    })
    .await?;
    let body = render::stored(&exchange.state.storage.clock, kind, &object, representation, &exchange.request.query)?;
    Ok(Answer::ok(body).warned(warnings))
}

/// 422 for a patch whose result is no object of the kind. The same fault in a body of POST or PUT is 400.
fn misfit(kind: &Kind, patch: &Value, status: Status) -> Status {
    let Some((_, why)) = status.message.split_once(&format!(" cannot be handled as a {}: ", kind.kind)) else { return status };
    Status::invalid_of("", "", "", vec![FieldError::invalid("patch", patch.to_string(), why)])
}

/// The fields of the stored object that a patch can change, and those that stay as they are: to patch and decode a Pod's specification for
/// the sake of its status would double the cost of the write. The first part is the whole object where the patch speaks of more than fields
/// by their names.
fn split<'a>(old: &'a Value, patch_type: PatchType, patch: &Value) -> (Value, Vec<&'a str>) {
    let (Some(fields), Some(patch)) = (old.as_object(), patch.as_object()) else { return (old.clone(), Vec::new()) };
    if patch_type == PatchType::Json || patch.keys().any(|name| name.starts_with('$')) {
        return (old.clone(), Vec::new());
    }
    let named = |name: &str| matches!(name, "apiVersion" | "kind" | "metadata") || patch.contains_key(name);
    let part = fields.iter().filter(|(name, _)| named(name)).map(|(name, value)| (name.clone(), value.clone())).collect();
    (Value::Object(part), fields.keys().map(|name| name.as_str()).filter(|name| !named(name)).collect())
}

/// Adds the fields that stay as they are.
fn join(old: &Value, patched: &mut Value, rest: Vec<&str>) {
    let Some(fields) = patched.as_object_mut() else { return };
    fields.extend(rest.into_iter().map(|name| (name, old[name].clone())));
}

/// Server-side apply: creates what does not exist.
async fn apply(
    exchange: &Exchange<'_>,
    write: &Write<'_>,
    options: &WriteOptions,
    representation: Representation,
    bytes: &[u8],
) -> Outcome<Answer> {
    let kind = write.kind;
    let manager = options.manager(&exchange.request.headers);
    let (config, config_warnings) = configuration(write, options, bytes)?;
    for _ in 0..=MAX_WRITE_RETRIES {
        let written = update::write(&exchange.state.registry, write, Some(&manager), |old| {
            let time = exchange.state.storage.time();
            let author = write.author(&manager, &time);
            let applied = managed_fields::apply(kind, Some(old), &config, &author, options.force)?;
            // What the configuration says about identity and version is checked like that of any other update.
            Ok(Wanted { object: applied.object.clone(), warnings: Vec::new(), applied: Some(applied) })
        })
        .await;
        let missing = matches!(&written, Err(Failure::Status(status)) if status.code == 404);
        if !missing || write.part != Part::Main {
            let (object, warnings) = written?;
            let body = render::stored(&exchange.state.storage.clock, kind, &object, representation, &exchange.request.query)?;
            return Ok(Answer::ok(body).warned(config_warnings).warned(warnings));
        }
        if !meta::uid(&config).is_empty() {
            let why = format!("uid mismatch: the provided object specified uid {}, and no existing object was found", meta::uid(&config));
            return Err(Status::conflict(kind, write.name, &why).into());
        }
        match create::applied(exchange, write, &config, options).await {
            Ok((object, warnings)) => {
                let body = render::stored(&exchange.state.storage.clock, kind, &object, representation, &exchange.request.query)?;
                return Ok(Answer::created(body).warned(config_warnings).warned(warnings));
            }
            // Somebody else was faster: merge with theirs.
            Err(Failure::Status(status)) if status.reason == "AlreadyExists" => {}
            Err(failure) => return Err(failure),
        }
    }
    Err(Status::object_modified(kind, write.name).into())
}

/// The decoded body of an apply, and warnings about it. Unlike with other writes, a field that the schema does not have is always an error.
fn configuration(write: &Write<'_>, options: &WriteOptions, bytes: &[u8]) -> Outcome<(Value, Vec<String>)> {
    let kind: &Kind = write.kind;
    // kubectl sends JSON under the name of YAML.
    let (mut value, duplicates) = match decode::parse_json(bytes) {
        Ok(parsed) => parsed,
        Err(_) => body::yaml(bytes)?,
    };
    decode::whole_numbers(&mut value);
    let (version, kind_name) = (value["apiVersion"].as_str().unwrap_or(""), value["kind"].as_str().unwrap_or(""));
    if version.is_empty() || kind_name.is_empty() {
        let slash = if version.contains('/') { "" } else { "/" };
        return Err(Status::bad_request(format!("invalid object type: {slash}{version}, Kind={kind_name}")).into());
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
    let decoded = decode::configuration(kind, value, duplicates, options.validation)?;
    if options.validation != FieldValidation::Strict && !decoded.unknown.is_empty() {
        let faults: Vec<String> = decoded.unknown.iter().map(|path| format!(".{path}: field not declared in schema")).collect();
        return Err(managed_fields::untyped(kind, &decoded.object, &faults).into());
    }
    Ok((decoded.object, decoded.warnings))
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    #[test]
    fn what_a_patch_does_not_name_stays() {
        let old = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {"a": 1}, "status": {"phase": "Pending"}});
        // (patch, fields that take part)
        let rows = [
            (PatchType::StrategicMerge, json!({"status": {"phase": "Running"}}), 4),
            (PatchType::Merge, json!({"metadata": {"labels": {"a": "b"}}}), 3),
            (PatchType::Merge, json!({"data": {}}), 3),
            (PatchType::StrategicMerge, json!({"$retainKeys": ["status"], "status": {}}), 5),
            (PatchType::Json, json!([]), 5),
        ];
        for (patch_type, patch, count) in rows {
            let (mut whole, rest) = split(&old, patch_type, &patch);
            assert_eq!(whole.as_object().map(|fields| fields.len()), Some(count), "{patch}");
            join(&old, &mut whole, rest);
            assert_eq!(whole, old, "{patch}");
        }
    }
}

//! Converts objects to the version that a webhook asks for, and its result back.

use piecework_api::{
    autoscaler,
    decode::{self, FieldValidation},
    defaults, events,
    kinds::{self, Kind},
    status::Status,
    validation,
};
use piecework_json::Value;
use piecework_serving::webhook::{AdmissionRequest, GroupVersion, Operation};

use crate::{
    error::ApiResult,
    storage::{Storage, conversion, keys},
    strategy::KindStrategy,
};

/// Returns the version of `kind`, followed by all in which its objects exist.
pub(super) fn list(kind: &Kind) -> Vec<GroupVersion> {
    let mut versions = vec![GroupVersion::from(kind)];
    if let Some(definition) = kind.custom_definition() {
        versions.extend(definition.versions.iter().map(|version| GroupVersion {
            group: definition.group.clone(),
            version: version.name.clone(),
        }));
    } else if KindStrategy::for_kind(kind).converted_on_read {
        let is_equivalent = |other: &&Kind| {
            other.plural == kind.plural
                && keys::build_prefix(other, None) == keys::build_prefix(kind, None)
        };
        versions.extend(kinds::kinds().iter().filter(is_equivalent).map(GroupVersion::from));
    }
    versions
}

/// Converts a decoded object to `target`. Null and the bodies of subresources have no versions.
pub(super) async fn convert(
    storage: &Storage,
    request: &AdmissionRequest<'_>,
    mut object: Value,
    target: &GroupVersion,
) -> ApiResult<Value> {
    let api_version = object["apiVersion"].as_str().unwrap_or_default();
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    if object.is_null()
        || request.find_body_kind().is_some()
        || (group == target.group && version == target.version)
    {
        return Ok(object);
    }
    if request.kind.custom().is_some() {
        let converted = conversion::convert(storage, request.kind, vec![object], &target.version);
        return Ok(Box::pin(converted).await?.pop().unwrap_or_default());
    }
    match target.group.as_str() {
        autoscaler::GROUP => autoscaler::convert(&mut object, &target.version),
        events::GROUP => object = events::to_events_v1(object),
        _ if events::is_events_v1(&object) => object = events::to_core(object),
        _ => {}
    }
    Ok(object)
}

/// Decodes and defaults an object that a webhook has patched in the version `source`.
pub(super) async fn restore(
    storage: &Storage,
    request: &AdmissionRequest<'_>,
    mut object: Value,
    source: &GroupVersion,
) -> ApiResult<Value> {
    if request.operation == Operation::Connect {
        return Ok(object);
    }
    if let Some((group, version, kind)) = request.find_body_kind() {
        let package = if group.is_empty() { "core" } else { group.trim_end_matches(".k8s.io") };
        let definition = format!("io.k8s.api.{package}.{version}.{kind}");
        return Ok(decode::decode_by_definition(&definition, object, FieldValidation::Ignore)?);
    }
    let requested = GroupVersion::from(request.kind);
    if *source != requested {
        if let Some(kind) = kinds::by_resource(&source.group, &source.version, &request.kind.plural)
        {
            object = decode_as(kind, object)?;
        }
        object = convert(storage, request, object, &requested).await?;
    }
    decode_as(request.kind, object)
}

fn decode_as(kind: &Kind, object: Value) -> ApiResult<Value> {
    let mut object =
        decode::decode_object(kind, object, Vec::new(), FieldValidation::Ignore)?.object;
    // Defaults would multiply the size of a very long list.
    if let Some(excess) = validation::check_list_limits(kind, &object, None) {
        return Err(Status::bad_request(excess.to_string()).into());
    }
    defaults::apply(kind, &mut object);
    Ok(object)
}

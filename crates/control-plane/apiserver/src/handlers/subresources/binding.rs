//! Serves `pods/binding` and POST of `bindings` (spec/api.md 6.11). A Pod can be bound only once.

use axum::body::Body;
use piecework_api::{
    decode::{self, FieldValidation},
    kinds::{self, Kind},
    meta,
    status::{FieldError, Status},
    validation,
};
use piecework_json::{Value, json};
use piecework_serving::webhook::Operation;
use piecework_store::{Error as StoreError, Expect, Op, Transaction};

use super::admission::admit;
use crate::{
    admission::topology_labels,
    batch::admission::submitter,
    codec::{body, response::ApiResponse},
    error::ApiResult,
    handlers::{Exchange, HandlerState, write_options},
    registry::{
        create,
        update::{self, MAX_WRITE_RETRIES},
    },
    storage::keys,
};

pub(crate) async fn bind(
    exchange: &Exchange<'_>,
    namespace: &str,
    resource: &Kind,
    pod: Option<&str>,
    content: Body,
) -> ApiResult<ApiResponse> {
    let options = write_options::parse(&exchange.request.query, "CreateOptions")?;
    let bytes = exchange.throttle.read_body(content).await?;
    let (binding, _) = body::parse(&exchange.request.headers, &bytes)?;
    let binding = decode::decode_by_definition(
        "io.k8s.api.core.v1.Binding",
        binding,
        FieldValidation::Ignore,
    )?;
    let Some(kind) = kinds::by_kind("v1", "Pod") else {
        return Err(crate::error::ApiError::PageNotFound);
    };
    let subresource = if pod.is_some() { "binding" } else { "" };
    let target = (resource, subresource, namespace, pod.unwrap_or_default());
    let binding = admit(exchange, Operation::Create, target, options.dry_run, binding).await?;
    let name = match (pod, meta::name(&binding)) {
        (Some(pod), "") => pod,
        (Some(pod), body_name) => {
            create::check_name(body_name, pod)?;
            pod
        }
        (None, body_name) => body_name,
    };
    create::check_namespace(kind, Some(namespace), &binding)?;
    let target = parse_target(name, &binding)?;
    assign(exchange.state, kind, namespace, name, target, &binding, options.dry_run).await?;
    let status = piecework_json::to_value(Status::ok(201))
        .map_err(|error| Status::internal(error.to_string()))?;
    Ok(ApiResponse::created(status))
}

fn parse_target<'a>(name: &str, binding: &'a Value) -> ApiResult<&'a str> {
    let target = &binding["target"];
    let mut errors = Vec::new();
    if !matches!(target["kind"].as_str(), None | Some("" | "Node")) {
        errors.push(FieldError::not_supported(
            "target.kind",
            target["kind"].clone(),
            &["Node", "<empty>"],
        ));
    }
    let node = target["name"].as_str().unwrap_or("");
    if node.is_empty() {
        errors.push(FieldError::required("target.name", ""));
    }
    if errors.is_empty() {
        Ok(node)
    } else {
        Err(Status::invalid_for_kind("", "Binding", name, errors).into())
    }
}

async fn assign(
    state: &HandlerState,
    kind: &Kind,
    namespace: &str,
    name: &str,
    node: &str,
    binding: &Value,
    dry_run: bool,
) -> ApiResult<()> {
    let key = keys::build_key(kind, Some(namespace), name);
    // Run both reads concurrently, since each is a round trip with etcd.
    let (read_result, labels) = tokio::join!(
        state.storage.store.get(&key),
        topology_labels::read_from_node(&state.storage, node)
    );
    let mut entry = read_result?.0;
    let labels = labels?;
    for _ in 0..=MAX_WRITE_RETRIES {
        let Some(current) = entry else { return Err(Status::not_found(kind, name).into()) };
        let stored = state.storage.cache.get(kind, &current)?;
        let mut pod = stored.object.clone();
        update::check_uid(kind, name, meta::uid(binding), meta::uid(&pod))?;
        if let Some(reason) = find_binding_conflict(&pod) {
            return Err(Status::conflict(kind, name, &reason).into());
        }
        set_node(&mut pod, node, binding, &state.storage.format_now());
        submitter::preserve(kind, &mut pod, &stored.object);
        let adds_metadata =
            ["labels", "annotations"].iter().any(|field| binding["metadata"][*field].is_object());
        let errors = if adds_metadata {
            validation::validate_binding_update(&pod, &stored.object)
        } else {
            Vec::new()
        };
        if !errors.is_empty() {
            return Err(Status::invalid_for_kind("", "Binding", name, errors).into());
        }
        topology_labels::copy(&labels, &mut pod);
        let value = keys::encode(&pod);
        let value =
            if adds_metadata { keys::check_size(value, current.value.len())? } else { value };
        if dry_run {
            return Ok(());
        }
        let op = Op::Put {
            key: key.as_str().into(),
            expect: Expect::Revision(current.mod_revision),
            value: value.clone(),
        };
        let pending = state.storage.cache.begin_write(kind, &value, pod);
        match state.storage.store.commit(Transaction { ops: vec![op], relaxed: false }).await {
            Ok(committed) => {
                pending.confirm(&key, committed.revision);
                return Ok(());
            }
            Err(StoreError::Conflict { actual, .. }) => entry = actual,
            Err(error) => return Err(error.into()),
        }
    }
    Err(Status::object_modified(kind, name).into())
}

/// Returns the reason the Pod cannot be bound, if any.
fn find_binding_conflict(pod: &Value) -> Option<String> {
    let name = meta::name(pod);
    let assigned = pod["spec"]["nodeName"].as_str().unwrap_or("");
    if meta::is_deleting(pod) {
        Some(format!("pod {name} is being deleted, cannot be assigned to a host"))
    } else if !assigned.is_empty() {
        Some(format!("pod {name} is already assigned to node {assigned:?}"))
    } else if pod["spec"]["schedulingGates"].as_array().is_some_and(|gates| !gates.is_empty()) {
        Some(format!("pod {name} has non-empty .spec.schedulingGates"))
    } else {
        None
    }
}

fn set_node(pod: &mut Value, node: &str, binding: &Value, now: &str) {
    pod["spec"]["nodeName"] = json!(node);
    for field in ["labels", "annotations"] {
        for (key, value) in binding["metadata"][field].as_object().into_iter().flatten() {
            pod["metadata"][field][key.as_str()] = value.clone();
        }
    }
    let condition = json!({
        "type": "PodScheduled",
        "status": "True",
        "lastProbeTime": null,
        "lastTransitionTime": now,
    });
    let mut conditions: Vec<Value> =
        pod["status"]["conditions"].as_array().cloned().unwrap_or_default();
    conditions.retain(|condition| condition["type"] != "PodScheduled");
    conditions.push(condition);
    pod["status"]["conditions"] = Value::Array(conditions);
}

//! Calls admission webhooks for the subresources whose body is never stored.

use piecework_api::{kinds::Kind, status::Status};
use piecework_json::{Value, json};
use piecework_serving::webhook::{AdmissionRequest, Operation};

use crate::{
    admission::webhooks,
    error::ApiResult,
    handlers::Exchange,
    request::{path::ResourcePath, query::Query},
};

const STREAM_FLAGS: [&str; 4] = ["stdin", "stdout", "stderr", "tty"];

/// The resource, subresource, namespace and name in a URL.
type Target<'a> = (&'a Kind, &'a str, &'a str, &'a str);

/// Returns `body` as the webhooks have changed it.
pub(super) async fn admit(
    exchange: &Exchange<'_>,
    operation: Operation,
    (kind, subresource, namespace, name): Target<'_>,
    dry_run: bool,
    mut body: Value,
) -> ApiResult<Value> {
    // The handler's own reads share this round trip to etcd.
    exchange.state.storage.store.revision().await?;
    let request = AdmissionRequest { operation, kind, subresource, namespace, name, dry_run };
    let admission = &exchange.state.registry.admission;
    let Some(chain) = webhooks::select(admission, Some(exchange.request), request).await? else {
        return Ok(body);
    };
    let (group, version, body_kind) =
        request.find_body_kind().unwrap_or((&*kind.group, &*kind.version, &*kind.kind));
    body["apiVersion"] = Value::from(format!("{group}/{version}").trim_start_matches('/'));
    body["kind"] = Value::from(body_kind);
    // A connection has no seat, so it counts as a stream while it waits.
    let mut _stream = None;
    if operation == Operation::Connect {
        _stream = exchange.throttle.open_stream()?;
    } else if body["metadata"]["namespace"].is_null() {
        body["metadata"]["namespace"] = Value::from(namespace);
    }
    Box::pin(chain.admit(&mut body, &Value::Null)).await?;
    Ok(body)
}

fn build_stream_options(query: &Query) -> Value {
    let ports = query.get_all("ports").flat_map(|ports| ports.split(','));
    let ports: Value =
        ports.map(|port| port.parse::<u16>().map_or(json!(port), Value::from)).collect();
    let command: Value = query.get_all("command").collect();
    let mut options =
        json!({"command": command, "container": query.get_non_empty("container"), "ports": ports});
    for flag in STREAM_FLAGS {
        options[flag] = Value::from(query.is_enabled(flag).then_some(true));
    }
    if let Some(fields) = options.as_object_mut() {
        fields.retain(|_, value| !value.is_null() && !value.as_array().is_some_and(Vec::is_empty));
    }
    options
}

/// Admits an exec, attach or port-forward request, and returns the options to use for it.
pub(super) async fn admit_stream(exchange: &Exchange<'_>, target: Target<'_>) -> ApiResult<Query> {
    let options = build_stream_options(&exchange.request.query);
    let options = admit(exchange, Operation::Connect, target, false, options).await?;
    let mut query = Query::default();
    for (key, value) in options.as_object().into_iter().flatten() {
        let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        for item in items.iter().filter(|item| !item.is_null()) {
            query.append(key, item.as_str().map_or_else(|| item.to_string(), str::to_owned));
        }
    }
    Ok(query)
}

/// Admits a proxy request. `suffix` is the percent-encoded path at its destination.
pub(super) async fn admit_proxy(
    exchange: &Exchange<'_>,
    path: &ResourcePath,
    suffix: &str,
) -> ApiResult<()> {
    let [namespace, name] = [&path.namespace, &path.name].map(|part| part.as_deref().unwrap_or(""));
    let options = json!({"path": percent_encoding::percent_decode_str(suffix).decode_utf8_lossy()});
    let target = (&*path.kind, "proxy", namespace, name);
    if admit(exchange, Operation::Connect, target, false, options.clone()).await?["path"]
        != options["path"]
    {
        return Err(
            Status::internal("a webhook must not change the path of a proxy request").into()
        );
    }
    Ok(())
}

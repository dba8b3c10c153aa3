//! POST of `serviceaccounts/NAME/token` (spec/api.md 6.11).
//!
//! In: a TokenRequest. Out: the same with a token and the time of its end. Never: a token bound to an object that is not there, or to a Pod
//! that runs as another account.

use axum::body::Body;
use jiff::SignedDuration;
use piecework_api::{
    decode::{self, FieldValidation},
    kinds::{self, Kind},
    meta,
    status::{FieldError, Status},
    strategy,
};
use piecework_json::{Value, json};

use crate::{
    admission::token_volume::POD_TOKEN_SECONDS,
    authn::tokens::{
        ISSUER,
        claims::{Kubernetes, Object},
        issue::{MAX_EXPIRATION_SECONDS, issue},
    },
    authz::nodes,
    codec::{body, response::Answer},
    error::{Failure, Outcome},
    handlers::{Exchange, write_options},
    registry::create,
    storage::{Storage, lookup},
};

const DEFINITION: &str = "io.k8s.api.authentication.v1.TokenRequest";
/// Validity of a token when the request says nothing, in seconds.
const DEFAULT_EXPIRATION_SECONDS: i64 = 3600;
/// Shortest validity, in seconds.
const MIN_EXPIRATION_SECONDS: i64 = 600;
/// How long the token of a Pod's own volume is really accepted, in seconds: a year, as upstream. Many programs read the file only once, and
/// their Pod runs on. It ends with the Pod in any case.
const POD_TOKEN_ACCEPTED_SECONDS: i64 = 365 * 24 * 3600;

pub(crate) async fn create(
    exchange: &Exchange<'_>,
    accounts: &'static Kind,
    namespace: &str,
    name: &str,
    content: Body,
) -> Outcome<Answer> {
    write_options::read(&exchange.request.query, "CreateOptions")?;
    let bytes = exchange.throttle.read(content).await?;
    let (value, _) = body::parse(&exchange.request.headers, &bytes)?;
    let request = decode::by_definition(DEFINITION, value, FieldValidation::Ignore)?;
    create::check_namespace(accounts, Some(namespace), &request)?;
    let written = meta::name(&request);
    if !matches!(written, "" | "-") && written != name {
        return Err(invalid(name, FieldError::invalid("metadata.name", written, "must match the service account name if specified")));
    }
    let state = exchange.state;
    let account = lookup::stored(&state.storage, accounts, Some(namespace), name).await?;
    let seconds = request["spec"]["expirationSeconds"].as_i64().unwrap_or(DEFAULT_EXPIRATION_SECONDS);
    check_expiration(seconds)?;
    let mut private = Kubernetes {
        namespace: namespace.to_owned(),
        node: None,
        pod: None,
        secret: None,
        serviceaccount: Object { name: name.to_owned(), uid: meta::uid(&account.object).to_owned() },
    };
    let reference = &request["spec"]["boundObjectRef"];
    nodes::may_request_token(&exchange.request.caller, accounts, name, reference)?;
    if reference.is_object() {
        bind(exchange, accounts, name, &request["spec"], &mut private).await?;
    }
    let mut audiences: Vec<String> =
        request["spec"]["audiences"].as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect();
    if audiences.is_empty() {
        audiences.push(ISSUER.to_owned());
    }
    let now = state.storage.now();
    // The answer names the early end, as upstream: who keeps to it is never late.
    let of_volume = private.pod.is_some() && seconds == POD_TOKEN_SECONDS && audiences == [ISSUER];
    let token = issue(&state.authenticator, private, audiences.clone(), if of_volume { POD_TOKEN_ACCEPTED_SECONDS } else { seconds }, now)?;
    let mut spec = json!({"audiences": audiences, "expirationSeconds": seconds, "boundObjectRef": reference});
    if !reference.is_object() {
        spec["boundObjectRef"] = Value::Null;
    }
    Ok(Answer::created(json!({
        "kind": "TokenRequest", "apiVersion": "authentication.k8s.io/v1",
        "metadata": {"name": name, "namespace": namespace, "creationTimestamp": strategy::time(now)},
        "spec": spec, "status": {"token": token, "expirationTimestamp": strategy::time(now + SignedDuration::from_secs(seconds))},
    })))
}

fn check_expiration(seconds: i64) -> Outcome<()> {
    let why = if seconds < MIN_EXPIRATION_SECONDS {
        "may not specify a duration less than 10 minutes"
    } else if seconds > MAX_EXPIRATION_SECONDS {
        "may not specify a duration larger than 2^32 seconds"
    } else {
        return Ok(());
    };
    Err(invalid("", FieldError::invalid("spec.expirationSeconds", seconds, why)))
}

fn invalid(name: &str, error: FieldError) -> Failure {
    Status::invalid_of("authentication.k8s.io", "TokenRequest", name, vec![error]).into()
}

/// The kinds that `spec.boundObjectRef` may name.
#[derive(PartialEq, Eq)]
enum BoundKind {
    Node,
    Pod,
    Secret,
}

/// Fills in the object that the token is to live and die with.
async fn bind(exchange: &Exchange<'_>, accounts: &Kind, account: &str, spec: &Value, private: &mut Kubernetes) -> Outcome<()> {
    let (state, reference) = (exchange.state, &spec["boundObjectRef"]);
    let namespace = private.namespace.clone();
    let text = |field: &str| reference[field].as_str().unwrap_or("");
    let (kind, name, uid) = (text("kind"), text("name"), text("uid"));
    let (group, version) = text("apiVersion").split_once('/').unwrap_or(("", text("apiVersion")));
    let bound_kind = match (group, kind) {
        ("", "Node") => BoundKind::Node,
        ("", "Pod") => BoundKind::Pod,
        ("", "Secret") => BoundKind::Secret,
        _ => return Err(Status::bad_request(format!("cannot bind token to object of type {group}/{version}, Kind={kind}")).into()),
    };
    let Some(kind) = kinds::by_kind("v1", kind) else { return Err(Status::internal(format!("{kind} is not served")).into()) };
    let found = lookup::stored(&state.storage, kind, kind.namespaced().then_some(namespace.as_str()), name).await?;
    let object = &found.object;
    if bound_kind == BoundKind::Pod && object["spec"]["serviceAccountName"].as_str().unwrap_or("") != account {
        let why = format!("cannot bind token for serviceaccount {account:?} to pod running with different serviceaccount name.");
        return Err(Status::bad_request(why).into());
    }
    if !uid.is_empty() && uid != meta::uid(object) {
        let why = format!(
            "the UID in the bound object reference ({uid}) does not match the UID in record. The object might have been deleted and then recreated"
        );
        // Upstream names the Kind here, not the resource.
        return Err(Status::conflict(&Kind { plural: kind.kind, ..*kind }, name, &why).into());
    }
    let bound = Object { name: name.to_owned(), uid: meta::uid(object).to_owned() };
    match bound_kind {
        BoundKind::Pod => {
            nodes::may_bind_token(&exchange.request.caller, accounts, account, object, &spec["audiences"])?;
            private.node = node_of(&state.storage, object).await?;
            private.pod = Some(bound);
        }
        BoundKind::Node => private.node = Some(bound),
        BoundKind::Secret => private.secret = Some(bound),
    }
    Ok(())
}

/// The Node that a Pod runs on; only its name when it has no object.
async fn node_of(storage: &Storage, pod: &Value) -> Outcome<Option<Object>> {
    let name = pod["spec"]["nodeName"].as_str().unwrap_or("");
    let Some(kind) = kinds::by_kind("v1", "Node").filter(|_| !name.is_empty()) else { return Ok(None) };
    let node = lookup::find(storage, kind, None, name).await?;
    Ok(Some(Object { name: name.to_owned(), uid: node.as_ref().map(|node| meta::uid(&node.object)).unwrap_or_default().to_owned() }))
}

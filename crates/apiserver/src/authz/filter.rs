//! Asks the rules whether a request may go on.
//!
//! In: a request's identity, target and verb. Out: why it is allowed, or the 403 of spec/api.md 6.8. Never: a rule (those are in `authz`);
//! a default of "allowed".

use http::Method;
use piecework_api::kinds::Kind;

use super::{Attributes, Authorizer, ResourceAttributes};
use crate::{
    authz,
    error::Outcome,
    identity,
    request::{
        RequestInfo,
        path::{self, Target},
        verb::Verb,
    },
};

/// Subresources that open a stream into a Pod. Reading one is writing too, so a GET needs both verbs.
const STREAMS: &[&str] = &["exec", "attach", "portforward"];

/// Why the request may go on. Health is open to everyone who reaches the port.
pub(crate) async fn authorize(
    authorizer: &Authorizer,
    request: &RequestInfo,
    target: &Target,
    verb: Verb,
    method: &Method,
    path: &str,
) -> Outcome<String> {
    if matches!(target, Target::Health { .. }) || identity::all_powerful(&request.caller) {
        return Ok(String::new());
    }
    let asked = match target {
        Target::Resource(resource) => {
            let asked = ResourceAttributes::of(verb.name(), resource, request.query.text("fieldSelector"));
            if verb == Verb::Get && STREAMS.contains(&asked.subresource.as_str()) {
                let create = ResourceAttributes { verb: Verb::Create.name().to_owned(), ..asked.clone() };
                demand(authorizer, request, &Attributes::Resource(create)).await?;
            }
            Attributes::Resource(asked)
        }
        Target::CreateOnly { resource, namespace } => Attributes::Resource(ResourceAttributes {
            verb: verb.name().to_owned(),
            group: resource.group.to_owned(),
            resource: resource.plural.to_owned(),
            namespace: namespace.clone().unwrap_or_default(),
            ..ResourceAttributes::default()
        }),
        _ => {
            let canonical = path::canonical(path);
            // Who may use a resource that is not served hears that it is missing (404), not that it is forbidden.
            let unserved = if matches!(target, Target::Unknown) { ResourceAttributes::of_unserved(verb, &canonical) } else { None };
            let asked = Attributes::Path { verb: method.as_str().to_ascii_lowercase(), path: canonical };
            if let Some(reason) = authz::allowed(authorizer, &request.caller, &asked).await? {
                return Ok(reason);
            }
            let Some(unserved) = unserved else {
                let sent = Attributes::Path { verb: method.as_str().to_ascii_lowercase(), path: path.to_owned() };
                return Err(sent.refusal(&request.caller).into());
            };
            Attributes::Resource(unserved)
        }
    };
    demand(authorizer, request, &asked).await
}

/// An apply that creates needs the right to create as well as that to patch.
pub(crate) async fn may_create(
    authorizer: &Authorizer,
    request: &RequestInfo,
    kind: &Kind,
    namespace: Option<&str>,
    name: &str,
) -> Outcome<()> {
    if identity::all_powerful(&request.caller) {
        return Ok(());
    }
    let asked = ResourceAttributes {
        verb: Verb::Create.name().to_owned(),
        group: kind.group.to_owned(),
        resource: kind.plural.to_owned(),
        namespace: namespace.unwrap_or_default().to_owned(),
        name: name.to_owned(),
        ..ResourceAttributes::default()
    };
    demand(authorizer, request, &Attributes::Resource(asked)).await.map(|_| ())
}

async fn demand(authorizer: &Authorizer, request: &RequestInfo, asked: &Attributes) -> Outcome<String> {
    match authz::allowed(authorizer, &request.caller, asked).await? {
        Some(reason) => Ok(reason),
        None => Err(asked.refusal(&request.caller).into()),
    }
}

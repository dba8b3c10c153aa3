//! Authorizes HTTP requests.
//!
//! Translates a request into attributes for the authorizer and denies it with 403 (spec/api.md 6.8)
//! unless a rule allows it.

use http::Method;
use piecework_api::kinds::Kind;
use piecework_batch_api::team::MEMBERS_GROUP;

use super::{Attributes, Authorizer, ResourceAttributes};
use crate::{
    authn::team::find_owner,
    authz,
    error::ApiResult,
    identity,
    request::{
        RequestInfo,
        path::{self, RequestTarget},
        verb::Verb,
    },
};

/// Subresources that open a stream into a Pod. Streams are writable, so a GET needs both `get` and
/// `create`.
const STREAMING_SUBRESOURCES: &[&str] = &["exec", "attach", "portforward"];

/// Returns the reason the request is allowed, or fails with 403. Health endpoints need no
/// authorization.
pub(crate) async fn authorize(
    authorizer: &Authorizer,
    request: &RequestInfo,
    target: &RequestTarget,
    verb: Verb,
    method: &Method,
    path: &str,
) -> ApiResult<String> {
    if matches!(target, RequestTarget::Health { .. }) || identity::is_superuser(&request.caller) {
        return Ok(String::new());
    }
    let attributes = match target {
        RequestTarget::Resource(resource) => {
            let attributes = ResourceAttributes::new(
                verb.name(),
                resource,
                request.query.get_non_empty("fieldSelector"),
            );
            if verb == Verb::Get
                && STREAMING_SUBRESOURCES.contains(&attributes.subresource.as_str())
            {
                let create = ResourceAttributes {
                    verb: Verb::Create.name().to_owned(),
                    ..attributes.clone()
                };
                require_allowed(authorizer, request, &Attributes::Resource(create)).await?;
            }
            Attributes::Resource(attributes)
        }
        RequestTarget::CreateOnly { resource, namespace } => {
            Attributes::Resource(ResourceAttributes {
                verb: verb.name().to_owned(),
                group: resource.group.to_string(),
                resource: resource.plural.to_string(),
                namespace: namespace.clone().unwrap_or_default(),
                ..ResourceAttributes::default()
            })
        }
        _ => {
            let canonical = path::canonicalize(path);
            // A caller with permission for an unserved resource gets 404 rather than 403.
            let unserved = if matches!(target, RequestTarget::Unknown) {
                ResourceAttributes::from_unserved_path(verb, &canonical)
            } else {
                None
            };
            let attributes =
                Attributes::Path { verb: method.as_str().to_ascii_lowercase(), path: canonical };
            if let Some(reason) =
                authz::check_access(authorizer, &request.caller, &attributes).await?
            {
                return Ok(reason);
            }
            let Some(unserved) = unserved else {
                let original = Attributes::Path {
                    verb: method.as_str().to_ascii_lowercase(),
                    path: path.to_owned(),
                };
                return Err(original.forbidden_status(&request.caller).into());
            };
            Attributes::Resource(unserved)
        }
    };
    require_allowed(authorizer, request, &attributes).await
}

/// Requires the `create` verb, which an apply needs in addition to `patch` when it creates the
/// object.
pub(crate) async fn authorize_create(
    authorizer: &Authorizer,
    request: &RequestInfo,
    kind: &Kind,
    namespace: Option<&str>,
    name: &str,
) -> ApiResult<()> {
    if identity::is_superuser(&request.caller) {
        return Ok(());
    }
    let attributes = ResourceAttributes {
        verb: Verb::Create.name().to_owned(),
        group: kind.group.to_string(),
        resource: kind.plural.to_string(),
        namespace: namespace.unwrap_or_default().to_owned(),
        name: name.to_owned(),
        ..ResourceAttributes::default()
    };
    require_allowed(authorizer, request, &Attributes::Resource(attributes)).await.map(|_| ())
}

async fn require_allowed(
    authorizer: &Authorizer,
    request: &RequestInfo,
    attributes: &Attributes,
) -> ApiResult<String> {
    if let Some(reason) = authz::check_access(authorizer, &request.caller, attributes).await? {
        return Ok(reason);
    }
    let mut status = attributes.forbidden_status(&request.caller);
    if let Attributes::Resource(resource) = attributes
        && request.caller.in_group(MEMBERS_GROUP)
        && let Some(owner) = find_owner(&authorizer.storage, &resource.namespace).await?
        && owner.name != request.caller.user
    {
        status.message += &format!(
            ": the namespace belongs to {}; `piecework queue` shows the whole team's queue",
            owner.name
        );
    }
    Err(status.into())
}

//! Handles the `Impersonate-*` headers sent by `kubectl --as` (spec/api.md 4.2, 7).
//!
//! The caller must be allowed to impersonate every part of the requested identity. Otherwise the
//! request is rejected, since ignoring the headers could run it with more permissions than
//! intended.

use std::collections::BTreeMap;

use http::{HeaderMap, HeaderValue};
use percent_encoding::percent_decode_str;
use piecework_api::status::Status;

use super::{Attributes, Authorizer, ResourceAttributes};
use crate::{
    authn::tokens,
    authz,
    error::{ApiError, ApiResult},
    identity::{ANONYMOUS, AUTHENTICATED, Identity, UNAUTHENTICATED},
};

/// Common prefix of the impersonation headers.
const HEADER_PREFIX: &str = "impersonate-";
const USER: &str = "impersonate-user";
const GROUP: &str = "impersonate-group";
const UID: &str = "impersonate-uid";
const EXTRA: &str = "impersonate-extra-";
/// API group of the `uids` and `userextras` resources.
const AUTHENTICATION: &str = "authentication.k8s.io";

/// Returns the impersonated identity, or `None` if the request has no impersonation headers.
pub(crate) async fn apply(
    authorizer: &Authorizer,
    caller: &Identity,
    headers: &HeaderMap,
) -> ApiResult<Option<Identity>> {
    let Some(target) = parse_headers(headers)? else { return Ok(None) };
    for attributes in list_required_permissions(&target) {
        if authz::check_access(authorizer, caller, &attributes).await?.is_none() {
            return Err(attributes.forbidden_status(caller).into());
        }
    }
    Ok(Some(add_implicit_groups(target)))
}

/// Parses the identity requested by the headers, if any.
fn parse_headers(headers: &HeaderMap) -> ApiResult<Option<Identity>> {
    if !headers.keys().any(|name| name.as_str().starts_with(HEADER_PREFIX)) {
        return Ok(None);
    }
    let mut extra: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, value) in headers.iter() {
        if let Some(key) = name.as_str().strip_prefix(EXTRA) {
            let key = percent_decode_str(key)
                .decode_utf8()
                .map_err(|_| invalid_header("an extra key"))?
                .to_lowercase();
            extra.entry(key).or_default().push(decode_header(value, "an extra value")?);
        }
    }
    let groups = headers
        .get_all(GROUP)
        .iter()
        .map(|value| decode_header(value, "a group"))
        .collect::<ApiResult<Vec<_>>>()?;
    let uid = headers
        .get(UID)
        .map(|value| decode_header(value, "the uid"))
        .transpose()?
        .unwrap_or_default();
    let Some(user) = headers.get(USER) else {
        if groups.is_empty() && extra.is_empty() && uid.is_empty() {
            return Ok(None);
        }
        return Err(Status::bad_request(
            "requested groups, uid or extra without impersonating a user",
        )
        .into());
    };
    let user = decode_header(user, "the user name")?;
    if user.is_empty() {
        return Err(invalid_header("the user name"));
    }
    Ok(Some(Identity { user, groups, uid, extra }))
}

fn decode_header(value: &HeaderValue, description: &str) -> ApiResult<String> {
    // As in certificates, names may contain non-ASCII characters.
    std::str::from_utf8(value.as_bytes())
        .map(str::to_owned)
        .map_err(|_| invalid_header(description))
}

fn invalid_header(description: &str) -> ApiError {
    Status::bad_request(format!("{description} to impersonate is empty or not printable")).into()
}

/// Returns the permissions needed to impersonate `target`.
fn list_required_permissions(target: &Identity) -> Vec<Attributes> {
    let attributes =
        |group: &str, resource: &str, subresource: &str, namespace: &str, name: &str| {
            Attributes::Resource(ResourceAttributes {
                verb: "impersonate".to_owned(),
                group: group.to_owned(),
                resource: resource.to_owned(),
                subresource: subresource.to_owned(),
                namespace: namespace.to_owned(),
                name: name.to_owned(),
                ..ResourceAttributes::default()
            })
        };
    let mut required = vec![match tokens::parse_user_name(&target.user) {
        Some((namespace, name)) => attributes("", "serviceaccounts", "", namespace, name),
        None => attributes("", "users", "", "", &target.user),
    }];
    required.extend(target.groups.iter().map(|group| attributes("", "groups", "", "", group)));
    if !target.uid.is_empty() {
        required.push(attributes(AUTHENTICATION, "uids", "", "", &target.uid));
    }
    for (key, values) in &target.extra {
        required.extend(
            values.iter().map(|value| attributes(AUTHENTICATION, "userextras", key, "", value)),
        );
    }
    required
}

/// Adds the user's implicit groups, unless `system:authenticated` or `system:unauthenticated` was
/// requested explicitly.
fn add_implicit_groups(mut target: Identity) -> Identity {
    if target.groups.iter().any(|group| group == UNAUTHENTICATED || group == AUTHENTICATED) {
        return target;
    }
    if target.user == ANONYMOUS {
        target.groups.push(UNAUTHENTICATED.to_owned());
        return target;
    }
    if let (Some((namespace, _)), true) =
        (tokens::parse_user_name(&target.user), target.groups.is_empty())
    {
        target.groups = tokens::build_groups(namespace);
    }
    target.into_authenticated()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn parses_impersonation_headers() {
        type Case<'a> = (&'a [(&'static str, &'static str)], Result<&'a str, u16>);
        let cases: &[Case<'_>] = &[
            (&[], Ok("")),
            (&[(USER, "bob")], Ok("bob system:authenticated; users bob")),
            (
                &[(USER, "bob"), (GROUP, "a"), (GROUP, "b")],
                Ok("bob a,b,system:authenticated; users bob, groups a, groups b"),
            ),
            (&[(USER, "Jörg Groß")], Ok("Jörg Groß system:authenticated; users Jörg Groß")),
            (
                &[(USER, "system:serviceaccount:n:a")],
                Ok("system:serviceaccount:n:a \
                     system:serviceaccounts,system:serviceaccounts:n,system:authenticated; \
                     serviceaccounts a"),
            ),
            (
                &[(USER, "bob"), (GROUP, "system:unauthenticated")],
                Ok("bob system:unauthenticated; users bob, groups system:unauthenticated"),
            ),
            (
                &[(USER, "system:anonymous"), (GROUP, "a")],
                Ok("system:anonymous a,system:unauthenticated; users system:anonymous, groups a"),
            ),
            (
                &[(USER, "system:anonymous")],
                Ok("system:anonymous system:unauthenticated; users system:anonymous"),
            ),
            (
                &[(USER, "bob"), (UID, "u"), ("impersonate-extra-a%2fb", "v")],
                Ok("bob system:authenticated; users bob, uids u, userextras/a/b v"),
            ),
            (&[(GROUP, "a")], Err(400)),
            (&[(UID, "a")], Err(400)),
            (&[("impersonate-extra-scopes", "a")], Err(400)),
            (&[(USER, "")], Err(400)),
        ];
        for (sent, expected) in cases {
            let mut headers = HeaderMap::new();
            for (name, value) in *sent {
                headers.append(*name, value.as_bytes().try_into().unwrap());
            }
            let actual = match parse_headers(&headers) {
                Ok(None) => Ok(String::new()),
                Ok(Some(target)) => {
                    let attributes: Vec<String> = list_required_permissions(&target)
                        .iter()
                        .map(|attributes| match attributes {
                            Attributes::Resource(attributes) => {
                                format!("{} {}", attributes.full_resource(), attributes.name)
                            }
                            Attributes::Path { path, .. } => path.clone(),
                        })
                        .collect();
                    let identity = add_implicit_groups(target);
                    Ok(format!(
                        "{} {}; {}",
                        identity.user,
                        identity.groups.join(","),
                        attributes.join(", ")
                    ))
                }
                Err(ApiError::Status(status)) => Err(status.code),
                Err(ApiError::PageNotFound) => Err(404),
            };
            assert_eq!(actual, expected.map(str::to_owned), "{sent:?}");
        }
    }
}

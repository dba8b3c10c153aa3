//! `kubectl --as`: acting as somebody else (spec/api.md 4.2, 7).
//!
//! In: the caller and the `Impersonate-*` headers. Out: who the request is to be judged as. Never: the headers ignored (the request would
//! run with more rights than its sender asked for), or honoured for a caller who may not impersonate every part of what they say.

use std::collections::BTreeMap;

use http::{HeaderMap, HeaderValue};
use percent_encoding::percent_decode_str;
use piecework_api::status::Status;

use super::{Attributes, Authorizer, ResourceAttributes};
use crate::{
    authn::tokens,
    authz,
    error::{Failure, Outcome},
    identity::{ANONYMOUS, AUTHENTICATED, Identity, UNAUTHENTICATED},
};

/// What the names of all these headers begin with.
const ALL: &str = "impersonate-";
const USER: &str = "impersonate-user";
const GROUP: &str = "impersonate-group";
const UID: &str = "impersonate-uid";
const EXTRA: &str = "impersonate-extra-";
/// Group of the resources that stand for parts of an identity which are no names.
const AUTHENTICATION: &str = "authentication.k8s.io";

/// The identity that counts, where it is not the caller's own.
pub(crate) async fn apply(authorizer: &Authorizer, caller: &Identity, headers: &HeaderMap) -> Outcome<Option<Identity>> {
    let Some(wanted) = requested(headers)? else { return Ok(None) };
    for asked in permissions(&wanted) {
        if authz::allowed(authorizer, caller, &asked).await?.is_none() {
            return Err(asked.refusal(caller).into());
        }
    }
    Ok(Some(complete(wanted)))
}

/// What the headers say, if they say anything.
fn requested(headers: &HeaderMap) -> Outcome<Option<Identity>> {
    if !headers.keys().any(|name| name.as_str().starts_with(ALL)) {
        return Ok(None);
    }
    let mut extra: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, value) in headers.iter() {
        if let Some(key) = name.as_str().strip_prefix(EXTRA) {
            let key = percent_decode_str(key).decode_utf8().map_err(|_| unreadable("a key of extra"))?.to_lowercase();
            extra.entry(key).or_default().push(text(value, "a value of extra")?);
        }
    }
    let groups = headers.get_all(GROUP).iter().map(|value| text(value, "a group")).collect::<Outcome<Vec<_>>>()?;
    let uid = headers.get(UID).map(|value| text(value, "the uid")).transpose()?.unwrap_or_default();
    let Some(user) = headers.get(USER) else {
        if groups.is_empty() && extra.is_empty() && uid.is_empty() {
            return Ok(None);
        }
        return Err(Status::bad_request("requested groups, uid or extra without impersonating a user").into());
    };
    let user = text(user, "the name of the user")?;
    if user.is_empty() {
        return Err(unreadable("the name of the user"));
    }
    Ok(Some(Identity { user, groups, uid, extra }))
}

fn text(value: &HeaderValue, what: &str) -> Outcome<String> {
    // Names may have other letters than ASCII's, as in certificates.
    std::str::from_utf8(value.as_bytes()).map(str::to_owned).map_err(|_| unreadable(what))
}

fn unreadable(what: &str) -> Failure {
    Status::bad_request(format!("{what} to impersonate is empty or not printable")).into()
}

/// What the caller must be allowed, part by part.
fn permissions(wanted: &Identity) -> Vec<Attributes> {
    let asked = |group: &str, resource: &str, subresource: &str, namespace: &str, name: &str| {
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
    let mut all = vec![match tokens::account_of(&wanted.user) {
        Some((namespace, name)) => asked("", "serviceaccounts", "", namespace, name),
        None => asked("", "users", "", "", &wanted.user),
    }];
    all.extend(wanted.groups.iter().map(|group| asked("", "groups", "", "", group)));
    if !wanted.uid.is_empty() {
        all.push(asked(AUTHENTICATION, "uids", "", "", &wanted.uid));
    }
    for (key, values) in &wanted.extra {
        all.extend(values.iter().map(|value| asked(AUTHENTICATION, "userextras", key, "", value)));
    }
    all
}

/// Adds the groups that such a user always has. Who names one of the two that say whether somebody is known means it.
fn complete(mut wanted: Identity) -> Identity {
    if wanted.groups.iter().any(|group| group == UNAUTHENTICATED || group == AUTHENTICATED) {
        return wanted;
    }
    if wanted.user == ANONYMOUS {
        wanted.groups.push(UNAUTHENTICATED.to_owned());
        return wanted;
    }
    if let (Some((namespace, _)), true) = (tokens::account_of(&wanted.user), wanted.groups.is_empty()) {
        wanted.groups = tokens::groups(namespace);
    }
    wanted.known()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn table_of_headers() {
        type Case<'a> = (&'a [(&'static str, &'static str)], Result<&'a str, u16>);
        let cases: &[Case<'_>] = &[
            (&[], Ok("")),
            (&[(USER, "bob")], Ok("bob system:authenticated; users bob")),
            (&[(USER, "bob"), (GROUP, "a"), (GROUP, "b")], Ok("bob a,b,system:authenticated; users bob, groups a, groups b")),
            (&[(USER, "Jörg Groß")], Ok("Jörg Groß system:authenticated; users Jörg Groß")),
            (
                &[(USER, "system:serviceaccount:n:a")],
                Ok("system:serviceaccount:n:a system:serviceaccounts,system:serviceaccounts:n,system:authenticated; serviceaccounts a"),
            ),
            (
                &[(USER, "bob"), (GROUP, "system:unauthenticated")],
                Ok("bob system:unauthenticated; users bob, groups system:unauthenticated"),
            ),
            (
                &[(USER, "system:anonymous"), (GROUP, "a")],
                Ok("system:anonymous a,system:unauthenticated; users system:anonymous, groups a"),
            ),
            (&[(USER, "system:anonymous")], Ok("system:anonymous system:unauthenticated; users system:anonymous")),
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
                headers.append(*name, value.parse().unwrap());
            }
            let got = match requested(&headers) {
                Ok(None) => Ok(String::new()),
                Ok(Some(wanted)) => {
                    let asked: Vec<String> = permissions(&wanted)
                        .iter()
                        .map(|asked| match asked {
                            Attributes::Resource(asked) => format!("{} {}", asked.full_resource(), asked.name),
                            Attributes::Path { path, .. } => path.clone(),
                        })
                        .collect();
                    let identity = complete(wanted);
                    Ok(format!("{} {}; {}", identity.user, identity.groups.join(","), asked.join(", ")))
                }
                Err(Failure::Status(status)) => Err(status.code),
                Err(Failure::PageNotFound) => Err(404),
            };
            assert_eq!(got, expected.map(str::to_owned), "{sent:?}");
        }
    }
}

//! From a token to who shows it (spec/api.md 7).
//!
//! In: a token, the audiences that are meant, the store. Out: an identity, or why there is none. Never: an identity whose account, Pod,
//! Node or Secret is gone or was made anew under the same name.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use piecework_api::{kinds, meta};
use piecework_json::Value;

use super::{
    claims::{Claims, Object},
    groups, jwt, user_name,
};
use crate::{authn::Authenticator, error::Outcome, identity::Identity, storage::lookup};

/// How long after the beginning of an object's deletion tokens bound to it still count: Pods that end may still need theirs.
pub const DELETION_LEEWAY: SignedDuration = SignedDuration::from_secs(60);

/// What callers learn when a Pod, Node or Secret that the token needs is not there any more (upstream's words, like all others here).
const INVALIDATED: &str = "service account token has been invalidated";

/// Who the token is for, and which of `audiences` it is good for. The inner error says why it is not accepted.
pub(crate) async fn authenticate(
    authenticator: &Authenticator,
    token: &str,
    audiences: &[String],
) -> Outcome<Result<(Identity, Vec<String>), String>> {
    let claims = match jwt::decode(&authenticator.token_key, token) {
        Ok(claims) => claims,
        Err(why) => return Ok(Err(why.to_owned())),
    };
    let audiences = match claims.accepted(authenticator.storage.now(), audiences) {
        Ok(audiences) => audiences,
        Err(why) => return Ok(Err(why)),
    };
    let private = &claims.kubernetes;
    let bound = [
        ("ServiceAccount", Some(&private.serviceaccount)),
        ("Secret", private.secret.as_ref()),
        ("Pod", private.pod.as_ref()),
        // The Node of a Pod's token is told, not demanded: the Pod's end ends the token.
        ("Node", private.node.as_ref().filter(|_| private.pod.is_none())),
    ];
    for (kind, object) in bound {
        let Some(object) = object else { continue };
        if let Some(why) = wrong(authenticator, kind, &private.namespace, object).await? {
            return Ok(Err(why));
        }
    }
    Ok(Ok((identity(&claims), audiences)))
}

/// Why a token does not count any more that needs the object.
async fn wrong(authenticator: &Authenticator, kind: &str, namespace: &str, object: &Object) -> Outcome<Option<String>> {
    let account = kind == "ServiceAccount";
    let gone = || if account { format!("serviceaccounts {:?} not found", object.name) } else { INVALIDATED.to_owned() };
    let Some(resource) = kinds::by_kind("v1", kind) else { return Ok(Some(gone())) };
    let place = Some(namespace).filter(|_| resource.namespaced());
    let Some(found) = lookup::find(&authenticator.storage, resource, place, &object.name).await? else { return Ok(Some(gone())) };
    let uid = meta::uid(&found.object);
    Ok(if uid != object.uid {
        let (what, claim) = match kind.to_lowercase() {
            _ if account => ("service account".to_owned(), "claim".to_owned()),
            kind => (kind.clone(), format!("service account {kind} ref claim")),
        };
        Some(format!("{what} UID ({uid}) does not match {claim} ({})", object.uid))
    } else if !long_deleted(&found.object, authenticator.storage.now()) {
        None
    } else if account {
        Some(format!("service account {namespace}/{} has been deleted", object.name))
    } else {
        Some(gone())
    })
}

fn long_deleted(object: &Value, now: Timestamp) -> bool {
    let deleted = object["metadata"]["deletionTimestamp"].as_str().and_then(|text| text.parse::<Timestamp>().ok());
    deleted.is_some_and(|deleted| deleted.duration_until(now) > DELETION_LEEWAY)
}

fn identity(claims: &Claims) -> Identity {
    let private = &claims.kubernetes;
    let mut extra = BTreeMap::new();
    let mut add = |key: &str, value: &str| {
        extra.insert(format!("authentication.kubernetes.io/{key}"), vec![value.to_owned()]);
    };
    add("credential-id", &format!("JTI={}", claims.jti));
    for (what, object) in [("pod", &private.pod), ("node", &private.node)] {
        if let Some(object) = object {
            add(&format!("{what}-name"), &object.name);
            if !object.uid.is_empty() {
                add(&format!("{what}-uid"), &object.uid);
            }
        }
    }
    Identity {
        user: user_name(&private.namespace, &private.serviceaccount.name),
        groups: groups(&private.namespace),
        uid: private.serviceaccount.uid.clone(),
        extra,
    }
    .known()
}

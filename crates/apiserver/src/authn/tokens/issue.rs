//! Signs ServiceAccount tokens.

use jiff::Timestamp;
use piecework_api::{meta, status::Status};
use piecework_json::Value;

use super::{
    ISSUER,
    claims::{Claims, Kubernetes, Object},
    jwt, user_name,
};
use crate::{authn::Authenticator, error::Outcome};

/// Longest validity, in seconds.
pub(crate) const MAX_EXPIRATION_SECONDS: i64 = 1 << 32;

pub(crate) fn issue(
    authenticator: &Authenticator,
    kubernetes: Kubernetes,
    aud: Vec<String>,
    seconds: i64,
    now: Timestamp,
) -> Outcome<String> {
    let claims = Claims {
        aud,
        exp: now.as_second() + seconds,
        iat: now.as_second(),
        iss: ISSUER.to_owned(),
        jti: authenticator.identifiers.uid(),
        nbf: now.as_second(),
        sub: user_name(&kubernetes.namespace, &kubernetes.serviceaccount.name),
        kubernetes,
    };
    Ok(jwt::encode(&authenticator.token_key, &claims).map_err(Status::internal)?)
}

/// A token without a foreseeable end, for an account's own Secret: it ends with the Secret, or with the account.
pub(crate) fn of_secret(authenticator: &Authenticator, namespace: &str, account: &Value, secret: &Value) -> Outcome<String> {
    let object = |object: &Value| Object { name: meta::name(object).to_owned(), uid: meta::uid(object).to_owned() };
    let bound = Kubernetes {
        namespace: namespace.to_owned(),
        node: None,
        pod: None,
        secret: Some(object(secret)),
        serviceaccount: object(account),
    };
    issue(authenticator, bound, vec![ISSUER.to_owned()], MAX_EXPIRATION_SECONDS, authenticator.storage.now())
}

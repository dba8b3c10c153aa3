//! Bootstrap tokens as credentials: how machines come in that have no certificate yet.
//!
//! In: a token that a caller shows. Out: its identity. Never: one whose Secret is missing, going, expired, or not for authentication; why,
//! to the caller.

use piecework_api::{
    bootstrap_token::{BootstrapToken, NAMESPACE, SECRET_PREFIX, Token, USER_PREFIX},
    kinds, meta,
};

use super::Authenticator;
use crate::{error::Outcome, identity::Identity, storage::lookup};

/// Who the holder is, or why it is nobody.
pub(crate) async fn authenticate(authenticator: &Authenticator, shown: &Token) -> Outcome<Result<Identity, String>> {
    let Some(kind) = kinds::by_kind("v1", "Secret") else { return Ok(Err("there are no Secrets".into())) };
    let name = format!("{SECRET_PREFIX}{}", shown.id);
    let Some(secret) = lookup::find(&authenticator.storage, kind, Some(NAMESPACE), &name).await? else {
        return Ok(Err(format!("there is no token {}", shown.id)));
    };
    if meta::deleting(&secret.object) {
        return Ok(Err("its Secret is being deleted".into()));
    }
    let known = match BootstrapToken::of_secret(&secret.object) {
        Ok(known) => known,
        Err(why) => return Ok(Err(why.to_string())),
    };
    if !known.token.is(shown) {
        return Ok(Err("its secret part is another".into()));
    }
    if known.expired(authenticator.storage.now()) {
        return Ok(Err("it has expired".into()));
    }
    if !known.authenticates {
        return Ok(Err("it is not for authentication".into()));
    }
    let groups: Vec<&str> = known.groups.iter().map(String::as_str).collect();
    Ok(Ok(Identity::new(format!("{USER_PREFIX}{}", known.token.id), &groups).known()))
}

//! Rules about namespaces that concern objects inside them (spec/api.md 6.1, 10).
//!
//! In: a namespace's name. Out: whether new objects may be made there, whether it may be deleted. Never: a change.

use piecework_api::{
    kinds::{self, Kind},
    meta,
    status::Status,
};
use piecework_store::{Expect, Op};

use crate::{failure::Outcome, get, keys, state::State};

/// Namespaces that cannot be deleted (spec/api.md 10).
const PROTECTED: &[&str] = &["default", "kube-system", "kube-public"];

pub(crate) fn kind() -> Option<&'static Kind> {
    kinds::by_kind("v1", "Namespace")
}

/// 404 when the namespace is missing, 403 when it is being deleted. Out: the condition that this still holds. Committed with the new
/// object, it keeps that from arriving after the namespace was emptied.
pub(crate) async fn accepts_new(state: &State, kind: &Kind, name: &str, namespace: &str) -> Outcome<Op> {
    let namespaces = self::kind().expect("namespaces are served");
    let found = get::stored(state, namespaces, None, namespace).await?;
    if meta::deleting(&found.object) || found.object["status"]["phase"] == "Terminating" {
        return Err(Status::namespace_terminating(kind, name, namespace).into());
    }
    let revision = meta::resource_version(&found.object).parse().map_err(|_| Status::internal("a stored namespace without a version"))?;
    Ok(Op::Check { key: keys::object(namespaces, None, namespace).into(), expect: Expect::Revision(revision) })
}

/// 403 for a namespace that must stay.
pub(crate) fn may_be_deleted(kind: &Kind, name: &str) -> Outcome<()> {
    if kind.group.is_empty() && kind.kind == "Namespace" && PROTECTED.contains(&name) {
        return Err(Status::forbidden(kind, name, "this namespace may not be deleted").into());
    }
    Ok(())
}

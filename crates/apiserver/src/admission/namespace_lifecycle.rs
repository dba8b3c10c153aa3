//! Rejects new objects in a namespace that is missing or terminating (spec/api.md 6.1, 10).

use piecework_api::{
    kinds::{self, Kind},
    meta,
    status::Status,
};
use piecework_store::{Expect, Op};

use crate::{
    error::Outcome,
    storage::{Storage, keys, lookup},
};

pub(crate) fn kind() -> Option<&'static Kind> {
    kinds::by_kind("v1", "Namespace")
}

/// 404 when the namespace is missing, 403 when it is being deleted. Out: the condition that this still holds. Committed with the new
/// object, it keeps that from arriving after the namespace was emptied.
pub(crate) async fn accepts_new(storage: &Storage, kind: &Kind, name: &str, namespace: &str) -> Outcome<Op> {
    let namespaces = self::kind().expect("namespaces are served");
    let found = lookup::stored(storage, namespaces, None, namespace).await?;
    if meta::deleting(&found.object) || found.object["status"]["phase"] == "Terminating" {
        return Err(Status::namespace_terminating(kind, name, namespace).into());
    }
    let revision = meta::resource_version(&found.object).parse().map_err(|_| Status::internal("a stored namespace without a version"))?;
    Ok(Op::Check { key: keys::object(namespaces, None, namespace).into(), expect: Expect::Revision(revision) })
}

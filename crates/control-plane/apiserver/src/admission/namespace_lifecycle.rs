//! Rejects new objects in a namespace that is missing or terminating (spec/api.md 6.1, 10).

use piecework_api::{
    kinds::{self, Kind},
    meta,
    status::Status,
};
use piecework_store::{Expect, Op};

use crate::{
    error::ApiResult,
    storage::{Storage, keys, lookup},
};

/// Returns the Namespace kind.
pub(crate) fn kind() -> Option<&'static Kind> {
    kinds::by_kind("v1", "Namespace")
}

/// Checks that the namespace accepts new objects. Returns a precondition to commit with the object,
/// so that it cannot be created after the namespace is emptied.
///
/// # Errors
///
/// Returns 404 if the namespace is missing and 403 if it is terminating.
pub(crate) async fn check_active(
    storage: &Storage,
    kind: &Kind,
    name: &str,
    namespace: &str,
) -> ApiResult<Op> {
    let namespaces = self::kind().expect("namespaces are served");
    let stored = lookup::get_object(storage, namespaces, None, namespace).await?;
    if meta::is_deleting(&stored.object) || stored.object["status"]["phase"] == "Terminating" {
        return Err(Status::namespace_terminating(kind, name, namespace).into());
    }
    let revision = meta::resource_version(&stored.object)
        .parse()
        .map_err(|_| Status::internal("stored namespace has no valid resourceVersion"))?;
    Ok(Op::Check {
        key: keys::build_key(namespaces, None, namespace).into(),
        expect: Expect::Revision(revision),
    })
}

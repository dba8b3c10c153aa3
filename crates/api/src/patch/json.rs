//! JSON patch, one operation after the other.
//!
//! In: the object and the list of operations. Out: the new object, or why there is none. Never: a large object or long work from a small
//! body: the number of operations, the depth, the bytes that `copy` multiplies and the list elements that are moved about are bounded.

use json_patch::{
    AddOperation, CopyOperation, MoveOperation, Patch, PatchError, PatchOperation, RemoveOperation, ReplaceOperation, jsonptr::Pointer,
};
use serde_json::Value;

use super::{negative_index, wrong_type};
use crate::status::Status;

/// The most operations of one patch (spec/api.md 6.9).
pub const MAXIMUM_OPERATIONS: usize = 10_000;
/// The most bytes (as JSON text) that all `copy` and `move` operations of one patch may take: the limit of a request body.
pub const MAXIMUM_COPIED_BYTES: usize = 3 * 1024 * 1024;

/// The most elements of lists that operations at their beginnings and in their middles may push aside, together: a fraction of a second.
pub const MAXIMUM_SHIFTED_ELEMENTS: usize = 20_000_000;

/// The most lists and objects within each other that a patch may make. A value that is copied into itself doubles them, and whatever
/// prints or drops it needs stack for each.
pub const MAXIMUM_DEPTH: usize = 100;

/// The library works on values of `serde_json`, so the object is copied there and back.
pub(super) fn apply(object: &piecework_json::Value, patch: piecework_json::Value) -> Result<piecework_json::Value, Status> {
    let Some(list) = patch.as_array() else { return Err(Status::bad_request(wrong_type(&patch, "jsonpatch.Patch"))) };
    if let Some(other) = list.iter().find(|operation| !operation.is_object()) {
        return Err(Status::bad_request(wrong_type(other, "jsonpatch.Operation")));
    }
    let count = list.len();
    if count > MAXIMUM_OPERATIONS {
        let message =
            format!("Request entity too large: The allowed maximum operations in a JSON patch is {MAXIMUM_OPERATIONS}, got {count}");
        return Err(Status::failure(413, "RequestEntityTooLarge", message));
    }
    // Operations that there are not are like those that fail.
    let Patch(operations) = piecework_json::from_value(&patch).map_err(|error| Status::patch_rejected(error.to_string()))?;
    let mut result = Value::from(object);
    let (mut copied, mut shifted) = (0, 0_usize);
    for operation in operations {
        let operation = negative_index::resolved(operation, &result);
        let (source, given) = match &operation {
            PatchOperation::Copy(CopyOperation { from, .. }) | PatchOperation::Move(MoveOperation { from, .. }) => {
                (from.resolve(&result).ok(), None)
            }
            PatchOperation::Add(AddOperation { value, .. }) | PatchOperation::Replace(ReplaceOperation { value, .. }) => {
                (None, Some(value))
            }
            PatchOperation::Remove(_) | PatchOperation::Test(_) => (None, None),
        };
        copied += source.map_or(0, |source| source.to_string().len());
        if copied > MAXIMUM_COPIED_BYTES {
            let message = format!("Request entity too large: the copy operations of the patch add more than {MAXIMUM_COPIED_BYTES} bytes");
            return Err(Status::failure(413, "RequestEntityTooLarge", message));
        }
        if source.or(given).is_some_and(|value| operation.path().count() + depth(value) > MAXIMUM_DEPTH) {
            return Err(Status::bad_request(format!("the patch nests values more than {MAXIMUM_DEPTH} deep")));
        }
        shifted = shifted.saturating_add(neighbours(&operation, &result));
        if shifted > MAXIMUM_SHIFTED_ELEMENTS {
            let message = "Request entity too large: the operations of the patch move too many elements of lists";
            return Err(Status::failure(413, "RequestEntityTooLarge", message));
        }
        if expects_nothing(&operation, &result) {
            continue;
        }
        let operation = match operation {
            // Upstream's library sets a field that is not there yet; patches that set a default rely on it.
            PatchOperation::Replace(replace) if is_free(&replace.path, &result) => {
                PatchOperation::Add(AddOperation { path: replace.path, value: replace.value })
            }
            operation => operation,
        };
        perform(&mut result, operation).map_err(|error| Status::patch_rejected(error.to_string()))?;
    }
    Ok(result.into())
}

fn depth(value: &Value) -> usize {
    match value {
        Value::Array(list) => 1 + list.iter().map(depth).max().unwrap_or(0),
        Value::Object(map) => 1 + map.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

/// On failure the document may be half changed.
fn perform(document: &mut Value, operation: PatchOperation) -> Result<(), PatchError> {
    if let PatchOperation::Move(moved) = &operation
        && negative_index::used_by(&moved.path)
        && let Ok(value) = moved.from.resolve(document).cloned()
    {
        let (removal, addition) = (RemoveOperation { path: moved.from.clone() }, AddOperation { path: moved.path.clone(), value });
        json_patch::patch_unsafe(document, &[PatchOperation::Remove(removal)])?;
        return perform(document, negative_index::resolved(PatchOperation::Add(addition), document));
    }
    json_patch::patch_unsafe(document, &[operation])
}

/// Whether this is a test for null of a field that its object does not have. It passes, unlike what RFC 6902 says: patches for Kubernetes
/// rely on it.
fn expects_nothing(operation: &PatchOperation, document: &Value) -> bool {
    let PatchOperation::Test(test) = operation else { return false };
    test.value.is_null() && is_free(&test.path, document)
}

/// The object is there, and has no such field.
fn is_free(path: &Pointer, document: &Value) -> bool {
    let parent = path.parent().and_then(|parent| parent.resolve(document).ok());
    parent.is_some_and(Value::is_object) && path.resolve(document).is_err()
}

/// How many elements lie in the lists that an operation puts something into or takes something out of.
fn neighbours(operation: &PatchOperation, document: &Value) -> usize {
    let list = |path: &Pointer| {
        let parent = path.parent().and_then(|parent| parent.resolve(document).ok());
        parent.and_then(Value::as_array).map_or(0, Vec::len)
    };
    match operation {
        PatchOperation::Add(add) => list(&add.path),
        PatchOperation::Remove(remove) => list(&remove.path),
        PatchOperation::Move(moved) => list(&moved.from).saturating_add(list(&moved.path)),
        PatchOperation::Copy(copy) => list(&copy.path),
        PatchOperation::Replace(_) | PatchOperation::Test(_) => 0,
    }
}

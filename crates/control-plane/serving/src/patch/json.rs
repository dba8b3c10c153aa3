//! JSON patch (RFC 6902).
//!
//! Limits on the operation count, nesting depth, copied bytes and shifted list elements keep a
//! small patch from using excessive memory or CPU.

use json_patch::{
    AddOperation, CopyOperation, MoveOperation, Patch, PatchError, PatchOperation, RemoveOperation,
    ReplaceOperation, jsonptr::Pointer,
};
use piecework_api::status::Status;
use serde_json::Value;

use super::{format_type_mismatch, negative_index};

/// Maximum number of operations per patch (spec/api.md 6.9).
pub const MAX_OPERATIONS: usize = 10_000;
/// Maximum total JSON size of the values that a patch copies or moves. Equal to the request body
/// limit.
pub const MAX_COPIED_BYTES: usize = 3 * 1024 * 1024;

/// Maximum total number of list elements that inserts and removals may shift, which takes a
/// fraction of a second.
pub const MAX_SHIFTED_ELEMENTS: usize = 20_000_000;

/// Maximum nesting depth a patch may create. Copying a value into itself doubles its depth, and
/// serializing or dropping it is recursive.
pub const MAX_DEPTH: usize = 100;

/// Applies a patch, converting to and from the `serde_json` values that `json_patch` requires.
pub(super) fn apply(
    object: &piecework_json::Value,
    patch: piecework_json::Value,
) -> Result<piecework_json::Value, Status> {
    let Some(list) = patch.as_array() else {
        return Err(Status::bad_request(format_type_mismatch(&patch, "jsonpatch.Patch")));
    };
    if let Some(other) = list.iter().find(|operation| !operation.is_object()) {
        return Err(Status::bad_request(format_type_mismatch(other, "jsonpatch.Operation")));
    }
    let count = list.len();
    if count > MAX_OPERATIONS {
        let message = format!(
            "Request entity too large: The allowed maximum operations in a JSON patch is \
             {MAX_OPERATIONS}, got {count}"
        );
        return Err(Status::failure(413, "RequestEntityTooLarge", message));
    }
    // Unknown operations are reported like failed ones.
    let Patch(operations) = piecework_json::from_value(&patch)
        .map_err(|error| Status::patch_rejected(error.to_string()))?;
    let mut result = Value::from(object);
    let mut copied = 0;
    let mut shifted = 0_usize;
    for operation in operations {
        let operation = negative_index::resolve(operation, &result);
        let (source, literal) = match &operation {
            PatchOperation::Copy(CopyOperation { from, .. })
            | PatchOperation::Move(MoveOperation { from, .. }) => {
                (from.resolve(&result).ok(), None)
            }
            PatchOperation::Add(AddOperation { value, .. })
            | PatchOperation::Replace(ReplaceOperation { value, .. }) => (None, Some(value)),
            PatchOperation::Remove(_) | PatchOperation::Test(_) => (None, None),
        };
        copied += source.map_or(0, |source| source.to_string().len());
        if copied > MAX_COPIED_BYTES {
            let message = format!(
                "Request entity too large: the copy operations of the patch add more than \
                 {MAX_COPIED_BYTES} bytes"
            );
            return Err(Status::failure(413, "RequestEntityTooLarge", message));
        }
        if source
            .or(literal)
            .is_some_and(|value| operation.path().count() + measure_depth(value) > MAX_DEPTH)
        {
            return Err(Status::bad_request(format!(
                "the patch nests values more than {MAX_DEPTH} deep"
            )));
        }
        shifted = shifted.saturating_add(estimate_shift_cost(&operation, &result));
        if shifted > MAX_SHIFTED_ELEMENTS {
            let message = "Request entity too large: the operations of the patch move too many \
                 elements of lists";
            return Err(Status::failure(413, "RequestEntityTooLarge", message));
        }
        if is_null_test_of_absent_field(&operation, &result) {
            continue;
        }
        let operation = match operation {
            // Upstream lets `replace` add a missing field, and patches that set a default rely on
            // it.
            PatchOperation::Replace(replace) if is_absent_field(&replace.path, &result) => {
                PatchOperation::Add(AddOperation { path: replace.path, value: replace.value })
            }
            operation => operation,
        };
        apply_operation(&mut result, operation)
            .map_err(|error| Status::patch_rejected(error.to_string()))?;
    }
    Ok(result.into())
}

fn measure_depth(value: &Value) -> usize {
    match value {
        Value::Array(list) => 1 + list.iter().map(measure_depth).max().unwrap_or(0),
        Value::Object(map) => 1 + map.values().map(measure_depth).max().unwrap_or(0),
        _ => 0,
    }
}

/// Applies one operation. On failure the document may be partially modified.
fn apply_operation(document: &mut Value, operation: PatchOperation) -> Result<(), PatchError> {
    if let PatchOperation::Move(moved) = &operation
        && negative_index::is_used_in(&moved.path)
        && let Ok(value) = moved.from.resolve(document).cloned()
    {
        let removal = RemoveOperation { path: moved.from.clone() };
        let addition = AddOperation { path: moved.path.clone(), value };
        json_patch::patch_unsafe(document, &[PatchOperation::Remove(removal)])?;
        return apply_operation(
            document,
            negative_index::resolve(PatchOperation::Add(addition), document),
        );
    }
    json_patch::patch_unsafe(document, &[operation])
}

/// Returns true for a `test` that compares an absent field to null. Contrary to RFC 6902 it passes,
/// which Kubernetes patches rely on.
fn is_null_test_of_absent_field(operation: &PatchOperation, document: &Value) -> bool {
    let PatchOperation::Test(test) = operation else { return false };
    test.value.is_null() && is_absent_field(&test.path, document)
}

/// Returns true if the parent object exists but lacks the field.
fn is_absent_field(path: &Pointer, document: &Value) -> bool {
    let parent = path.parent().and_then(|parent| parent.resolve(document).ok());
    parent.is_some_and(Value::is_object) && path.resolve(document).is_err()
}

/// Returns the total length of the lists that an operation inserts into or removes from.
fn estimate_shift_cost(operation: &PatchOperation, document: &Value) -> usize {
    let list_length = |path: &Pointer| {
        let parent = path.parent().and_then(|parent| parent.resolve(document).ok());
        parent.and_then(Value::as_array).map_or(0, Vec::len)
    };
    match operation {
        PatchOperation::Add(add) => list_length(&add.path),
        PatchOperation::Remove(remove) => list_length(&remove.path),
        PatchOperation::Move(moved) => {
            list_length(&moved.from).saturating_add(list_length(&moved.path))
        }
        PatchOperation::Copy(copy) => list_length(&copy.path),
        PatchOperation::Replace(_) | PatchOperation::Test(_) => 0,
    }
}

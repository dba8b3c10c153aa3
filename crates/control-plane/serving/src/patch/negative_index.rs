//! Resolves negative list indices in JSON patch paths, where `/spec/tolerations/-1` is the last
//! element.
//!
//! This is a Kubernetes extension to RFC 6902.

use json_patch::{
    PatchOperation,
    jsonptr::{Pointer, PointerBuf, Token},
};
use serde_json::Value;

/// Returns true if the path may contain a negative index. A lone `-` is the standard append
/// position.
pub(super) fn is_used_in(path: &Pointer) -> bool {
    path.tokens().any(|token| offset_from_end(&token).is_some())
}

fn offset_from_end(token: &Token<'_>) -> Option<usize> {
    token
        .encoded()
        .strip_prefix('-')
        .filter(|digits| !digits.starts_with('+'))
        .and_then(|digits| digits.parse().ok())
}

/// Rewrites an operation to use absolute indices. The `path` of a move is left as is, because it
/// refers to the document after the removal.
pub(super) fn resolve(mut operation: PatchOperation, document: &Value) -> PatchOperation {
    let resolve_existing = |path: &mut PointerBuf| *path = to_absolute(path, document, 0);
    // An insert has one extra position, past the last element.
    let resolve_insertion = |path: &mut PointerBuf| *path = to_absolute(path, document, 1);
    match &mut operation {
        PatchOperation::Add(add) => resolve_insertion(&mut add.path),
        PatchOperation::Remove(remove) => resolve_existing(&mut remove.path),
        PatchOperation::Replace(replace) => resolve_existing(&mut replace.path),
        PatchOperation::Test(test) => resolve_existing(&mut test.path),
        PatchOperation::Move(moved) => resolve_existing(&mut moved.from),
        PatchOperation::Copy(copy) => {
            resolve_existing(&mut copy.from);
            resolve_insertion(&mut copy.path);
        }
    }
    operation
}

/// Resolves the negative indices in `path`. `extra_slots` is added to the length of the final list.
/// Out-of-range indices are kept, so the operation fails.
fn to_absolute(path: &Pointer, document: &Value, extra_slots: usize) -> PointerBuf {
    if !is_used_in(path) {
        return path.to_buf();
    }
    let last = path.count().saturating_sub(1);
    let mut current = Some(document);
    let mut tokens = Vec::new();
    for (depth, token) in path.tokens().enumerate() {
        let length = current
            .and_then(Value::as_array)
            .map(|list| if depth == last { list.len() + extra_slots } else { list.len() });
        let position = length
            .zip(offset_from_end(&token))
            .and_then(|(length, offset)| length.checked_sub(offset));
        let token = position.map_or_else(|| token.into_owned(), Token::from);
        current = current.and_then(|value| match value {
            Value::Array(list) => {
                token.encoded().parse().ok().and_then(|index: usize| list.get(index))
            }
            Value::Object(map) => map.get(token.decoded().as_ref()),
            _ => None,
        });
        tokens.push(token);
    }
    PointerBuf::from_tokens(tokens)
}

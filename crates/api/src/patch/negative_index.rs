//! List elements counted from the end: `/spec/tolerations/-1` is the last one. RFC 6902 does not know them, the API server's patches always
//! have.
//!
//! In: an operation and the object that it is for. Out: the same operation in the words of the RFC. Never: changes the object.

use json_patch::{
    PatchOperation,
    jsonptr::{Pointer, PointerBuf, Token},
};
use serde_json::Value;

/// Whether a path may have such an element; the hyphen alone is the RFC's own word for the place after the last one.
pub(super) fn used_by(path: &Pointer) -> bool {
    path.tokens().any(|token| steps_back(&token).is_some())
}

fn steps_back(token: &Token<'_>) -> Option<usize> {
    token.encoded().strip_prefix('-').filter(|digits| !digits.starts_with('+')).and_then(|digits| digits.parse().ok())
}

/// What the operation does to `document`, without counting back. The `path` of a move is about the object after its removal, and is left
/// alone.
pub(super) fn resolved(mut operation: PatchOperation, document: &Value) -> PatchOperation {
    let present = |path: &mut PointerBuf| *path = absolute(path, document, 0);
    // What is added may come after all that is there, so it has one place more.
    let new = |path: &mut PointerBuf| *path = absolute(path, document, 1);
    match &mut operation {
        PatchOperation::Add(add) => new(&mut add.path),
        PatchOperation::Remove(remove) => present(&mut remove.path),
        PatchOperation::Replace(replace) => present(&mut replace.path),
        PatchOperation::Test(test) => present(&mut test.path),
        PatchOperation::Move(moved) => present(&mut moved.from),
        PatchOperation::Copy(copy) => {
            present(&mut copy.from);
            new(&mut copy.path);
        }
    }
    operation
}

/// `places_more`: how many places the list that the path ends in has beside its elements. What leads out of a list stays as it is, and
/// fails.
fn absolute(path: &Pointer, document: &Value, places_more: usize) -> PointerBuf {
    if !used_by(path) {
        return path.to_buf();
    }
    let last = path.count().saturating_sub(1);
    let (mut here, mut tokens) = (Some(document), Vec::new());
    for (depth, token) in path.tokens().enumerate() {
        let places = here.and_then(Value::as_array).map(|list| if depth == last { list.len() + places_more } else { list.len() });
        let place = places.zip(steps_back(&token)).and_then(|(places, back)| places.checked_sub(back));
        let token = place.map_or_else(|| token.into_owned(), Token::from);
        here = here.and_then(|value| match value {
            Value::Array(list) => token.encoded().parse().ok().and_then(|index: usize| list.get(index)),
            Value::Object(map) => map.get(token.decoded().as_ref()),
            _ => None,
        });
        tokens.push(token);
    }
    PointerBuf::from_tokens(tokens)
}

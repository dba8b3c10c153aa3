//! Orders the elements of a merged list in O(n log n).
//!
//! Elements named in the patch follow the patch's order and the rest follow the server's. A
//! server-only element stays before the elements it preceded. New elements come before server-only
//! ones when their relative order is unknown.

use std::collections::BTreeMap;

use piecework_json::{Text, Value};

/// Returns an element's identity: its merge key as a string, so `8080` matches across YAML and
/// JSON, or else its whole value. Returns `None` if the merge key is missing.
pub(super) fn identity(element: &Value, merge_key: Option<&str>) -> Option<Text> {
    match merge_key {
        Some(key) => match &element[key] {
            Value::Null => None,
            value => Some(key_text(value)),
        },
        None => Some(element.to_string().into()),
    }
}

/// Returns the string by which merge keys are compared.
pub(super) fn key_text(value: &Value) -> Text {
    if let Value::String(text) = value { text.clone() } else { value.to_string().into() }
}

/// Returns the identity of each element, in order.
pub(super) fn collect_identities(list: &[Value], merge_key: Option<&str>) -> Vec<Option<Text>> {
    list.iter().map(|element| identity(element, merge_key)).collect()
}

/// Maps each identity to the index of its first occurrence.
pub(super) fn index_positions(identities: &[Option<Text>]) -> BTreeMap<&str, usize> {
    let mut positions = BTreeMap::new();
    for (position, identity) in identities.iter().enumerate() {
        if let Some(identity) = identity {
            positions.entry(identity.as_str()).or_insert(position);
        }
    }
    positions
}

/// Reorders `elements` as described in the module docs.
pub(super) fn arrange(
    elements: Vec<Value>,
    patch_order: &[Option<Text>],
    server_order: &[Option<Text>],
    merge_key: Option<&str>,
) -> Vec<Value> {
    let patch_positions = index_positions(patch_order);
    let server_positions = index_positions(server_order);
    let mut from_patch = Vec::new();
    let mut server_only = Vec::new();
    for element in elements {
        let identity = identity(&element, merge_key);
        let position = |positions: &BTreeMap<&str, usize>| {
            identity.as_deref().and_then(|identity| positions.get(identity).copied())
        };
        let on_server = position(&server_positions);
        match position(&patch_positions) {
            Some(rank) => from_patch.push((rank, on_server, element)),
            None => server_only.push((on_server, element)),
        }
    }
    // Stable, so equal keys keep their order.
    from_patch.sort_by_key(|(rank, ..)| *rank);
    server_only.sort_by_key(|(rank, _)| rank.unwrap_or(usize::MAX));
    let mut result = Vec::with_capacity(from_patch.len() + server_only.len());
    let mut from_patch = from_patch.into_iter().peekable();
    let mut server_only = server_only.into_iter().peekable();
    loop {
        let server_first = match (server_only.peek(), from_patch.peek()) {
            (None, None) => return result,
            (Some(_), None) => true,
            (None, Some(_)) => false,
            (Some((Some(server), _)), Some((_, Some(patch), _))) => server < patch,
            _ => false,
        };
        if server_first {
            result.extend(server_only.next().map(|(_, element)| element));
        } else {
            result.extend(from_patch.next().map(|(.., element)| element));
        }
    }
}

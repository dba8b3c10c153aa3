//! A copy-on-write JSON object, sorted by key.
//!
//! Shared storage is not copied for lookups or for removing a missing key. Large objects use a tree
//! to avoid quadratic insertion time.

use std::{collections::BTreeMap, fmt, mem, ops::Index, sync::Arc};

use either::Either::{self, Left, Right};

use crate::{
    Text, Value,
    field_list::{Field, FieldList},
};

/// Maximum fields of a JSON object stored as a list. Larger objects use a tree.
const MAX_LIST_FIELDS: usize = 32;

/// A JSON object. Clones share storage until one is modified.
#[derive(Clone)]
pub struct Map(MapStorage);

#[derive(Clone)]
enum MapStorage {
    /// Sorted, but searched linearly: most keys differ in length, which is cheaper to compare than
    /// order.
    List(FieldList),
    Tree(Arc<BTreeMap<Text, Value>>),
}

impl Default for Map {
    fn default() -> Self {
        Map::new()
    }
}

impl Map {
    /// Creates an empty map without allocating.
    pub const fn new() -> Self {
        Map(MapStorage::List(FieldList::EMPTY))
    }

    /// Moves `fields` into a map, leaving default values. For duplicate keys, the last value wins.
    pub fn take_from(fields: &mut [(Text, Value)]) -> Self {
        let is_ascending = |fields: &[Field]| {
            fields.is_sorted_by(|(left, _), (next, _)| left.bytes().lt(next.bytes()))
        };
        let mut are_distinct = is_ascending(fields);
        if !are_distinct {
            fields.sort_by(|(left, _), (right, _)| left.cmp(right));
            are_distinct = is_ascending(fields);
        }
        if are_distinct && fields.len() <= MAX_LIST_FIELDS {
            return Map(MapStorage::List(FieldList::take_from(fields)));
        }
        let mut map = Map::new();
        map.extend(fields.iter_mut().map(mem::take));
        map
    }

    /// Returns whether both maps share storage. Unshared maps may still be equal.
    pub fn is_shared_with(&self, other: &Map) -> bool {
        match (&self.0, &other.0) {
            (MapStorage::List(storage), MapStorage::List(other)) => {
                std::ptr::eq(&**storage, &**other)
            }
            (MapStorage::Tree(storage), MapStorage::Tree(other)) => Arc::ptr_eq(storage, other),
            _ => false,
        }
    }

    /// Returns the number of fields.
    pub fn len(&self) -> usize {
        self.iter().len()
    }

    /// Returns whether the map has no fields.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the value of a field.
    pub fn get(&self, name: &str) -> Option<&Value> {
        match &self.0 {
            MapStorage::List(list) => find_position(list, name).map(|index| &list[index].1),
            MapStorage::Tree(tree) => tree.get(name),
        }
    }

    /// Returns whether the field exists.
    pub fn contains_key(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Returns a field for mutation, unsharing the map if the field exists.
    pub fn get_mut(&mut self, name: &str) -> Option<&mut Value> {
        match &mut self.0 {
            MapStorage::List(list) => {
                find_position(list, name).map(|index| &mut list.make_mut()[index].1)
            }
            MapStorage::Tree(tree) => {
                tree.contains_key(name).then(|| Arc::make_mut(tree))?.get_mut(name)
            }
        }
    }

    /// Returns a field for mutation, inserting `value()` if it is missing.
    pub fn get_or_insert_with(
        &mut self,
        name: impl Into<Text>,
        value: impl FnOnce() -> Value,
    ) -> &mut Value {
        let (field, is_new) = self.get_or_insert_null(name.into());
        if is_new {
            *field = value();
        }
        field
    }

    /// Sets a field and returns its previous value.
    pub fn insert(&mut self, name: impl Into<Text>, value: Value) -> Option<Value> {
        let (field, is_new) = self.get_or_insert_null(name.into());
        let previous = mem::replace(field, value);
        (!is_new).then_some(previous)
    }

    /// Returns the field's value and whether it was just inserted as null.
    fn get_or_insert_null(&mut self, name: Text) -> (&mut Value, bool) {
        let fields = &mut self.0;
        if let MapStorage::List(list) = fields
            && list.len() >= MAX_LIST_FIELDS
        {
            *fields = MapStorage::Tree(Arc::new(list.iter().cloned().collect()));
        }
        match fields {
            MapStorage::List(list) => {
                let existing = find_position(list, &name);
                let index = existing.unwrap_or_else(|| {
                    // Search from the end, since keys usually arrive in order.
                    let index = list
                        .iter()
                        .rposition(|(earlier, _)| earlier.bytes().lt(name.bytes()))
                        .map_or(0, |before| before + 1);
                    list.insert(index, (name, Value::Null));
                    index
                });
                (&mut list.make_mut()[index].1, existing.is_none())
            }
            MapStorage::Tree(tree) => {
                let is_new = !tree.contains_key(&name);
                (Arc::make_mut(tree).entry(name).or_default(), is_new)
            }
        }
    }

    /// Removes a field and returns its value.
    pub fn remove(&mut self, name: &str) -> Option<Value> {
        match &mut self.0 {
            MapStorage::List(list) => find_position(list, name).map(|index| list.remove(index).1),
            MapStorage::Tree(tree) => {
                tree.contains_key(name).then(|| Arc::make_mut(tree))?.remove(name)
            }
        }
    }

    /// Keeps the fields for which `keep` returns true, visiting them in key order.
    pub fn retain(&mut self, mut keep: impl FnMut(&Text, &mut Value) -> bool) {
        match &mut self.0 {
            MapStorage::List(list) => list.retain(|(name, value)| keep(name, value)),
            MapStorage::Tree(tree) => Arc::make_mut(tree).retain(keep),
        }
    }

    /// Iterates over the fields in key order.
    #[inline]
    pub fn iter(&self) -> Iter<'_> {
        Iter(match &self.0 {
            MapStorage::List(list) => Left(list.iter()),
            MapStorage::Tree(tree) => Right(tree.iter()),
        })
    }

    /// Unshares the map and iterates mutably over its fields.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&Text, &mut Value)> {
        match &mut self.0 {
            MapStorage::List(list) => {
                Left(list.make_mut().iter_mut().map(|(name, value)| (&*name, value)))
            }
            MapStorage::Tree(tree) => Right(Arc::make_mut(tree).iter_mut()),
        }
    }

    /// Iterates over the keys in order.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = &Text> + Clone {
        self.iter().map(|(name, _)| name)
    }

    /// Iterates over the values in key order.
    pub fn values(&self) -> impl ExactSizeIterator<Item = &Value> {
        self.iter().map(|(_, value)| value)
    }

    /// Unshares the map and iterates mutably over its values.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Value> {
        self.iter_mut().map(|(_, value)| value)
    }
}

#[inline]
fn find_position(list: &[(Text, Value)], name: &str) -> Option<usize> {
    list.iter().position(|(existing, _)| keys_equal(existing.as_bytes(), name.as_bytes()))
}

/// Equivalent to `==`, but avoids calling `memcmp` for typical keys, which fit in two machine
/// words.
#[inline]
fn keys_equal(left: &[u8], right: &[u8]) -> bool {
    fn ends_equal<const N: usize>(left: &[u8], right: &[u8]) -> bool {
        left.first_chunk::<N>() == right.first_chunk()
            && left.last_chunk::<N>() == right.last_chunk()
    }
    left.len() == right.len()
        && match left.len() {
            4..8 => ends_equal::<4>(left, right),
            8..=16 => ends_equal::<8>(left, right),
            _ => left == right,
        }
}

/// An iterator over a map's fields.
#[derive(Clone)]
pub struct Iter<'a>(
    Either<std::slice::Iter<'a, (Text, Value)>, std::collections::btree_map::Iter<'a, Text, Value>>,
);

impl<'a> Iterator for Iter<'a> {
    type Item = (&'a Text, &'a Value);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            Left(list) => list.next().map(|(name, value)| (name, value)),
            Right(tree) => tree.next(),
        }
    }

    #[inline]
    fn size_hint(&self) -> (usize, Option<usize>) {
        self.0.as_ref().either(Iterator::size_hint, Iterator::size_hint)
    }
}

impl ExactSizeIterator for Iter<'_> {}

impl<'a> IntoIterator for &'a Map {
    type Item = (&'a Text, &'a Value);
    type IntoIter = Iter<'a>;

    #[inline]
    fn into_iter(self) -> Iter<'a> {
        self.iter()
    }
}

impl IntoIterator for Map {
    type Item = (Text, Value);
    type IntoIter = Either<
        std::vec::IntoIter<(Text, Value)>,
        std::collections::btree_map::IntoIter<Text, Value>,
    >;

    fn into_iter(self) -> Self::IntoIter {
        match self.0 {
            MapStorage::List(mut list) => {
                Left(Vec::from_iter(list.make_mut().iter_mut().map(mem::take)).into_iter())
            }
            MapStorage::Tree(tree) => Right(Arc::unwrap_or_clone(tree).into_iter()),
        }
    }
}

/// For duplicate keys, the last value wins.
impl<N: Into<Text>> Extend<(N, Value)> for Map {
    fn extend<I: IntoIterator<Item = (N, Value)>>(&mut self, fields: I) {
        for (name, value) in fields {
            self.insert(name, value);
        }
    }
}

impl<N: Into<Text>> FromIterator<(N, Value)> for Map {
    fn from_iter<I: IntoIterator<Item = (N, Value)>>(fields: I) -> Self {
        Map::take_from(&mut Vec::from_iter(
            fields.into_iter().map(|(name, value)| (name.into(), value)),
        ))
    }
}

/// Returns null for a missing field.
impl Index<&str> for Map {
    type Output = Value;

    fn index(&self, name: &str) -> &Value {
        self.get(name).unwrap_or(&Value::Null)
    }
}

impl PartialEq for Map {
    fn eq(&self, other: &Map) -> bool {
        self.is_shared_with(other) || (self.len() == other.len() && self.iter().eq(other))
    }
}

impl Eq for Map {}

impl fmt::Debug for Map {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_map().entries(self).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_comparison_checks_every_byte() {
        for length in 0..40 {
            let name = vec![b'a'; length];
            assert!(
                keys_equal(&name, &name) && !keys_equal(&name, &[&name[..], b"a"].concat()),
                "{length}"
            );
            for index in 0..length {
                let mut other = name.clone();
                other[index] = b'b';
                assert!(!keys_equal(&name, &other), "{index} of {length}");
            }
        }
    }
}

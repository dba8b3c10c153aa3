//! The fields of a JSON object, in the order of their names.
//!
//! In: names and values. Out: the same. Never: a copy of shared fields for what changes nothing about them; time that grows with the square
//! of their number.

use std::{collections::BTreeMap, fmt, mem, ops::Index, sync::Arc};

use either::Either::{self, Left, Right};

use crate::{
    Text, Value,
    field_list::{Field, FieldList},
};

/// Fields of a JSON object that are kept in a list. More are a tree, where a new one does not move the others.
const FEW: usize = 32;

/// Copies share their fields until one of them is changed.
#[derive(Clone)]
pub struct Map(Fields);

#[derive(Clone)]
enum Fields {
    /// Sorted, but searched from its beginning: most names differ by their lengths, which costs less to see than their order.
    Few(FieldList),
    Many(Arc<BTreeMap<Text, Value>>),
}

impl Default for Map {
    fn default() -> Self {
        Map::new()
    }
}

impl Map {
    pub const fn new() -> Self {
        Map(Fields::Few(FieldList::EMPTY))
    }

    /// Leaves blanks. Of equal names the last one counts.
    pub fn take_from(fields: &mut [(Text, Value)]) -> Self {
        let ascend = |fields: &[Field]| fields.is_sorted_by(|(one, _), (next, _)| one.bytes().lt(next.bytes()));
        let mut are_distinct = ascend(fields);
        if !are_distinct {
            fields.sort_by(|(one, _), (other, _)| one.cmp(other));
            are_distinct = ascend(fields);
        }
        if are_distinct && fields.len() <= FEW {
            return Map(Fields::Few(FieldList::take_from(fields)));
        }
        let mut map = Map::new();
        map.extend(fields.iter_mut().map(mem::take));
        map
    }

    /// Whether one is an unchanged copy of the other. Maps that are not may still be equal.
    pub fn is_shared_with(&self, other: &Map) -> bool {
        match (&self.0, &other.0) {
            (Fields::Few(one), Fields::Few(other)) => std::ptr::eq(&**one, &**other),
            (Fields::Many(one), Fields::Many(other)) => Arc::ptr_eq(one, other),
            _ => false,
        }
    }

    pub fn len(&self) -> usize {
        self.iter().len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn get(&self, name: &str) -> Option<&Value> {
        match &self.0 {
            Fields::Few(list) => position(list, name).map(|at| &list[at].1),
            Fields::Many(tree) => tree.get(name),
        }
    }

    pub fn contains_key(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    pub fn get_mut(&mut self, name: &str) -> Option<&mut Value> {
        match &mut self.0 {
            Fields::Few(list) => position(list, name).map(|at| &mut list.make_mut()[at].1),
            Fields::Many(tree) => tree.contains_key(name).then(|| Arc::make_mut(tree))?.get_mut(name),
        }
    }

    /// The field, which is made if it is missing.
    pub fn get_or_insert_with(&mut self, name: impl Into<Text>, value: impl FnOnce() -> Value) -> &mut Value {
        let (field, is_new) = self.field(name.into());
        if is_new {
            *field = value();
        }
        field
    }

    /// Out: the value that it had.
    pub fn insert(&mut self, name: impl Into<Text>, value: Value) -> Option<Value> {
        let (field, is_new) = self.field(name.into());
        Some(mem::replace(field, value)).filter(|_| !is_new)
    }

    /// Out: its value, and whether it is new, and null.
    fn field(&mut self, name: Text) -> (&mut Value, bool) {
        let fields = &mut self.0;
        if let Fields::Few(list) = fields
            && list.len() >= FEW
        {
            *fields = Fields::Many(Arc::new(list.iter().cloned().collect()));
        }
        match fields {
            Fields::Few(list) => {
                let known = position(list, &name);
                let at = known.unwrap_or_else(|| {
                    // From the end: fields mostly come in their order.
                    let at = list.iter().rposition(|(earlier, _)| earlier.bytes().lt(name.bytes())).map_or(0, |before| before + 1);
                    list.insert(at, (name, Value::Null));
                    at
                });
                (&mut list.make_mut()[at].1, known.is_none())
            }
            Fields::Many(tree) => {
                let is_new = !tree.contains_key(&name);
                (Arc::make_mut(tree).entry(name).or_default(), is_new)
            }
        }
    }

    pub fn remove(&mut self, name: &str) -> Option<Value> {
        match &mut self.0 {
            Fields::Few(list) => position(list, name).map(|at| list.remove(at).1),
            Fields::Many(tree) => tree.contains_key(name).then(|| Arc::make_mut(tree))?.remove(name),
        }
    }

    /// `keep` sees the fields in their order.
    pub fn retain(&mut self, mut keep: impl FnMut(&Text, &mut Value) -> bool) {
        match &mut self.0 {
            Fields::Few(list) => list.retain(|(name, value)| keep(name, value)),
            Fields::Many(tree) => Arc::make_mut(tree).retain(keep),
        }
    }

    #[inline]
    pub fn iter(&self) -> Iter<'_> {
        Iter(match &self.0 {
            Fields::Few(list) => Left(list.iter()),
            Fields::Many(tree) => Right(tree.iter()),
        })
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&Text, &mut Value)> {
        match &mut self.0 {
            Fields::Few(list) => Left(list.make_mut().iter_mut().map(|(name, value)| (&*name, value))),
            Fields::Many(tree) => Right(Arc::make_mut(tree).iter_mut()),
        }
    }

    pub fn keys(&self) -> impl ExactSizeIterator<Item = &Text> + Clone {
        self.iter().map(|(name, _)| name)
    }

    pub fn values(&self) -> impl ExactSizeIterator<Item = &Value> {
        self.iter().map(|(_, value)| value)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Value> {
        self.iter_mut().map(|(_, value)| value)
    }
}

#[inline]
fn position(list: &[(Text, Value)], name: &str) -> Option<usize> {
    list.iter().position(|(known, _)| is_same(known.as_bytes(), name.as_bytes()))
}

/// As `==`. Most names are two words at most, which are compared sooner than the C library is called.
#[inline]
fn is_same(one: &[u8], other: &[u8]) -> bool {
    fn by_ends<const N: usize>(one: &[u8], other: &[u8]) -> bool {
        one.first_chunk::<N>() == other.first_chunk() && one.last_chunk::<N>() == other.last_chunk()
    }
    one.len() == other.len()
        && match one.len() {
            4..8 => by_ends::<4>(one, other),
            8..=16 => by_ends::<8>(one, other),
            _ => one == other,
        }
}

/// Names with their values.
#[derive(Clone)]
pub struct Iter<'a>(Either<std::slice::Iter<'a, (Text, Value)>, std::collections::btree_map::Iter<'a, Text, Value>>);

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
    type IntoIter = Either<std::vec::IntoIter<(Text, Value)>, std::collections::btree_map::IntoIter<Text, Value>>;

    fn into_iter(self) -> Self::IntoIter {
        match self.0 {
            Fields::Few(mut list) => Left(Vec::from_iter(list.make_mut().iter_mut().map(mem::take)).into_iter()),
            Fields::Many(tree) => Right(Arc::unwrap_or_clone(tree).into_iter()),
        }
    }
}

/// Of equal names the last one counts.
impl<N: Into<Text>> Extend<(N, Value)> for Map {
    fn extend<I: IntoIterator<Item = (N, Value)>>(&mut self, fields: I) {
        for (name, value) in fields {
            self.insert(name, value);
        }
    }
}

impl<N: Into<Text>> FromIterator<(N, Value)> for Map {
    fn from_iter<I: IntoIterator<Item = (N, Value)>>(fields: I) -> Self {
        Map::take_from(&mut Vec::from_iter(fields.into_iter().map(|(name, value)| (name.into(), value))))
    }
}

/// Null for a field that is missing.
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
    fn names_differ_by_any_one_byte() {
        for length in 0..40 {
            let name = vec![b'a'; length];
            assert!(is_same(&name, &name) && !is_same(&name, &[&name[..], b"a"].concat()), "{length}");
            for at in 0..length {
                let mut other = name.clone();
                other[at] = b'b';
                assert!(!is_same(&name, &other), "{at} of {length}");
            }
        }
    }
}

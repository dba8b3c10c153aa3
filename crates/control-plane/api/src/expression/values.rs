//! Presents JSON values to CEL with the types that their schema gives them.
//!
//! Lists and objects are views that convert and charge only the elements that are read.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use cel::{
    ExecutionError,
    common::{
        traits::{self, Adder, Container, Indexer, Iterable, Sizer, Zeroer},
        types::{
            CelBool, CelBytes, CelDouble, CelDuration, CelInt, CelList, CelMap, CelNull,
            CelOptional, CelString, CelTimestamp, CelUInt, DYN_TYPE, Kind, LIST_TYPE, MAP_TYPE,
            Type,
        },
        value::{CowVal, Val},
    },
};
use jiff::SignedDuration;
use piecework_json::Value;

use super::{
    SchemaNode,
    cost::{BYTES_PER_UNIT, Meter},
    opaque::count_url_bytes,
};
use crate::{
    schema::{ListType, value_type::SchemaType},
    string_formats::parse_duration,
};

/// The maximum nesting of a value, which the crate clones and drops recursively.
const MAX_VALUE_DEPTH: usize = 256;

pub(super) type Result<T> = std::result::Result<T, ExecutionError>;

pub(super) fn build_error(message: impl ToString) -> ExecutionError {
    ExecutionError::function_error("", message)
}

pub(super) fn build_type_error() -> ExecutionError {
    ExecutionError::no_such_overload("", Vec::new())
}

/// Converts one level of `value`. Fails if a string does not have its schema's format.
pub(super) fn convert<'a>(
    value: &'a Value,
    schema: Option<&'a dyn SchemaNode>,
    meter: &'a Meter,
) -> Result<Box<dyn Val + 'a>> {
    let value_type = schema.and_then(|schema| schema.value_type());
    Ok(match value {
        Value::Null => Box::new(CelNull),
        Value::Bool(boolean) => Box::new(CelBool::from(*boolean)),
        Value::Number(number) => match number.as_i64() {
            Some(integer) if value_type != Some(SchemaType::Number) => {
                Box::new(CelInt::from(integer))
            }
            _ => Box::new(CelDouble::from(number.as_f64().unwrap_or(f64::NAN))),
        },
        Value::String(text) => {
            meter.charge(text.len() / BYTES_PER_UNIT)?;
            match value_type.and(schema).map_or("", |schema| schema.format()) {
                "byte" => {
                    Box::new(CelBytes::from(STANDARD.decode(text.as_bytes()).map_err(build_error)?))
                }
                "duration" => {
                    meter.charge(text.len())?;
                    Box::new(to_duration(parse_duration(text))?)
                }
                "date" => Box::new(parse_timestamp(&format!("{text}T00:00:00Z"))?),
                "date-time" => Box::new(parse_timestamp(text)?),
                _ => Box::new(CelString::from(text.as_str())),
            }
        }
        Value::Array(_) | Value::Object(_) => {
            Box::new(View { value, schema, meter, merged: None, elements: OnceLock::new() })
        }
    })
}

pub(super) fn to_duration(parsed: Option<SignedDuration>) -> Result<CelDuration> {
    let nanoseconds = parsed.and_then(|duration| duration.as_nanos().try_into().ok());
    let nanoseconds = nanoseconds.ok_or_else(|| build_conversion_error("Duration"))?;
    Ok(chrono::Duration::nanoseconds(nanoseconds).into())
}

/// Parses RFC 3339.
pub(super) fn parse_timestamp(text: &str) -> Result<CelTimestamp> {
    let time = chrono::DateTime::parse_from_rfc3339(text)
        .map_err(|_| build_conversion_error("Timestamp"))?;
    Ok(time.into())
}

/// Formats RFC 3339 as Go does: with the original offset, and without trailing zeros.
pub(super) fn format_timestamp(time: &CelTimestamp) -> String {
    let local = time.inner().format("%FT%T%.9f").to_string();
    let offset = time.inner().offset().to_string().replace("+00:00", "Z");
    format!("{}{offset}", local.trim_end_matches('0').trim_end_matches('.'))
}

fn build_conversion_error(target: &str) -> ExecutionError {
    build_error(format!("type conversion error from 'string' to 'google.protobuf.{target}'"))
}

/// Returns the property that an identifier such as `a__dash__b` or `__namespace__` stands for.
pub(super) fn unescape(identifier: &str) -> String {
    let parts = identifier.split("__").enumerate().map(|(position, part)| match part {
        _ if position % 2 == 0 => part,
        "underscores" => "__",
        "dot" => ".",
        "dash" => "-",
        "slash" => "/",
        keyword => keyword,
    });
    parts.collect()
}

pub(super) fn as_str(value: &dyn Val) -> Option<&str> {
    value.downcast_ref::<CelString>().map(CelString::inner)
}

pub(super) fn as_int(value: &dyn Val) -> Option<i64> {
    value.downcast_ref::<CelInt>().map(|integer| *integer.inner())
}

fn as_double(value: &dyn Val) -> Option<f64> {
    (value.downcast_ref::<CelDouble>().map(|double| *double.inner()))
        .or_else(|| value.downcast_ref::<CelUInt>().map(|integer| *integer.inner() as f64))
        .or_else(|| as_int(value).map(|integer| integer as f64))
}

/// Returns the size of a list, map or string, and otherwise 0.
pub(super) fn count(value: &dyn Val) -> usize {
    value.as_sizer().map_or(0, |sizer| *sizer.size().inner() as usize)
}

/// Iterates over the items of a list or the keys of a map.
pub(super) fn iterate<'b, 'v>(
    value: &'b (dyn Val + 'v),
) -> impl Iterator<Item = &'b (dyn Val + 'v)> {
    let mut elements = value.as_iterable().map(|iterable| iterable.iter());
    std::iter::from_fn(move || elements.as_mut()?.next())
}

pub(super) fn look_up<'b, 'v>(map: &'b (dyn Val + 'v), key: &dyn Val) -> Option<CowVal<'b, 'v>> {
    map.as_indexer()?.get(key).ok()
}

/// Returns true for a list or map that the expression has built, as opposed to a view.
pub(super) fn is_built(value: &dyn Val) -> bool {
    value.downcast_ref::<CelList>().is_some() || value.downcast_ref::<CelMap>().is_some()
}

/// Implements `==`. The crate's own lists and maps never equal a view.
pub(super) fn are_equal(left: &dyn Val, right: &dyn Val) -> bool {
    match [left, right].map(|value| value.downcast_ref::<CelOptional>()?.option()) {
        [Some(left), Some(right)] => are_equal(left, right),
        _ if is_built(left) => have_same_shape(left, right) && have_equal_elements(left, right),
        _ => left.equals(right),
    }
}

fn have_same_shape(left: &dyn Val, right: &dyn Val) -> bool {
    left.get_type().kind() == right.get_type().kind() && count(left) == count(right)
}

fn have_equal_elements(left: &dyn Val, right: &dyn Val) -> bool {
    if left.get_type().kind() == Kind::List {
        return iterate(left).zip(iterate(right)).all(|(left, right)| are_equal(left, right));
    }
    iterate(left).all(|key| match (look_up(left, key), look_up(right, key)) {
        (Some(left), Some(right)) => are_equal(&*left, &*right),
        // A null property cannot be read.
        (None, None) => right.as_container().is_some_and(|map| map.contains(key) == Ok(true)),
        _ => false,
    })
}

/// A JSON list or object.
#[derive(Debug)]
struct View<'a> {
    value: &'a Value,
    schema: Option<&'a dyn SchemaNode>,
    meter: &'a Meter,
    /// Replaces the items of `value` in the result of `+`, which keeps the list type.
    merged: Option<Arc<[Box<dyn Val + 'a>]>>,
    /// The items or keys, kept because the crate iterates by reference.
    elements: OnceLock<Vec<Box<dyn Val + 'a>>>,
}

impl<'a> View<'a> {
    fn list_type(&self) -> &ListType {
        self.schema
            .filter(|_| self.value.is_array())
            .map_or(&ListType::Atomic, |schema| schema.list_type())
    }

    fn convert_item(&self, item: &'a Value) -> Result<Box<dyn Val + 'a>> {
        convert(item, self.schema.and_then(|schema| schema.items()), self.meter)
    }

    fn convert_elements(&self) -> Vec<Box<dyn Val + 'a>> {
        if let Some(items) = &self.merged {
            return items.to_vec();
        }
        let as_string = |text: &'a str| Box::new(CelString::from(text)) as Box<dyn Val + 'a>;
        let keys = self.value.as_object().into_iter().flatten().map(|(key, _)| as_string(key));
        // Iteration cannot fail, so a malformed item stays a string and fails where it is used.
        let items = self.value.as_array().into_iter().flatten().map(|item| {
            self.convert_item(item).unwrap_or_else(|_| as_string(item.as_str().unwrap_or_default()))
        });
        keys.chain(items).collect()
    }

    /// Returns the scalars that identify an item in this set or map list.
    fn identify(&self, item: &dyn Val) -> Vec<Option<String>> {
        let format = |scalar: &dyn Val| {
            as_str(scalar).map(str::to_owned).or_else(|| Some(as_double(scalar)?.to_string()))
        };
        match self.list_type() {
            ListType::Map(keys) if self.meter.charge(keys.len()).is_ok() => keys
                .iter()
                .map(|key| format(&*look_up(item, &CelString::from(key.as_str()))?))
                .collect(),
            _ => vec![format(item)],
        }
    }

    /// Pairs each item of `other` with the position of the own item that `is_match` accepts. Only
    /// items with the same identity are tried, so that the cost is linear.
    fn pair_items<'b, 'v>(
        &self,
        other: &'b (dyn Val + 'v),
        is_match: impl Fn(&dyn Val, &dyn Val) -> bool,
    ) -> Vec<(Option<usize>, &'b (dyn Val + 'v))> {
        let mut index: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (position, item) in iterate(self).enumerate() {
            index.entry(self.identify(item)).or_default().push((position, item));
        }
        let find = |item: &dyn Val| {
            let cost = 1 + count(item) / BYTES_PER_UNIT;
            let candidates = index.get(&self.identify(item))?.iter();
            let mut affordable = candidates.take_while(|_| self.meter.charge(cost).is_ok());
            affordable.find(|(_, own)| is_match(*own, item)).map(|(position, _)| *position)
        };
        iterate(other).map(|item| (find(item), item)).collect()
    }
}

impl Val for View<'_> {
    fn get_type(&self) -> &Type {
        if self.value.is_array() { &LIST_TYPE } else { &MAP_TYPE }
    }

    fn cel_type() -> &'static Type {
        &DYN_TYPE
    }

    fn as_adder<'b, 'v>(&'b self) -> Option<&'b (dyn Adder + 'v)>
    where
        Self: 'v,
    {
        if self.value.is_array() { Some(self) } else { None }
    }

    fn as_container(&self) -> Option<&dyn Container> {
        Some(self)
    }

    fn as_indexer<'b, 'v>(&'b self) -> Option<&'b (dyn Indexer + 'v)>
    where
        Self: 'v,
    {
        Some(self)
    }

    fn as_iterable<'b, 'v>(&'b self) -> Option<&'b (dyn Iterable + 'v)>
    where
        Self: 'v,
    {
        Some(self)
    }

    fn as_sizer(&self) -> Option<&dyn Sizer> {
        Some(self)
    }

    fn as_zeroer(&self) -> Option<&dyn Zeroer> {
        Some(self)
    }

    fn equals(&self, other: &dyn Val) -> bool {
        have_same_shape(self, other)
            && match self.list_type() {
                ListType::Atomic => have_equal_elements(self, other),
                _ => self.pair_items(other, are_equal).iter().all(|(own, _)| own.is_some()),
            }
    }

    fn clone_as_boxed<'v>(&self) -> Box<dyn Val + 'v>
    where
        Self: 'v,
    {
        Box::new(View { merged: self.merged.clone(), elements: OnceLock::new(), ..*self })
    }
}

impl Adder for View<'_> {
    /// Concatenates lists. In a set or map list, an item replaces the one with the same key.
    fn add<'b, 'v>(&'b self, other: &(dyn Val + 'v)) -> Result<CowVal<'b, 'v>>
    where
        Self: 'v,
    {
        let pairs = match self.list_type() {
            _ if other.get_type().kind() != Kind::List => return Err(build_type_error()),
            ListType::Atomic => iterate(other).map(|item| (None, item)).collect(),
            ListType::Set => self.pair_items(other, are_equal),
            ListType::Map(keys) => self.pair_items(other, |left, right| {
                let mut keys = keys.iter().map(|key| CelString::from(key.as_str()));
                keys.all(|key| look_up(left, &key) == look_up(right, &key))
            }),
        };
        let mut items: Vec<Box<dyn Val + 'v>> = self.convert_elements();
        for (position, item) in pairs {
            match position {
                Some(position) => items[position] = item.clone_as_boxed(),
                None => items.push(item.clone_as_boxed()),
            }
        }
        if matches!(self.list_type(), ListType::Atomic) {
            return Ok(CowVal::owned(CelList::from(items)));
        }
        // The caller does not charge for the items of a view.
        items.iter().try_for_each(|item| charge_value(&**item, is_built, 1, self.meter))?;
        let View { value, schema, meter, .. } = *self;
        let merged = Some(items.into());
        Ok(CowVal::owned(View { value, schema, meter, merged, elements: OnceLock::new() }))
    }
}

impl Container for View<'_> {
    fn contains(&self, key: &dyn Val) -> Result<bool> {
        Ok(as_str(key).is_some_and(|key| self.value.get(key).is_some()))
    }
}

impl Indexer for View<'_> {
    fn get<'b, 'v>(&'b self, key: &dyn Val) -> Result<CowVal<'b, 'v>>
    where
        Self: 'v,
    {
        if let Value::Array(items) = self.value {
            let index = as_int(key).ok_or_else(build_type_error)?;
            let position = usize::try_from(index).ok().filter(|position| *position < count(self));
            let position = position.ok_or(ExecutionError::IndexOutOfBounds(index.into()))?;
            return Ok(match &self.merged {
                Some(merged) => CowVal::Borrowed(&*merged[position]),
                None => CowVal::Owned(self.convert_item(&items[position])?),
            });
        }
        let name = as_str(key).ok_or_else(build_type_error)?;
        let find = |name: &str| {
            Some((self.value.get(name)?, self.schema.and_then(|schema| schema.field(name))))
        };
        let has_properties = self.schema.is_some_and(|schema| schema.has_properties());
        let found = if has_properties {
            // An unknown field must not hide the property whose escaped name it has.
            let unescaped = name.contains("__").then(|| unescape(name));
            let is_property = |name: &str| self.schema.and_then(|node| node.field(name)).is_some();
            let property = unescaped.filter(|other| !is_property(name) && is_property(other));
            find(property.as_deref().unwrap_or(name)).filter(|(value, _)| !value.is_null())
        } else {
            find(name)
        };
        let (value, schema) = found.ok_or_else(|| ExecutionError::no_such_key(name))?;
        Ok(CowVal::Owned(convert(value, schema, self.meter)?))
    }

    fn steal<'v>(self: Box<Self>, key: &dyn Val) -> Result<Box<dyn Val + 'v>>
    where
        Self: 'v,
    {
        self.get(key).map(CowVal::into_owned)
    }
}

impl Iterable for View<'_> {
    fn iter<'b, 'v>(&'b self) -> Box<dyn traits::Iterator<'b, 'v> + 'b>
    where
        Self: 'v,
    {
        let elements = match self.meter.charge(count(self)) {
            Ok(()) if let Some(items) = &self.merged => &items[..],
            Ok(()) => self.elements.get_or_init(|| self.convert_elements()).as_slice(),
            Err(_) => &[],
        };
        Box::new(Elements { rest: elements.iter(), meter: self.meter })
    }
}

impl Sizer for View<'_> {
    fn size(&self) -> CelInt {
        let length = match self.value {
            _ if let Some(items) = &self.merged => items.len(),
            Value::Object(fields) => fields.len(),
            list => list.as_array().map_or(0, Vec::len),
        };
        CelInt::from(length as i64)
    }
}

impl Zeroer for View<'_> {
    fn is_zero_value(&self) -> bool {
        count(self) == 0
    }
}

/// The elements of a view. They end early above the cost limit, which discards the result.
struct Elements<'b, 'a> {
    rest: std::slice::Iter<'b, Box<dyn Val + 'a>>,
    meter: &'b Meter,
}

impl<'b, 'a: 'v, 'v> traits::Iterator<'b, 'v> for Elements<'b, 'a> {
    fn next(&mut self) -> Option<&'b (dyn Val + 'v)> {
        let element = self.rest.next()?.as_ref();
        self.meter.charge(count_bytes(element) / BYTES_PER_UNIT).ok()?;
        Some(element)
    }
}

/// Returns the length of a string or bytes, and otherwise 0.
pub(super) fn count_bytes(value: &dyn Val) -> usize {
    let bytes = || value.downcast_ref::<CelBytes>().map_or(0, |bytes| bytes.len());
    as_str(value).map_or_else(bytes, str::len)
}

/// Charges for the size of `value`, including the lists and maps that `should_enter` accepts.
pub(super) fn charge_value(
    value: &dyn Val,
    should_enter: fn(&dyn Val) -> bool,
    depth: usize,
    meter: &Meter,
) -> Result<()> {
    let bytes = count_bytes(value) + count_url_bytes(value);
    meter.charge(if depth > MAX_VALUE_DEPTH { usize::MAX } else { 1 + bytes / BYTES_PER_UNIT })?;
    let charge = |inner: &dyn Val| charge_value(inner, should_enter, depth + 1, meter);
    if let Some(inner) = value.downcast_ref::<CelOptional>().and_then(CelOptional::option) {
        charge(inner)?;
    } else if should_enter(value) {
        for element in iterate(value) {
            charge(element)?;
            if value.get_type().kind() == Kind::Map
                && let Some(entry) = look_up(value, element)
            {
                charge(&*entry)?;
            }
        }
    }
    Ok(())
}

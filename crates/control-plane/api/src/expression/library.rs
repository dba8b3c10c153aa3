//! Declares the functions that expressions can call: the crate's extensions that Kubernetes
//! enables, and Kubernetes' own functions for lists, quantities, URLs and formats.

use std::{
    cmp::Ordering,
    sync::{Arc, LazyLock},
};

use cel::{
    DeclarationError, Env,
    common::{
        functions::Function,
        types::{
            CelBool, CelDouble, CelInt, CelOptional, CelString, DYN_TYPE, Kind, LIST_TYPE,
            STRING_TYPE, Type,
        },
        value::{CowVal, Val},
    },
    extensions,
};

use super::{
    formats::{FORMATS, Format},
    opaque::{Opaque, Url},
    values::{Result, are_equal, as_int, as_str, build_error, build_type_error, iterate},
};
use crate::{quantity::Quantity, string_formats::is_uri};

const FORMAT_TYPE: Type = Type::simple_type(Kind::Opaque, "kubernetes.NamedFormat");
const QUANTITY_TYPE: Type = Type::simple_type(Kind::Opaque, "kubernetes.Quantity");
const URL_TYPE: Type = Type::simple_type(Kind::Opaque, "kubernetes.URL");

pub(super) fn environment() -> &'static Arc<Env> {
    static ENVIRONMENT: LazyLock<Arc<Env>> =
        LazyLock::new(|| Arc::new(build_environment().expect("the overloads are distinct")));
    &ENVIRONMENT
}

fn build_environment() -> std::result::Result<Env, DeclarationError> {
    let mut env = Env::stdlib();
    env.add_extension(extensions::strings)?;
    env.add_extension(extensions::lists)?;
    env.add_extension(extensions::sets)?;
    env.add_extension(extensions::network)?;
    env.add_extension(extensions::two_var_comprehensions)?;
    for (name, function) in PARSERS {
        env.add_overload(name, name, vec![STRING_TYPE], *function)?;
    }
    for (name, _) in FORMATS {
        // Only declared: `calls` knows the name that was called, and passes it to `find_format`.
        env.add_overload(&format!("format.{name}"), name, Vec::new(), |_| Err(build_type_error()))?;
    }
    env.add_member_overload("validate", "validate", FORMAT_TYPE, vec![STRING_TYPE], validate)?;
    env.add_overload("sign", "sign_quantity", vec![QUANTITY_TYPE], find_sign)?;
    for (receiver, methods) in
        [(LIST_TYPE, LIST_METHODS), (QUANTITY_TYPE, QUANTITY_METHODS), (URL_TYPE, URL_METHODS)]
    {
        for (name, arity, method) in methods {
            let arguments: Vec<Type> = (0..*arity).map(|_| DYN_TYPE).collect();
            env.add_member_overload(name, name, receiver.to_owned(), arguments, *method)?;
        }
    }
    Ok(env)
}

/// A method as `(name, number of arguments after the receiver, implementation)`.
type Method = (&'static str, usize, Function);

const PARSERS: &[(&str, Function)] = &[
    ("quantity", |args| wrap_quantity(parse_quantity(&*args[0])?)),
    ("isQuantity", |args| wrap_bool(parse_quantity(&*args[0]).is_ok())),
    ("url", |args| Ok(CowVal::owned(Opaque(parse_url(&*args[0])?, const { &URL_TYPE })))),
    ("isURL", |args| wrap_bool(as_str(&*args[0]).is_some_and(is_uri))),
    ("format.named", |args| wrap_optional(as_str(&*args[0]).and_then(find_format).as_deref())),
];

const LIST_METHODS: &[Method] = &[
    ("first", 0, |args| wrap_optional(iterate(&*args[0]).next())),
    ("last", 0, |args| wrap_optional(iterate(&*args[0]).last())),
    ("min", 0, |args| find_extreme(&*args[0], Ordering::Less, "min")),
    ("max", 0, |args| find_extreme(&*args[0], Ordering::Greater, "max")),
    ("indexOf", 1, |args| wrap_int(find_item(&*args[0], &*args[1]).next().unwrap_or(-1))),
    ("lastIndexOf", 1, |args| wrap_int(find_item(&*args[0], &*args[1]).last().unwrap_or(-1))),
    ("isSorted", 0, |args| is_sorted(&*args[0]).and_then(wrap_bool)),
    ("sum", 0, |args| sum(&*args[0], "int")),
];

const QUANTITY_METHODS: &[Method] = &[
    ("sign", 0, find_sign),
    ("isInteger", 0, |args| wrap_bool(read_quantity(&*args[0])?.is_integer())),
    ("asInteger", 0, |args| match read_quantity(&*args[0])? {
        quantity if quantity.is_integer() => wrap_int(quantity.value()),
        _ => Err(build_error("cannot convert value to integer")),
    }),
    ("asApproximateFloat", 0, |args| {
        Ok(CowVal::owned(CelDouble::from(read_quantity(&*args[0])?.nano as f64 / 1e9)))
    }),
    ("add", 1, |args| {
        wrap_quantity(read_quantity(&*args[0])?.saturating_add(read_quantity(&*args[1])?))
    }),
    ("sub", 1, |args| wrap_quantity(subtract_quantities(&args)?)),
    ("compareTo", 1, |args| wrap_int(subtract_quantities(&args)?.nano.signum() as i64)),
    ("isLessThan", 1, |args| wrap_bool(subtract_quantities(&args)?.nano < 0)),
    ("isGreaterThan", 1, |args| wrap_bool(subtract_quantities(&args)?.nano > 0)),
];

const URL_METHODS: &[Method] = &[
    ("getScheme", 0, |args| wrap_string(&read_url(&*args[0])?.scheme)),
    ("getHost", 0, |args| wrap_string(&read_url(&*args[0])?.host)),
    ("getHostname", 0, |args| wrap_string(read_url(&*args[0])?.split_host().0)),
    ("getPort", 0, |args| wrap_string(read_url(&*args[0])?.split_host().1)),
    ("getEscapedPath", 0, |args| wrap_string(&read_url(&*args[0])?.escape_path())),
    ("getQuery", 0, |args| {
        #[expect(clippy::disallowed_types, reason = "the crate converts no other map")]
        let mut query = std::collections::HashMap::<String, Vec<String>>::new();
        for (name, value) in url::form_urlencoded::parse(read_url(&*args[0])?.query.as_bytes()) {
            query.entry(name.into()).or_default().push(value.into());
        }
        wrap_value(query.into())
    }),
];

pub(super) fn wrap_bool<'b, 'v>(value: bool) -> Result<CowVal<'b, 'v>> {
    Ok(CowVal::owned(CelBool::from(value)))
}

pub(super) fn wrap_int<'b, 'v>(value: i64) -> Result<CowVal<'b, 'v>> {
    Ok(CowVal::owned(CelInt::from(value)))
}

pub(super) fn wrap_string<'b, 'v>(value: &str) -> Result<CowVal<'b, 'v>> {
    Ok(CowVal::owned(CelString::from(value.to_owned())))
}

pub(super) fn wrap_value<'b, 'v>(value: cel::Value) -> Result<CowVal<'b, 'v>> {
    Ok(CowVal::Owned(Box::<dyn Val>::try_from(value)?))
}

pub(super) fn wrap_optional<'b, 'v>(value: Option<&(dyn Val + 'v)>) -> Result<CowVal<'b, 'v>> {
    Ok(CowVal::owned(CelOptional::from(value.map(|value| value.clone_as_boxed()))))
}

fn wrap_quantity<'b, 'v>(value: Quantity) -> Result<CowVal<'b, 'v>> {
    Ok(CowVal::owned(Opaque(value, const { &QUANTITY_TYPE })))
}

/// Returns the positions of `wanted` in `list`.
pub(super) fn find_item(list: &dyn Val, wanted: &dyn Val) -> impl Iterator<Item = i64> {
    (0..)
        .zip(iterate(list))
        .filter_map(move |(index, item)| are_equal(item, wanted).then_some(index))
}

fn compare(left: &dyn Val, right: &dyn Val) -> Result<Ordering> {
    left.as_comparer().ok_or_else(build_type_error)?.compare(right)
}

fn is_sorted(list: &dyn Val) -> Result<bool> {
    let mut pairs = iterate(list).zip(iterate(list).skip(1));
    pairs.try_fold(true, |sorted, (left, right)| Ok(sorted && compare(left, right)?.is_le()))
}

fn find_extreme<'b, 'v>(
    list: &(dyn Val + 'v),
    order: Ordering,
    name: &str,
) -> Result<CowVal<'b, 'v>> {
    let mut items = iterate(list);
    let mut extreme =
        items.next().ok_or_else(|| build_error(format!("{name} called on empty list")))?;
    for item in items {
        if compare(item, extreme)? == order {
            extreme = item;
        }
    }
    Ok(CowVal::Owned(extreme.clone_as_boxed()))
}

/// Adds the items. `item_type` names the type of the zero that an empty list gives.
pub(super) fn sum<'b, 'v>(list: &(dyn Val + 'v), item_type: &str) -> Result<CowVal<'b, 'v>> {
    let mut items = iterate(list);
    let Some(mut total) = items.next().map(|item| item.clone_as_boxed()) else {
        return wrap_value(match item_type {
            "double" => cel::Value::Float(0.0),
            "uint" => cel::Value::UInt(0),
            "google.protobuf.Duration" => cel::Value::Duration(chrono::Duration::zero()),
            _ => cel::Value::Int(0),
        });
    };
    for item in items {
        // Strings and lists have `+`, but no sum.
        let adder = total.as_adder().filter(|_| total.as_sizer().is_none());
        let next = adder.ok_or_else(build_type_error)?.add(item)?.into_owned();
        total = next;
    }
    Ok(CowVal::Owned(total))
}

pub(super) fn find_format<'b, 'v>(name: &str) -> Option<CowVal<'b, 'v>> {
    Some(CowVal::owned(Opaque(Format::find(name)?, const { &FORMAT_TYPE })))
}

fn validate<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>> {
    let Opaque(format, _) =
        args[0].downcast_ref::<Opaque<Format>>().ok_or_else(build_type_error)?;
    let violations = format.validate(as_str(&*args[1]).unwrap_or_default());
    if violations.is_empty() {
        return wrap_optional(None);
    }
    wrap_optional(Some(&*wrap_value(violations.into())?))
}

fn parse_quantity(text: &dyn Val) -> Result<Quantity> {
    Quantity::parse(as_str(text).unwrap_or_default()).map_err(build_error)
}

fn read_quantity(value: &dyn Val) -> Result<Quantity> {
    let quantity = value.downcast_ref::<Opaque<Quantity>>().map(|opaque| opaque.0);
    quantity.or_else(|| as_int(value).map(Quantity::from_value)).ok_or_else(build_type_error)
}

fn subtract_quantities(args: &[CowVal]) -> Result<Quantity> {
    let negated = Quantity { nano: -read_quantity(&*args[1])?.nano };
    Ok(read_quantity(&*args[0])?.saturating_add(negated))
}

fn find_sign<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>> {
    wrap_int(read_quantity(&*args[0])?.nano.signum() as i64)
}

fn read_url(value: &dyn Val) -> Result<&Url> {
    value.downcast_ref::<Opaque<Url>>().map(|opaque| &opaque.0).ok_or_else(build_type_error)
}

fn parse_url(text: &dyn Val) -> Result<Url> {
    as_str(text)
        .and_then(Url::parse)
        .ok_or_else(|| build_error("URL parse error during conversion from string"))
}

//! The functions that an instrumented expression calls. They charge for values and calls, and
//! replace those functions of the crate that differ from Kubernetes or have no bound.

use std::{collections::BTreeMap, sync::Arc};

use cel::{
    Context, FunctionContext,
    common::{
        ast::operators,
        types::{CelDouble, CelTimestamp, Kind},
        value::{CowVal, Val},
    },
};

use super::{
    cost::{BYTES_PER_UNIT, Meter},
    library::{self, environment, wrap_bool, wrap_int, wrap_string, wrap_value},
    opaque::count_url_bytes,
    values::{
        self, Result, are_equal, as_int, as_str, build_error, build_type_error, charge_value,
        count, count_bytes,
    },
};
use crate::{duration, pattern::Pattern};

/// Charges for its argument and returns it.
pub(super) const CHARGE: &str = "@charge";
/// Calls the function that its last argument names.
pub(super) const FUNCTION: &str = "@function";
/// Calls the method that its last argument names.
pub(super) const METHOD: &str = "@method";

const PATTERN_STEPS_PER_UNIT: usize = 32;
/// The Unix time of 0001-01-01, which is the zero value in Go. The crate uses 1970.
const ZERO_TIMESTAMP_SECONDS: i64 = -62_135_596_800;

/// The compiled pattern literals of an expression.
pub(super) type Patterns = BTreeMap<String, Pattern>;

type Callback =
    Box<dyn for<'b, 'v> Fn(&mut FunctionContext<'b, 'v>) -> Result<CowVal<'b, 'v>> + Send + Sync>;

pub(super) fn build_context<'v>(
    meter: &Arc<Meter>,
    patterns: &Arc<Patterns>,
) -> Result<Context<'v, 'v>> {
    let mut context = Context::with_env(Arc::clone(environment()));
    for style in [CHARGE, FUNCTION, METHOD] {
        let meter = Arc::clone(meter);
        let patterns = Arc::clone(patterns);
        let callback: Callback = Box::new(move |invocation| {
            let mut args = std::mem::take(&mut invocation.args);
            let mut value = args.pop().ok_or_else(build_type_error)?;
            if style != CHARGE {
                let name = as_str(&*value).unwrap_or_default();
                meter.charge(estimate_cost(name, &args, &meter)?)?;
                value = call(name, style == METHOD, args, &meter, &patterns)?;
            }
            charge_value(&*value, values::is_built, 0, &meter)?;
            Ok(value)
        });
        context.add_function(style, callback).map_err(build_error)?;
    }
    Ok(context)
}

/// Returns the cost of a call that can take more time or memory than its arguments.
fn estimate_cost(name: &str, args: &[CowVal], meter: &Meter) -> Result<usize> {
    let weigh = |value: &dyn Val| {
        let before = meter.spent();
        charge_value(value, |_| true, 0, meter).map(|()| meter.spent() - before)
    };
    let count_matches = |text: &dyn Val, part: &dyn Val| {
        as_str(text).zip(as_str(part)).map_or(0, |(text, part)| text.matches(part).count())
    };
    let repeat = |text: &dyn Val, times| count_bytes(text).saturating_mul(times) / BYTES_PER_UNIT;
    let args: Vec<&dyn Val> = args.iter().map(|argument| &**argument).collect();
    Ok(match (name, &args[..]) {
        ("replace", &[text, old, new, ..]) => repeat(new, count_matches(text, old)),
        ("split", &[text, separator, ..]) => count_matches(text, separator),
        ("join", &[list, separator]) => repeat(separator, count(list)),
        ("indexOf" | "lastIndexOf", &[text, part, ..]) => repeat(part, count_bytes(text)),
        // A number can have hundreds of digits.
        ("format", &[_, list]) => weigh(list)? * 16,
        ("validate", &[_, text]) => count_bytes(text),
        ("getQuery", &[url]) => count_url_bytes(url),
        ("lists.range", &[end]) => as_int(end).and_then(|end| end.try_into().ok()).unwrap_or(0),
        ("sort" | "@sortByAssociatedKeys", &[.., keys]) => {
            weigh(keys)? * (count(keys) + 1).ilog2() as usize
        }
        ("distinct", &[list]) => weigh(list)?.saturating_mul(count(list)) / 2,
        ("sets.contains" | "sets.equivalent" | "sets.intersects", &[left, right]) => {
            weigh(left)?.saturating_mul(count(right)) / 2
        }
        _ => 0,
    })
}

fn call<'b, 'v>(
    name: &str,
    is_method: bool,
    args: Vec<CowVal<'b, 'v>>,
    meter: &Meter,
    patterns: &Patterns,
) -> Result<CowVal<'b, 'v>> {
    let text = args.first().and_then(|first| as_str(&**first));
    let integer = args.last().and_then(|last| as_int(&**last));
    let time = args.first().and_then(|first| first.downcast_ref::<CelTimestamp>());
    match (name, text, &args[..]) {
        (operators::EQUALS, _, [left, right]) => wrap_bool(are_equal(&**left, &**right)),
        (operators::NOT_EQUALS, _, [left, right]) => wrap_bool(!are_equal(&**left, &**right)),
        (operators::IN, _, [item, list]) if list.get_type().kind() == Kind::List => {
            wrap_bool(library::find_item(&**list, &**item).next().is_some())
        }
        (operators::IN, _, [key, map]) => {
            wrap_bool(map.as_container().ok_or_else(build_type_error)?.contains(&**key)?)
        }
        ("matches" | "find" | "findAll", Some(text), [_, source, ..]) => {
            let source = as_str(&**source).ok_or_else(build_type_error)?;
            match patterns.get(source) {
                Some(pattern) => search(name, text, pattern, integer, meter),
                None => {
                    search(name, text, &compile_pattern(source, meter, &mut 0)?, integer, meter)
                }
            }
        }
        // The crate ignores trailing text, as in `1h30`.
        ("duration", Some(text), _) => {
            values::to_duration(duration::parse(text)).map(CowVal::owned)
        }
        ("timestamp", Some(text), _) => values::parse_timestamp(text).map(CowVal::owned),
        ("string", _, [value]) if let Some(double) = value.downcast_ref::<CelDouble>() => {
            wrap_string(&crate::text::format_float(*double.inner()))
        }
        ("string", ..) if let Some(time) = time => wrap_string(&values::format_timestamp(time)),
        ("optional.ofNonZeroValue", ..) if let Some(time) = time => {
            let zero = chrono::DateTime::from_timestamp(ZERO_TIMESTAMP_SECONDS, 0);
            library::wrap_optional((Some(time.inner().to_utc()) != zero).then_some(&*args[0]))
        }
        // Without a time zone, the crate's `getHours` and the like would use the offset, not UTC.
        (_, _, [timestamp]) if is_method && time.is_some() => {
            let args = vec![CowVal::Owned(timestamp.clone_as_boxed()), wrap_string("UTC")?];
            call(name, is_method, args, meter, patterns)
        }
        ("sum", _, [list, item_type]) => {
            library::sum(&**list, as_str(&**item_type).unwrap_or_default())
        }
        (_, _, []) if let Some(name) = name.strip_prefix("format.") => {
            library::find_format(name).ok_or_else(build_type_error)
        }
        ("indexOf" | "lastIndexOf", Some(_), [text, part, _])
            if count(&**part) > 0 && integer >= Some(count(&**text) as i64) =>
        {
            wrap_int(-1)
        }
        // `find_overload` does not return this one, because it is a closure.
        ("lists.range", ..) => {
            wrap_value(Vec::from_iter(0..integer.ok_or_else(build_type_error)?).into())
        }
        _ => {
            let function = environment().function(name).ok_or_else(build_type_error)?;
            function.find_overload(is_method, &args).ok_or_else(build_type_error)?(args)
        }
    }
}

/// Compiles a pattern, charges its size and adds it to `used_bytes`.
pub(super) fn compile_pattern(
    source: &str,
    meter: &Meter,
    used_bytes: &mut usize,
) -> Result<Pattern> {
    meter.charge(source.len())?;
    let before = *used_bytes;
    let pattern = Pattern::compile(source, used_bytes);
    meter.charge((*used_bytes - before) / BYTES_PER_UNIT)?;
    pattern.map_err(|message| build_error(format!("error parsing regexp: {message}")))
}

/// Implements `matches`, `find` and `findAll`. A negative `limit` is none.
fn search<'b, 'v>(
    name: &str,
    text: &str,
    pattern: &Pattern,
    limit: Option<i64>,
    meter: &Meter,
) -> Result<CowVal<'b, 'v>> {
    let find = |start| {
        let search = pattern.search(text, start, meter.remaining() * PATTERN_STEPS_PER_UNIT);
        meter.charge(1 + search.steps / PATTERN_STEPS_PER_UNIT).map(|()| search.found)
    };
    match name {
        "matches" => wrap_bool(find(0)?.is_some()),
        "find" => wrap_string(find(0)?.map_or("", |range| &text[range])),
        _ => {
            let mut found = Vec::new();
            let mut start = 0;
            let mut last_end = None;
            while limit != Some(found.len() as i64)
                && let Some(range) = find(start)?
            {
                start = range.end + usize::from(range.is_empty());
                if last_end.replace(range.end) != Some(range.end) {
                    found.push(&text[range]);
                }
            }
            wrap_value(found.into())
        }
    }
}

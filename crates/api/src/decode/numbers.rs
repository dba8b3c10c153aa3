//! Numbers that were written with a fraction of nothing (`1e3`, `4.0`).
//!
//! In: a value from YAML or from a strategic merge patch, which upstream's converters take to integers on their way. Out: the same with
//! integers. Never: a change to a number that is none; JSON bodies (there `4.0` is no integer for upstream either).

use piecework_json::{Number, Value};

/// Beyond this a double has no exact neighbour any more: 2^63.
const LIMIT: f64 = 9_223_372_036_854_775_808.0;

/// Makes integers of all numbers without a fraction.
pub fn whole_numbers(value: &mut Value) {
    match value {
        Value::Number(number) if number.is_f64() => {
            let whole = number.as_f64().filter(|float| float.fract() == 0.0 && float.abs() < LIMIT);
            if let Some(float) = whole {
                *number = Number::from(float as i64);
            }
        }
        Value::Array(items) => items.iter_mut().for_each(whole_numbers),
        Value::Object(fields) => fields.values_mut().for_each(whole_numbers),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    #[test]
    fn only_what_is_whole_changes() {
        let mut value = json!({"a": [4.0, 1e3, -2.0, 0.5, 1e300, 7], "b": {"c": "4.0"}});
        whole_numbers(&mut value);
        assert_eq!(value, json!({"a": [4, 1000, -2, 0.5, 1e300, 7], "b": {"c": "4.0"}}));
    }
}

//! Converts integral floats such as `1e3` and `4.0` to integers.
//!
//! Upstream does this for YAML and strategic merge patches, but not for JSON bodies.

use piecework_json::{Number, Value};

/// 2^63, the exclusive bound on magnitudes that fit in an `i64`.
const LIMIT: f64 = 9_223_372_036_854_775_808.0;

/// Recursively converts floats without a fractional part to integers.
pub fn normalize_integers(value: &mut Value) {
    match value {
        Value::Number(number) if number.is_f64() => {
            let integral =
                number.as_f64().filter(|float| float.fract() == 0.0 && float.abs() < LIMIT);
            if let Some(float) = integral {
                *number = Number::from(float as i64);
            }
        }
        Value::Array(items) => items.iter_mut().for_each(normalize_integers),
        Value::Object(fields) => fields.values_mut().for_each(normalize_integers),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    #[test]
    fn converts_only_integral_floats() {
        let mut value = json!({"a": [4.0, 1e3, -2.0, 0.5, 1e300, 7], "b": {"c": "4.0"}});
        normalize_integers(&mut value);
        assert_eq!(value, json!({"a": [4, 1000, -2, 0.5, 1e300, 7], "b": {"c": "4.0"}}));
    }
}

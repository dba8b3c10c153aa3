//! JSON output in kubectl's format, with sorted keys and `<`, `>` and `&` escaped.

use serde::Serialize;
use serde_json::Value;

/// Formats `value` on one line, as in the last-applied annotation.
pub fn format_compact(value: &Value) -> String {
    escape_html(&sort_keys(value).to_string())
}

/// Formats `value` with four-space indentation and a trailing newline.
pub fn format_pretty(value: &Value) -> String {
    let mut bytes = Vec::new();
    let formatter = serde_json::ser::PrettyFormatter::with_indent(b"    ");
    let mut serializer = serde_json::Serializer::with_formatter(&mut bytes, formatter);
    // Writing a Value into memory cannot fail: its keys are strings.
    let text = match sort_keys(value).serialize(&mut serializer) {
        Ok(()) => String::from_utf8(bytes).unwrap_or_default(),
        Err(_) => String::new(),
    };
    escape_html(&text) + "\n"
}

/// Escapes characters as Go's encoder does. They only occur inside strings, so no parsing is
/// needed.
fn escape_html(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                out.push_str(&format!("\\u{:04x}", c as u32))
            }
            c => out.push(c),
        }
    }
    out
}

/// Returns a copy of `value` with all object keys sorted.
pub fn sort_keys(value: &Value) -> Value {
    match value {
        Value::Object(map) => {
            let mut keys: Vec<_> = map.iter().collect();
            keys.sort_by(|a, b| a.0.cmp(b.0));
            Value::Object(keys.into_iter().map(|(k, v)| (k.clone(), sort_keys(v))).collect())
        }
        Value::Array(items) => Value::Array(items.iter().map(sort_keys).collect()),
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn sorts_keys_and_escapes_html() {
        let value = json!({"b": ["a > b && c", {}], "a": "<\u{2028}é\""});
        assert_eq!(
            format_compact(&value),
            r#"{"a":"\u003c\u2028é\"","b":["a \u003e b \u0026\u0026 c",{}]}"#
        );
        assert_eq!(
            format_pretty(&value),
            "{\n    \"a\": \"\\u003c\\u2028é\\\"\",\n    \"b\": [\n        \
             \"a \\u003e b \\u0026\\u0026 c\",\n        {}\n    ]\n}\n"
        );
        for text in [format_compact(&value), format_pretty(&value)] {
            assert_eq!(serde_json::from_str::<Value>(&text).ok(), Some(value.clone()));
        }
    }
}

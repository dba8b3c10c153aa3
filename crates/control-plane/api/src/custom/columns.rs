//! The printer columns of a custom kind (spec/custom-resources.md 5).

use jiff::Timestamp;
use piecework_json::{Text, Value, json};

use crate::{duration, jsonpath::Template, status::FieldError, text};

/// The maximum number of `additionalPrinterColumns` in a version.
pub const MAX_COLUMNS: usize = 64;
/// The maximum number of values that the path of one cell may visit.
pub const MAX_CELL_VISITS: usize = 20_000;
/// The maximum length of a cell. The rest is cut off.
pub const MAX_CELL_BYTES: usize = 4 * 1024;

const TYPES: &[&str] = &["boolean", "date", "integer", "number", "string"];
const FORMATS: &[&str] =
    &["byte", "date", "date-time", "double", "float", "int32", "int64", "password"];

/// An entry of `additionalPrinterColumns`.
#[derive(Debug, Clone)]
pub struct PrinterColumn {
    /// The entry in a table's `columnDefinitions`.
    pub definition: Value,
    cell_type: Text,
    /// `None` if it is malformed, which upstream accepts.
    path: Option<Template>,
}

impl PrinterColumn {
    /// Parses the entry at `path`.
    ///
    /// # Errors
    ///
    /// Returns the missing and invalid fields.
    pub fn parse(entry: &Value, path: &str) -> Result<Self, Vec<FieldError>> {
        let [name, cell_type, format, description, source] =
            ["name", "type", "format", "description", "jsonPath"]
                .map(|field| entry[field].as_str().unwrap_or_default());
        let mut errors = Vec::new();
        let mut reject = |field: &str, value: &str, detail: &str| {
            errors.push(match value {
                "" => FieldError::required(format!("{path}.{field}"), detail),
                _ => FieldError::invalid(format!("{path}.{field}"), value, detail),
            });
        };
        if name.is_empty() {
            reject("name", name, "");
        }
        if !TYPES.contains(&cell_type) {
            reject("type", cell_type, &format!("must be one of {}", TYPES.join(",")));
        }
        if !format.is_empty() && !FORMATS.contains(&format) {
            reject("format", format, &format!("must be one of {}", FORMATS.join(",")));
        }
        if source.is_empty() {
            reject("JSONPath", source, "");
        } else if !source.starts_with('.') {
            reject("JSONPath", source, "must be a simple json path starting with .");
        }
        if !errors.is_empty() {
            return Err(errors);
        }
        let description = match description {
            "" => format!("Custom resource definition column (in JSONPath format): {source}"),
            given => given.to_owned(),
        };
        let definition = json!({
            "name": name,
            "type": cell_type,
            "format": format,
            "description": description,
            "priority": entry["priority"].as_i64().unwrap_or(0),
        });
        let path = Template::parse(&format!("{{{source}}}")).ok();
        Ok(Self { definition, cell_type: cell_type.into(), path })
    }

    /// Returns the first value that the path selects, or `None` if it does not suit the type.
    pub fn build_cell(&self, object: &Value, now: Timestamp) -> Option<Value> {
        let value = *self.path.as_ref()?.select_values(object, MAX_CELL_VISITS).ok()?.first()?;
        Some(match (self.cell_type.as_str(), value) {
            (_, Value::Null) => return None,
            ("string", Value::String(text)) => text::truncate(text, MAX_CELL_BYTES).into(),
            ("string", other) => format_truncated(other),
            ("integer", _) => value.as_i64().or(value.as_f64().map(|number| number as i64))?.into(),
            ("number", Value::Number(_)) | ("boolean", Value::Bool(_)) => value.clone(),
            ("date", Value::String(text)) => match text.parse::<Timestamp>() {
                Ok(time) => duration::format_human(now.as_second() - time.as_second()).into(),
                Err(_) if text.is_empty() => "<unknown>".into(),
                Err(_) => "<invalid>".into(),
            },
            _ => return None,
        })
    }
}

fn format_truncated(value: &Value) -> Value {
    let mut buffer = std::io::Cursor::new([0; MAX_CELL_BYTES]);
    // A full buffer ends the serialization.
    let _ = serde_json::to_writer(&mut buffer, value);
    String::from_utf8_lossy(&buffer.get_ref()[..buffer.position() as usize]).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_show_the_first_match_in_the_type_of_the_column() {
        let object =
            json!({"n": 1.5, "at": "1970-01-01T00:00:00Z", "list": [{"a": "x"}, {"a": "y"}]});
        let now = Timestamp::from_second(90).unwrap();
        for (cell_type, path, expected) in [
            ("string", ".list[*].a", json!("x")),
            ("string", ".list[?(@.a=='y')]", json!(r#"{"a":"y"}"#)),
            ("string", ".list[2]", Value::Null),
            ("integer", ".n", json!(1)),
            ("boolean", ".n", Value::Null),
            ("date", ".at", json!("90s")),
            ("date", ".list[0].a", json!("<invalid>")),
        ] {
            let entry = json!({"name": "A", "type": cell_type, "jsonPath": path});
            let cell = PrinterColumn::parse(&entry, "").unwrap().build_cell(&object, now);
            assert_eq!(Value::from(cell), expected, "{path}");
        }
    }
}

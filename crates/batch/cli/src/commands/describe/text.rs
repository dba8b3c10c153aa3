//! A builder and formatting helpers for `describe` output.

use serde_json::Value;

/// Annotation lines are truncated to this many characters, as on the Jobs page.
const MAX_ANNOTATION_LENGTH: usize = 138;

/// Accumulates indented, tab-separated lines for `align`.
#[derive(Default)]
pub struct Description(String);

impl Description {
    /// Writes `Name:<tab>value`, indented by two spaces per level of `depth`.
    pub fn write_field(&mut self, depth: usize, name: &str, value: impl AsRef<str>) {
        let value = value.as_ref();
        self.write_line(
            depth,
            &if value.is_empty() && !name.is_empty() {
                format!("{name}:")
            } else {
                format!("{name}:\t{value}")
            },
        );
    }

    /// Writes an indented line verbatim.
    pub fn write_line(&mut self, depth: usize, text: &str) {
        self.0.push_str(&"  ".repeat(depth));
        self.0.push_str(text);
        self.0.push('\n');
    }

    /// Writes a map as one `key=value` per line.
    pub fn write_map(&mut self, depth: usize, name: &str, map: &Value) {
        self.write_list(
            depth,
            name,
            to_sorted_pairs(map).into_iter().map(|(k, v)| format!("{k}={v}")).collect(),
        );
    }

    /// Writes annotations as `key: value`. Long or multi-line values go below their key, with each
    /// line truncated.
    pub fn write_annotations(&mut self, depth: usize, map: &Value) {
        let entries = to_sorted_pairs(map).into_iter().map(|(key, value)| {
            let value = value.trim_end();
            if value.chars().count() + key.len() <= MAX_ANNOTATION_LENGTH && !value.contains('\n') {
                return format!("{key}: {value}");
            }
            let body: String = value
                .split('\n')
                .map(|line| format!("\n{}\t  {}", "  ".repeat(depth), truncate(line)))
                .collect();
            format!("{key}:{body}")
        });
        self.write_list(depth, "Annotations", entries.collect());
    }

    /// Writes a name and one value per line, or `<none>` if there are no values.
    pub fn write_list(&mut self, depth: usize, name: &str, values: Vec<String>) {
        if values.is_empty() {
            return self.write_field(depth, name, "<none>");
        }
        for (index, value) in values.iter().enumerate() {
            if index == 0 {
                self.write_field(depth, name, value);
            } else {
                self.write_line(depth, &format!("\t{value}"));
            }
        }
    }

    /// Writes a title with indented lines below it, or `<none>` if there are no lines.
    pub fn write_section(&mut self, title: &str, lines: Vec<String>) {
        if lines.is_empty() {
            return self.write_field(0, title, "<none>");
        }
        self.write_line(0, &format!("{title}:"));
        for line in lines {
            self.write_line(1, &line);
        }
    }

    /// Returns the unaligned text.
    pub fn finish(self) -> String {
        self.0
    }
}

fn truncate(line: &str) -> String {
    let short: String = line.chars().take(MAX_ANNOTATION_LENGTH).collect();
    if short.len() < line.len() { format!("{short}...") } else { short }
}

/// Iterates over a JSON array. Any other value has no elements.
pub fn iter_list(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns the entries of a JSON object, sorted by key.
pub fn to_sorted_pairs(map: &Value) -> Vec<(String, String)> {
    let mut pairs: Vec<(String, String)> = map
        .as_object()
        .into_iter()
        .flatten()
        .map(|(key, value)| {
            (key.clone(), value.as_str().map_or_else(|| value.to_string(), str::to_string))
        })
        .collect();
    pairs.sort();
    pairs
}

/// Formats a scalar without quotes. Null becomes an empty string.
pub fn format_scalar(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Converts RFC 3339 to RFC 1123 with a numeric zone (`Mon, 02 Dec 2019 15:20:11 +0000`). Invalid
/// input is returned unchanged.
pub fn format_time(value: &Value) -> String {
    let text = format_scalar(value);
    match text.parse::<jiff::Timestamp>() {
        Ok(time) => time.strftime("%a, %d %b %Y %H:%M:%S +0000").to_string(),
        Err(_) => text,
    }
}

/// Formats the time between two RFC 3339 timestamps, such as `65s`.
pub fn format_elapsed(from: &Value, to: &Value) -> Option<String> {
    let parse = |value: &Value| value.as_str()?.parse::<jiff::Timestamp>().ok();
    Some(piecework_api::duration::format_human(parse(to)?.as_second() - parse(from)?.as_second()))
}

/// Returns the controlling owner as `Kind/name`.
pub fn format_controller(object: &Value) -> Option<String> {
    let owners = object["metadata"]["ownerReferences"].as_array()?;
    let owner = owners.iter().find(|owner| owner["controller"] == true)?;
    Some(format!("{}/{}", format_scalar(&owner["kind"]), format_scalar(&owner["name"])))
}

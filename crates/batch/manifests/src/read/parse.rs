//! Parses YAML and JSON text into documents.
//!
//! The objects have the values that kubectl reads. Only `apiVersion`, `kind` and the name are
//! checked here.

use serde_json::Value;

use super::{events::YamlError, values};
use crate::{
    document::Document,
    foreign::is_tool_configuration,
    origin::{Location, Origin},
    variables::syntax,
};

/// The valid objects of a file, and an error for each of the others.
#[derive(Debug, Default)]
pub struct ParsedFile {
    pub documents: Vec<Document>,
    pub errors: Vec<ParseError>,
    has_invalid_yaml: bool,
}

/// A document that is not an object with a kind and a name.
#[derive(Debug, thiserror::Error)]
#[error("{location}: {message}")]
pub struct ParseError {
    pub location: Location,
    pub message: String,
    /// Set if the document is not meant to be an object.
    pub is_tool_configuration: bool,
}

impl ParseError {
    fn new(file: &str, line: usize, message: String) -> Self {
        Self {
            location: Location { file: file.into(), line, template: None },
            message,
            is_tool_configuration: false,
        }
    }
}

/// Parses `text`, flattening lists into their items.
pub fn parse(file: &str, text: &str) -> ParsedFile {
    let text = text.trim_start_matches('\u{feff}');
    let start = text.trim_start();
    if !start.starts_with(['{', '[']) || start.starts_with("{{") {
        return parse_yaml(file, text);
    }
    parse_json(file, text).unwrap_or_else(|error| {
        // YAML's flow style starts with a brace too.
        let mut parsed = parse_yaml(file, text);
        let has_quoted_key = start[1..].trim_start().starts_with('"');
        if has_quoted_key && parsed.documents.is_empty() && parsed.has_invalid_yaml {
            parsed.errors =
                vec![ParseError::new(file, error.line(), format!("not valid JSON: {error}"))];
        }
        parsed
    })
}

/// Like [`parse`], but takes placeholders such as `{{ name }}` for strings.
pub fn parse_template(file: &str, text: &str) -> ParsedFile {
    let Some(masked) = syntax::mask(text) else { return parse(file, text) };
    let mut parsed = parse(file, &masked);
    parsed.documents.iter_mut().for_each(|document| syntax::unmask(&mut document.object));
    parsed
}

fn parse_json(file: &str, text: &str) -> serde_json::Result<ParsedFile> {
    let mut parsed = ParsedFile::default();
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<piecework_json::Value>();
    let mut start = 0;
    let mut lines_before = 0;
    while let Some(value) = values.next().transpose()? {
        let source = &text[start..values.byte_offset()];
        // JSON allows these where YAML, whose parser finds the lines, does not.
        let as_yaml = source.replace('\t', " ").replace(r"\/", "/");
        parsed.add(normalize(value), Origin::new(file, lines_before, as_yaml));
        start = values.byte_offset();
        lines_before += source.matches('\n').count();
    }
    Ok(parsed)
}

fn parse_yaml(file: &str, text: &str) -> ParsedFile {
    let mut parsed = ParsedFile::default();
    let mut copied_bytes = 0;
    for document in split_documents(text) {
        let result = document.and_then(|(lines_before, text)| {
            let value = values::parse(&text, lines_before, &mut copied_bytes)?;
            Ok((value, Origin::new(file, lines_before, text)))
        });
        match result {
            Ok((value, origin)) => parsed.add(normalize(value), origin),
            Err(YamlError { line, message }) => {
                let message = format!("not valid YAML: {message}");
                parsed.errors.push(ParseError::new(file, line, message));
                parsed.has_invalid_yaml = true;
            }
        }
    }
    parsed
}

/// kubectl sends `1.0` and `1e3` as integers.
fn normalize(mut value: piecework_json::Value) -> Value {
    piecework_api::decode::normalize_integers(&mut value);
    Value::from(&value)
}

/// Returns each document with its line offset. Like kubectl, this splits at every line that starts
/// with `---` before it parses anything, so a directive above such a line is an error.
fn split_documents(text: &str) -> Vec<Result<(usize, String), YamlError>> {
    let mut documents = vec![Ok((0, String::new()))];
    for (number, line) in (1..).zip(text.lines()) {
        if let Some(rest) = line.strip_prefix("---").map(str::trim_start) {
            documents.push(match rest.is_empty() || rest.starts_with('#') {
                true => Ok((number, String::new())),
                false => Err(YamlError::new(number, "text follows `---`; put it on a new line")),
            });
        } else if let Some(Ok((_, document))) = documents.last_mut() {
            // Files that were joined keep their byte order marks.
            let line = if document.is_empty() { line.trim_start_matches('\u{feff}') } else { line };
            document.extend([line, "\n"]);
        }
    }
    documents
}

impl ParsedFile {
    fn add(&mut self, mut object: Value, origin: Origin) {
        let item_kind = object["kind"].as_str().and_then(|kind| kind.strip_suffix("List"));
        let version = object["apiVersion"].clone();
        if let Some(kind) = item_kind.map(str::to_owned)
            && let Some(Value::Array(items)) = object.get_mut("items")
        {
            for (index, mut item) in items.drain(..).enumerate() {
                // A server omits both from the items of a typed list.
                if item.is_object() && item["kind"].is_null() && item["apiVersion"].is_null() {
                    item["kind"] = kind.as_str().into();
                    item["apiVersion"] = version.clone();
                }
                self.add(item, origin.clone().map_field("", &format!("items[{index}]")));
            }
        } else if !object.is_null() {
            match check_identity(&object) {
                Ok(()) => self.documents.push(Document { object, origin }),
                Err(message) => self.errors.push(ParseError {
                    location: origin.locate("").unwrap_or_default(),
                    message,
                    is_tool_configuration: is_tool_configuration(&object),
                }),
            }
        }
    }
}

fn check_identity(object: &Value) -> Result<(), String> {
    let is_set = |value: &Value| value.as_str().is_some_and(|text| !text.is_empty());
    let kind = object["kind"].as_str().unwrap_or_default();
    let metadata = &object["metadata"];
    if !object.is_object() {
        Err("a manifest must be an object with apiVersion, kind and metadata".into())
    } else if kind.is_empty() {
        Err("the object has no kind".into())
    } else if !is_set(&object["apiVersion"]) {
        Err(format!("the {kind} has no apiVersion"))
    } else if !is_set(&metadata["name"]) && !is_set(&metadata["generateName"]) {
        Err(format!("the {kind} has no metadata.name"))
    } else {
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Vec<Value>, String> {
        let parsed = super::parse("f", text);
        let objects = parsed.documents.into_iter().map(|document| document.object).collect();
        parsed.errors.first().map_or(Ok(objects), |error| Err(error.to_string()))
    }

    #[test]
    fn parses_supported_formats() {
        let job = "apiVersion: batch/v1\nkind: Job\nmetadata:\n  name: a\n";
        for (name, text, expected) in [
            ("one", job.to_string(), vec!["a"]),
            (
                "several",
                format!(
                    "---\n{job}---\n# nothing\n---\n{}--- # c\n{job}...\n",
                    job.replace("name: a", "name: b")
                ),
                vec!["a", "b", "a"],
            ),
            (
                "json",
                r#"{"apiVersion":"v1","kind":"Pod","metadata":{"name":"a"}} {"apiVersion":"v1","kind":"Pod","metadata":{"name":"b"}}"#
                    .into(),
                vec!["a", "b"],
            ),
            ("flow yaml", "{apiVersion: v1, kind: Pod, metadata: {name: a}}".into(), vec!["a"]),
            (
                "list",
                r#"{"apiVersion":"v1","kind":"List","items":[{"apiVersion":"v1","kind":"Pod","metadata":{"name":"x"}}]}"#.into(),
                vec!["x"],
            ),
            (
                "typed list",
                "{apiVersion: v1, kind: PodList, items: [{metadata: {name: x}}]}".into(),
                vec!["x"],
            ),
            ("generateName", job.replace("name: a", "generateName: a-"), vec!["a-"]),
            ("separator in a block scalar", format!("{job}x: |\n  one\n  ---\n  two\n"), vec!["a"]),
            ("comments only", "# nothing\n---\n\n".into(), vec![]),
            ("CRLF line endings", job.replace('\n', "\r\n"), vec!["a"]),
            ("duplicate key", format!("{job}  name: b\n"), vec!["b"]),
            (
                "duplicate key in JSON",
                r#"{"apiVersion":"v1","kind":"Pod","metadata":{"name":"a","name":"b"}}"#.into(),
                vec!["b"]
            ),
        ] {
            let names: Vec<String> = parse(&text)
                .unwrap_or_else(|e| panic!("{name}: {e}"))
                .iter()
                .map(
                    |o| o["metadata"]["name"].as_str().or(
                        o["metadata"]["generateName"].as_str()
                    ).unwrap().to_string()
                )
                .collect();
            assert_eq!(names, expected, "{name}");
        }
    }

    #[test]
    fn parses_pi_example() {
        let text = include_str!("../../../../../examples/pi.yaml");
        let job = &parse(text).unwrap()[0];
        assert_eq!(
            job["spec"]["template"]["spec"]["containers"][0]["command"][3],
            "print bpi(2000)"
        );
        assert_eq!(job["spec"]["backoffLimit"], 4);
    }

    #[test]
    fn reports_invalid_manifests() {
        for (text, expected) in [
            ("kind: Job\n", "has no apiVersion"),
            ("apiVersion: batch/v1\n", "has no kind"),
            ("apiVersion: batch/v1\nkind: Job\n", "no metadata.name"),
            ("- a\n- b\n", "must be an object"),
            ("hello\n", "must be an object"),
            ("a: [\n", "not valid YAML"),
            ("{\"a\": 1", "not valid JSON"),
            ("{a: b?}", "quote it"),
            ("apiVersion: v1\nkind: X\nmetadata: {name: a}\n---\na: b: c\n", "f:5: "),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(expected), "{text:?}: {error}");
        }
    }

    #[test]
    fn locates_fields() {
        let yaml = "# nothing\n---\n# Source: c/templates/a.yaml\napiVersion: v1\nkind: X\n\
            metadata: &m\n  name: a\n  annotations:\n    a.b/c: d\nspec:\n  copy: *m\n  list:\n  \
            - one\n  - x: 1\n    z:\n      deep: 2\n";
        let json = "{}\n{\"apiVersion\": \"v1\", \"kind\": \"List\", \"items\": [\n\
            \t{\"apiVersion\": \"v1\", \"kind\": \"X\",\n\t\"metadata\": {\"name\": \"a\"}}]}";
        let locate = |text, path| super::parse("f", text).documents[0].origin.locate(path).unwrap();
        for (text, path, line) in [
            (yaml, "", 4),
            (yaml, "metadata.annotations[a.b/c]", 9),
            (yaml, "spec.copy.name", 11),
            (yaml, "spec.list[0]", 13),
            (yaml, "spec.list[1].z", 15),
            (yaml, "spec.list[1].missing", 14),
            (yaml, "spec.list[10]", 12),
            (json, "", 3),
            (json, "metadata.name", 4),
        ] {
            assert_eq!(locate(text, path).line, line, "{path}");
        }
        assert_eq!(locate(yaml, "kind").to_string(), "f:5 (c/templates/a.yaml)");
    }
}

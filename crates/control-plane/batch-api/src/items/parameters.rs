//! The named values in an item's input line.
//!
//! In a Job with [`PARAMETERS_ANNOTATION`], each line is a JSON array with one string for each
//! name. In other Jobs, the line itself is the only value.

use k8s_openapi::api::batch::v1::Job;
use piecework_api::InvalidValue;

use super::{INPUTS_ANNOTATION, PARAMETERS_ANNOTATION, raw_bytes};

/// The names of the values that each item of a Job has.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Parameters {
    names: Vec<String>,
    has_rows: bool,
}

impl Parameters {
    /// The name of a plain line.
    pub const LINE_NAME: &str = "input";

    /// Reads a Job's parameters. Plain lines have the name `input`; a Job without inputs has none.
    pub fn from_job(job: &Job) -> Self {
        let get = |key: &str| job.metadata.annotations.as_ref()?.get(key);
        if get(INPUTS_ANNOTATION).is_none() {
            return Self::default();
        }
        get(PARAMETERS_ANNOTATION)
            .and_then(|text| Self::parse(text).ok())
            .unwrap_or_else(|| Self { names: vec![Self::LINE_NAME.into()], has_rows: false })
    }

    /// Parses the value of [`PARAMETERS_ANNOTATION`].
    ///
    /// # Errors
    ///
    /// Fails unless it is a JSON array with at least one string.
    pub fn parse(text: &str) -> Result<Self, InvalidValue> {
        let names = decode_row(text).filter(|names| !names.is_empty());
        let names = names.ok_or_else(|| {
            InvalidValue::new(r#"must be a JSON array of names, such as ["rate","seed"]"#)
        })?;
        Ok(Self { names, has_rows: true })
    }

    /// Formats names as the annotation's value, or an item's values as its line.
    pub fn encode(values: &[&str]) -> String {
        serde_json::Value::from(values).to_string()
    }

    /// Returns the names, in the order of the values.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// Returns whether each line is a JSON array.
    pub fn has_rows(&self) -> bool {
        self.has_rows
    }

    /// Returns one value for each name. Those that a malformed line lacks are empty.
    pub fn decode(&self, input: &str) -> Vec<String> {
        let row = if self.has_rows { decode_row(input) } else { None };
        let mut values = row.unwrap_or_else(|| vec![input.to_owned()]);
        values.resize(self.names.len(), String::new());
        values
    }

    /// Returns one line for messages: `rate=0.1 seed=2`, or the plain line.
    pub fn describe(&self, input: &str) -> String {
        if !self.has_rows {
            return raw_bytes::escape(input);
        }
        let pairs = self.names.iter().zip(self.decode(input)).map(|(name, value)| {
            if self.names == [Self::LINE_NAME] { value } else { format!("{name}={value}") }
        });
        raw_bytes::escape(&Vec::from_iter(pairs).join(" ")).replace('\n', "\\n")
    }
}

pub(super) fn decode_row(line: &str) -> Option<Vec<String>> {
    serde_json::from_str(line).ok()
}

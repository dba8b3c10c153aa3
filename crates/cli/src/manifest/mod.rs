//! Reads manifests from files, directories, URLs, kustomize and standard input.

mod download;
mod kustomize;
mod origin;
mod parse;
mod reader;

pub use origin::Origin;
pub(crate) use parse::parse;
use serde_json::Value;

use crate::{error::Failure, terminal::Terminal};

/// An object and the place where it was written.
#[derive(Debug, Clone)]
pub struct Document {
    pub object: Value,
    pub origin: Origin,
}

impl From<Value> for Document {
    fn from(object: Value) -> Self {
        Self { object, origin: Origin::default() }
    }
}

impl Document {
    /// Returns the object's kind.
    pub fn kind(&self) -> &str {
        self.object["kind"].as_str().unwrap_or_default()
    }

    /// Returns the name, or else `generateName`.
    pub fn name(&self) -> &str {
        let metadata = &self.object["metadata"];
        metadata["name"].as_str().or(metadata["generateName"].as_str()).unwrap_or_default()
    }

    /// Returns the namespace, if the object specifies one.
    pub fn namespace(&self) -> Option<&str> {
        self.object["metadata"]["namespace"].as_str().filter(|namespace| !namespace.is_empty())
    }

    /// Returns the kind and name, such as `job/pi`.
    pub fn title(&self) -> String {
        format!("{}/{}", self.kind().to_lowercase(), self.name())
    }

    /// Formats `message` as `FILE:LINE: KIND/NAME: message`, with the line of `field_path`.
    pub fn format_message(&self, field_path: &str, message: &str) -> String {
        self.origin.format_message(field_path, &format!("{}: {message}", self.title()))
    }
}

/// Reads the documents of all sources in order, and names skipped files on stderr. `-` means
/// standard input.
///
/// # Errors
///
/// Reports every source that is unreadable, too large or invalid. Fails if there are no objects.
pub fn read(sources: &[String], recursive: bool) -> Result<Vec<Document>, Failure> {
    let mut reader = reader::ManifestReader { recursive, ..Default::default() };
    sources.iter().for_each(|source| reader.read_source(source));
    reader.notes.iter().for_each(|note| Terminal::standard().write_stderr_line(note));
    Failure::combine(reader.errors.into_iter().map(Failure::usage).collect())?;
    if reader.documents.is_empty() {
        return Err(Failure::usage("no objects in the manifest"));
    }
    Ok(reader.documents)
}

/// Like [`read`], without origins and subdirectories.
///
/// # Errors
///
/// See [`read`].
pub fn read_all(sources: &[String]) -> Result<Vec<Value>, Failure> {
    Ok(read(sources, false)?.into_iter().map(|document| document.object).collect())
}

/// Parses a valid manifest as the file `test.yaml`.
#[cfg(test)]
pub fn parse_for_test(text: &str) -> Vec<Document> {
    let parsed = parse::parse("test.yaml", text);
    assert!(parsed.errors.is_empty(), "{:?}", parsed.errors);
    parsed.documents
}

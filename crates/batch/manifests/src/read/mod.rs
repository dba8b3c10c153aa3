//! Reads manifests from files, directories, URLs, kustomize and standard input.

mod download;
pub(crate) mod events;
mod kustomize;
mod parse;
mod reader;
mod scalars;
pub(crate) mod siblings;
#[cfg(test)]
mod tests;
pub(crate) mod values;

pub(crate) use parse::parse;
#[cfg(test)]
pub(crate) use parse::parse_template;
use piecework_client::untyped::{Failure, Reporter};
use serde_json::Value;

use crate::document::Document;

/// Reads the documents of all sources in order, and reports skipped files. `-` means
/// standard input. Unfilled variables are kept as strings.
///
/// # Errors
///
/// Reports every source that is unreadable, too large or invalid. Fails if there are no objects.
pub fn read(
    sources: &[String],
    recursive: bool,
    reporter: &dyn Reporter,
) -> Result<Vec<Document>, Failure> {
    let reader = reader::ManifestReader { recursive, allows_variables: true, ..Default::default() };
    read_with(reader, sources, reporter)
}

fn read_with(
    mut reader: reader::ManifestReader,
    sources: &[String],
    reporter: &dyn Reporter,
) -> Result<Vec<Document>, Failure> {
    sources.iter().for_each(|source| reader.read_source(source));
    reader.notes.iter().for_each(|note| reporter.report(note));
    Failure::combine(reader.errors.into_iter().map(Failure::usage).collect())?;
    if reader.documents.is_empty() {
        return Err(Failure::usage("no objects in the manifest"));
    }
    Ok(reader.documents)
}

/// Like [`read`], without origins, variables and subdirectories.
///
/// # Errors
///
/// See [`read`].
pub fn read_all(sources: &[String], reporter: &dyn Reporter) -> Result<Vec<Value>, Failure> {
    let documents = read_with(reader::ManifestReader::default(), sources, reporter)?;
    Ok(documents.into_iter().map(|document| document.object).collect())
}

/// Parses a valid manifest as the file `test.yaml`.
#[cfg(test)]
pub fn parse_for_test(text: &str) -> Vec<Document> {
    let parsed = parse::parse("test.yaml", text);
    assert!(parsed.errors.is_empty(), "{:?}", parsed.errors);
    parsed.documents
}

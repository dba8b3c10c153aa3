//! Annotations that give each completion of an Indexed Job an item index and an input line
//! (docs/spec/extensions.md).
//!
//! An item's index equals its completion index unless the Job has [`INDEXES_ANNOTATION`]. Commands
//! and history always show item indexes.

pub mod batch;
mod inputs;
mod parameters;
mod placeholder;
pub mod raw_bytes;
mod rows;
pub mod steering;
#[cfg(test)]
mod tests;

pub use piecework_api::{
    index_set::{IndexesError, MAX_INDEX, Position},
    reserved::INDEXES_ANNOTATION,
};

pub use inputs::{
    InputChunk, Inputs, InputsError, LINES_KEY, MAX_CHUNK_BYTES, MAX_CHUNKS, MAX_LINE_BYTES,
};
pub use parameters::Parameters;
pub use placeholder::{PathPart, Placeholder};
pub use rows::{ItemChanges, ItemOutcome, ItemRow, ItemRules, ItemSummary, waits_for_records};

/// The indexes that commands and the history show. Completion `n` runs the `n`th lowest.
pub type ItemIndexes = piecework_api::index_set::IndexSet;

/// On a Job: the ConfigMaps that hold its input lines. Item `n` gets line `n`, counted from 0.
pub const INPUTS_ANNOTATION: &str = "piecework.dev/inputs";
/// On a Job: the names of the values in each input line, such as `["rate","seed"]`.
pub const PARAMETERS_ANNOTATION: &str = "piecework.dev/parameters";
/// On a ConfigMap: marks it as a chunk of the named inputs.
pub const INPUTS_LABEL: &str = "piecework.dev/inputs";
/// On a Job: the UID of the Job that it reruns. Reruns of reruns name the original.
pub const RERUN_OF_ANNOTATION: &str = "piecework.dev/rerun-of";
/// On a Pod of an Indexed Job: its completion index. A label has the same key and value.
pub const COMPLETION_INDEX_ANNOTATION: &str = "batch.kubernetes.io/job-completion-index";
/// The environment variable that exposes the index to containers.
pub const COMPLETION_INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";
/// On a Pod: its item index, if the Job has indexes or inputs, or its template refers to this.
pub const INDEX_ANNOTATION: &str = "piecework.dev/index";
/// On a Pod: its input line.
pub const INPUT_ANNOTATION: &str = "piecework.dev/input";

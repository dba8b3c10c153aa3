//! Stores a Job's input lines in immutable ConfigMaps, called chunks.
//!
//! The Job's annotation is `NAME:COUNT,COUNT,...`. Chunk `n` is the ConfigMap `NAME-n` and has the
//! `n`th count of lines, so a line can be found without reading other chunks.

use std::{fmt, ops::Range};

use k8s_openapi::{api::core::v1::ConfigMap, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use piecework_api::names;

use super::INPUTS_LABEL;

/// The ConfigMap key that holds a chunk's lines, each followed by a newline.
pub const LINES_KEY: &str = "lines";
/// The size at which [`Inputs::split`] starts a new chunk, including JSON escapes. It leaves room
/// for `kubectl apply`, which copies the chunk into an annotation of at most 256 KiB.
pub const MAX_CHUNK_BYTES: usize = 192 << 10;
/// The maximum number of chunks of one Job.
pub const MAX_CHUNKS: usize = 4096;
/// The longest line. It must fit in a Pod's annotations once for each placeholder.
pub const MAX_LINE_BYTES: usize = 32 << 10;

/// Invalid inputs. Line numbers start at 1.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InputsError {
    #[error("the input is empty: provide one line for each item")]
    Empty,
    #[error("line {0} is longer than {MAX_LINE_BYTES} bytes: pass the name of a file instead")]
    LineTooLong(usize),
    #[error("line {0} contains a NUL or newline character: provide text with one item per line")]
    InvalidCharacter(usize),
    #[error("the input needs more than {MAX_CHUNKS} ConfigMaps: divide it among several Jobs")]
    TooLarge,
    #[error("{0:?} cannot name inputs: use a DNS subdomain of at most 63 characters")]
    InvalidName(String),
    #[error("must be a name and the number of lines in each ConfigMap, such as files:5000,120")]
    MalformedAnnotation,
    #[error("ConfigMap {name:?} is not a valid input chunk: {detail}")]
    MalformedChunk { name: String, detail: String },
}

/// The location of a Job's input lines. `Display` gives the annotation value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inputs {
    name: String,
    /// The number of lines up to and including each chunk.
    ends: Vec<u32>,
}

impl Inputs {
    /// Splits `lines` into ConfigMaps, which have no namespace or owner yet. `name` must be unique
    /// in the namespace and at most 63 characters long.
    ///
    /// # Errors
    ///
    /// Fails if the name or a line is invalid, or if there are no lines or too many.
    pub fn split(
        name: &str,
        lines: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<(Self, Vec<ConfigMap>), InputsError> {
        let mut inputs = Self::new(name)?;
        let mut chunks = Vec::new();
        let mut text = String::new();
        let mut size = 0;
        let mut count = 0;
        for line in lines {
            let line = line.as_ref();
            check_line(line, count as usize + 1)?;
            let line_size = estimate_json_size(line);
            if size > 0 && size + line_size > MAX_CHUNK_BYTES {
                inputs.push_chunk(count)?;
                chunks.push(inputs.build_chunk(chunks.len(), std::mem::take(&mut text)));
                size = 0;
            }
            text.extend([line, "\n"]);
            size += line_size;
            count += 1;
        }
        if count == 0 {
            return Err(InputsError::Empty);
        }
        inputs.push_chunk(count)?;
        chunks.push(inputs.build_chunk(chunks.len(), text));
        Ok((inputs, chunks))
    }

    /// Parses the value of [`super::INPUTS_ANNOTATION`].
    ///
    /// # Errors
    ///
    /// Fails if the value is malformed or lists too many chunks.
    pub fn parse(text: &str) -> Result<Self, InputsError> {
        let (name, counts) = text.split_once(':').ok_or(InputsError::MalformedAnnotation)?;
        let mut inputs = Self::new(name)?;
        for count in counts.split(',') {
            let count = count.parse::<u32>().ok().filter(|count| *count > 0);
            let end = count.and_then(|count| inputs.line_count().checked_add(count));
            inputs.push_chunk(end.ok_or(InputsError::MalformedAnnotation)?)?;
        }
        Ok(inputs)
    }

    /// Returns the name, which is the value of each chunk's [`INPUTS_LABEL`].
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the number of lines in all chunks.
    pub fn line_count(&self) -> u32 {
        self.ends.last().copied().unwrap_or(0)
    }

    /// Returns the number of chunks. Those that hold none of a Job's items need not exist.
    pub fn chunk_count(&self) -> usize {
        self.ends.len()
    }

    /// Returns the name of a chunk's ConfigMap.
    pub fn chunk_name(&self, chunk: usize) -> String {
        format!("{}-{chunk}", self.name)
    }

    /// Returns the number of the chunk that holds the line of item `index`.
    pub fn find_chunk(&self, index: u32) -> Option<usize> {
        (index < self.line_count()).then(|| self.ends.partition_point(|end| *end <= index))
    }

    /// Builds the ConfigMap of a chunk, with `text` as its [`LINES_KEY`].
    pub fn build_chunk(&self, chunk: usize, text: String) -> ConfigMap {
        ConfigMap {
            metadata: ObjectMeta {
                name: Some(self.chunk_name(chunk)),
                labels: Some([(INPUTS_LABEL.into(), self.name.clone())].into()),
                ..ObjectMeta::default()
            },
            immutable: Some(true),
            data: Some([(LINES_KEY.into(), text)].into()),
            ..ConfigMap::default()
        }
    }

    /// Reads the lines of a chunk.
    ///
    /// # Errors
    ///
    /// Fails if the ConfigMap is unlabelled or mutable, or does not have the expected lines.
    pub fn decode_chunk(
        &self,
        chunk: usize,
        object: &ConfigMap,
    ) -> Result<InputChunk, InputsError> {
        let malformed =
            |detail| InputsError::MalformedChunk { name: self.chunk_name(chunk), detail };
        let label = object.metadata.labels.as_ref().and_then(|labels| labels.get(INPUTS_LABEL));
        if label != Some(&self.name) || object.immutable != Some(true) {
            let label = format!("{INPUTS_LABEL}={}", self.name);
            return Err(malformed(format!("it must be immutable and have the label {label}")));
        }
        let text = object.data.as_ref().and_then(|data| data.get(LINES_KEY));
        let text = text.cloned().unwrap_or_default();
        let mut starts = Vec::new();
        let mut offset = 0;
        for line in text.split_terminator('\n') {
            starts.push(offset);
            check_line(line, starts.len()).map_err(|error| malformed(error.to_string()))?;
            offset += line.len() as u32 + 1;
        }
        let indexes = self.chunk_indexes(chunk).unwrap_or_default();
        let actual = starts.len();
        let expected = indexes.len();
        if actual != expected {
            return Err(malformed(format!(
                "{LINES_KEY:?} has {actual} lines instead of {expected}"
            )));
        }
        Ok(InputChunk { first_index: indexes.start, text, starts })
    }

    fn new(name: &str) -> Result<Self, InputsError> {
        let is_valid = names::validate_dns_subdomain(name).is_empty()
            && names::validate_label_value(name).is_empty();
        is_valid
            .then(|| Inputs { name: name.into(), ends: Vec::new() })
            .ok_or_else(|| InputsError::InvalidName(name.into()))
    }

    fn push_chunk(&mut self, end: u32) -> Result<(), InputsError> {
        if self.ends.len() == MAX_CHUNKS {
            return Err(InputsError::TooLarge);
        }
        self.ends.push(end);
        Ok(())
    }

    fn chunk_indexes(&self, chunk: usize) -> Option<Range<u32>> {
        let (end, earlier) = self.ends.get(..=chunk)?.split_last()?;
        Some(earlier.last().copied().unwrap_or(0)..*end)
    }
}

impl fmt::Display for Inputs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        (0..).map_while(|chunk| self.chunk_indexes(chunk)).try_for_each(|indexes| {
            write!(f, "{}{}", if indexes.start == 0 { ':' } else { ',' }, indexes.len())
        })
    }
}

/// The decoded lines of one chunk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InputChunk {
    first_index: u32,
    text: String,
    /// The byte offset of each line.
    starts: Vec<u32>,
}

impl InputChunk {
    /// Returns the line of item `index`, or `None` if it is in another chunk.
    pub fn line(&self, index: u32) -> Option<&str> {
        let start = *self.starts.get(index.checked_sub(self.first_index)? as usize)?;
        self.text[start as usize..].split('\n').next()
    }

    /// Returns the value of [`LINES_KEY`].
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns the approximate memory use in bytes.
    pub fn size(&self) -> usize {
        self.text.len() + size_of_val(&self.starts[..])
    }
}

fn check_line(line: &str, number: usize) -> Result<(), InputsError> {
    if line.len() > MAX_LINE_BYTES {
        Err(InputsError::LineTooLong(number))
    } else if line.contains('\0') || line.contains('\n') {
        Err(InputsError::InvalidCharacter(number))
    } else {
        Ok(())
    }
}

/// Returns an upper bound for the size of a line and its newline in a JSON string.
fn estimate_json_size(line: &str) -> usize {
    let escaped_size = |byte: u8| match byte {
        b'"' | b'\\' | b'\t' => 2,
        ..b' ' => 6,
        _ => 1,
    };
    line.bytes().map(escaped_size).sum::<usize>() + 2
}

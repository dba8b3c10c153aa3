//! Opens the compressed output of an attempt.

use std::{
    io::{self, Cursor, ErrorKind, Read},
    path::Path,
};

use piecework_batch_api::history::{Attempt, MAX_INLINE_OUTPUT_BYTES, OutputState};

use crate::logs::export::LogExport;

/// The zstd frames of an attempt's output.
pub enum Output {
    /// At most [`MAX_INLINE_OUTPUT_BYTES`].
    Inline(Vec<u8>),
    /// A blocking reader.
    Large(Box<dyn Read + Send>),
}

impl Output {
    pub const EMPTY: Self = Output::Inline(Vec::new());

    /// Opens the log of `attempt` and sets its output state, which is `Lost` on errors. Blocking.
    pub fn open_log(path: &Path, attempt: &mut Attempt) -> Self {
        let opened = LogExport::open(path)
            .and_then(|log| Ok((log.truncated || log.is_incomplete, Output::from_reader(log)?)));
        let (state, output) = match opened {
            Ok((false, output)) => (OutputState::Complete, output),
            Ok((true, output)) => (OutputState::Truncated, output),
            Err(error) if error.kind() != ErrorKind::NotFound => {
                tracing::warn!(%error, log = %path.display(), "failed to archive a log");
                (OutputState::Lost, Output::EMPTY)
            }
            Err(_) if attempt.started_at.is_none() => (OutputState::Complete, Output::EMPTY),
            Err(_) => (OutputState::Lost, Output::EMPTY),
        };
        attempt.output = state;
        output
    }

    /// Reads enough of `reader` to tell whether it fits inline. Blocking.
    ///
    /// # Errors
    ///
    /// Returns the reader's error.
    pub fn from_reader(mut reader: impl Read + Send + 'static) -> io::Result<Self> {
        let mut head = Vec::new();
        (&mut reader).take(MAX_INLINE_OUTPUT_BYTES as u64 + 1).read_to_end(&mut head)?;
        Ok(match head.len() {
            ..=MAX_INLINE_OUTPUT_BYTES => Output::Inline(head),
            _ => Output::Large(Box::new(Cursor::new(head).chain(reader))),
        })
    }

    /// Returns a blocking reader of all frames.
    pub fn into_reader(self) -> Box<dyn Read + Send> {
        match self {
            Output::Inline(bytes) => Box::new(Cursor::new(bytes)),
            Output::Large(reader) => reader,
        }
    }
}

//! Prints the output of many small items in few writes.

use piecework_client::untyped::Failure;
use piecework_logs::Stream;

use crate::terminal::Terminal;

/// The capacity of a pipe.
const BUFFER_BYTES: usize = 64 << 10;

/// Buffers stdout unless it is a terminal, and keeps its order with stderr.
pub struct Printer<'a> {
    terminal: &'a Terminal,
    stdout: Vec<u8>,
}

impl<'a> Printer<'a> {
    pub fn new(terminal: &'a Terminal) -> Self {
        Self { terminal, stdout: Vec::new() }
    }

    pub fn write(&mut self, stream: Stream, bytes: &[u8]) -> Result<(), Failure> {
        if stream == Stream::Stderr {
            return self.flush().map(|()| self.terminal.write_stderr(bytes));
        }
        self.stdout.extend_from_slice(bytes);
        if self.stdout.len() >= BUFFER_BYTES || self.terminal.stdout_is_terminal {
            self.flush()?;
        }
        Ok(())
    }

    pub fn flush(&mut self) -> Result<(), Failure> {
        let result = self.terminal.write(&self.stdout);
        self.stdout.clear();
        result
    }
}

impl Drop for Printer<'_> {
    /// Prints what was read before an error.
    fn drop(&mut self) {
        let _ = self.flush();
    }
}

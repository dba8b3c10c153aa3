//! Reads the input of `--each-line`.
//!
//! Lines end with LF or CRLF, and empty lines are skipped. A line that cannot be passed as an
//! argument rejects the whole input.

use std::{fs::File, io::Read};

use piecework_api::items::MAX_LINE_BYTES;
use piecework_client::untyped::Failure;

use crate::limits::MAX_INPUT_BYTES;

/// Reads a file, or standard input for `-`, and checks its lines.
///
/// # Errors
///
/// Fails if the input is unreadable, empty or too large, or if a line is unusable.
pub fn read(file: &str) -> Result<String, Failure> {
    let mut bytes = Vec::new();
    let mut read_from =
        |source: &mut dyn Read| source.take(MAX_INPUT_BYTES as u64 + 1).read_to_end(&mut bytes);
    let (name, result) = match file {
        "-" => ("standard input", read_from(&mut std::io::stdin())),
        _ => (file, File::open(file).and_then(|mut file| read_from(&mut file))),
    };
    result
        .map_err(|error| format!("{error}; pass a readable file, or - for standard input"))
        .and_then(|_| check(bytes))
        .map_err(|problem| Failure::usage(format!("--each-line: {name}: {problem}")))
}

/// Returns the lines that become items.
pub fn split(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|line| !line.is_empty())
}

fn check(bytes: Vec<u8>) -> Result<String, String> {
    if bytes.len() > MAX_INPUT_BYTES {
        let mebibytes = MAX_INPUT_BYTES >> 20;
        return Err(format!("the input exceeds {mebibytes} MiB; split it into several Jobs"));
    }
    let text = String::from_utf8(bytes).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let number = valid.split(|byte| *byte == b'\n').count();
        format!("line {number} is not valid UTF-8; convert the input with iconv")
    })?;
    for (number, line) in (1u64..).zip(text.lines()) {
        if line.contains('\0') {
            return Err(format!("line {number} contains a NUL byte; separate items with newlines"));
        }
        if line.len() > MAX_LINE_BYTES {
            return Err(format!(
                "line {number} is longer than {MAX_LINE_BYTES} bytes; put the data into a file \
                 and list the file's name"
            ));
        }
    }
    if split(&text).next().is_none() {
        return Err("the input is empty; provide one item per line".into());
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skips_empty_lines_and_keeps_spaces() {
        assert_eq!(Vec::from_iter(split("a\r\n\r\n\n b \nc")), ["a", " b ", "c"]);
    }

    #[test]
    fn names_the_unusable_line() {
        for (input, expected) in [
            (b"a\n\nb\xff\n".to_vec(), "line 3 is not valid UTF-8"),
            (b"a\nb\0c".to_vec(), "line 2 contains a NUL"),
            (vec![b'x'; MAX_LINE_BYTES + 1], "line 1 is longer"),
            (b"\n\r\n".to_vec(), "the input is empty"),
        ] {
            assert!(check(input).unwrap_err().starts_with(expected), "{expected}");
        }
    }
}

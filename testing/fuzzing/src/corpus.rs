//! What a search guided by coverage starts from, as libFuzzer reads it.
//!
//! In: a target. Out: its valid inputs as files, its words as a dictionary. Never: a file that the search itself has found.

use std::{fmt::Write, fs, io, path::Path};

use crate::Target;

/// Writes `corpus/NAME/seed-N` and `dictionaries/NAME` below a directory.
///
/// # Errors
/// Those of the file system.
pub fn write(target: &Target, directory: &Path) -> io::Result<()> {
    let corpus = directory.join("corpus").join(target.name);
    fs::create_dir_all(&corpus)?;
    for (number, seed) in (target.seeds)().iter().enumerate() {
        fs::write(corpus.join(format!("seed-{number}")), seed)?;
    }
    let dictionaries = directory.join("dictionaries");
    fs::create_dir_all(&dictionaries)?;
    fs::write(dictionaries.join(target.name), dictionary(target.words))
}

/// One word a line, each byte as `\xNN`: so nothing needs to be escaped.
fn dictionary(words: &[&str]) -> String {
    let mut text = String::new();
    for word in words {
        text.push('"');
        for byte in word.bytes() {
            let _ = write!(text, "\\x{byte:02X}");
        }
        text.push_str("\"\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_and_words_become_files() {
        let directory = tempfile::tempdir().unwrap();
        let target =
            Target { name: "small", run: |_| (), seeds: || vec![b"a".to_vec(), vec![0, 255]], words: &["\"", "é"], copies: false };
        write(&target, directory.path()).unwrap();
        assert_eq!(fs::read(directory.path().join("corpus/small/seed-1")).unwrap(), [0, 255]);
        assert_eq!(fs::read_to_string(directory.path().join("dictionaries/small")).unwrap(), "\"\\x22\"\n\"\\xC3\\xA9\"\n");
    }
}

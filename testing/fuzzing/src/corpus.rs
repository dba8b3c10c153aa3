//! Writes a target's seed corpus and dictionary in libFuzzer's format.

use std::{fmt::Write, fs, io, path::Path};

use crate::FuzzTarget;

/// Writes `corpus/NAME/seed-N` and `dictionaries/NAME` under `directory`.
pub fn write(target: &FuzzTarget, directory: &Path) -> io::Result<()> {
    let corpus = directory.join("corpus").join(target.name);
    fs::create_dir_all(&corpus)?;
    for (number, seed) in (target.seeds)().iter().enumerate() {
        fs::write(corpus.join(format!("seed-{number}")), seed)?;
    }
    let dictionaries = directory.join("dictionaries");
    fs::create_dir_all(&dictionaries)?;
    fs::write(dictionaries.join(target.name), format_dictionary(target.tokens))
}

/// Formats one token per line. Every byte is written as `\xNN`, so none needs special escaping.
fn format_dictionary(tokens: &[&str]) -> String {
    let mut text = String::new();
    for token in tokens {
        text.push('"');
        for byte in token.bytes() {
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
    fn writes_seeds_and_dictionary() {
        let directory = tempfile::tempdir().unwrap();
        let target = FuzzTarget {
            name: "small",
            run: |_| (),
            seeds: || vec![b"a".to_vec(), vec![0, 255]],
            tokens: &["\"", "é"],
            allows_copies: false,
        };
        write(&target, directory.path()).unwrap();
        assert_eq!(fs::read(directory.path().join("corpus/small/seed-1")).unwrap(), [0, 255]);
        assert_eq!(
            fs::read_to_string(directory.path().join("dictionaries/small")).unwrap(),
            "\"\\x22\"\n\"\\xC3\\xA9\"\n"
        );
    }
}

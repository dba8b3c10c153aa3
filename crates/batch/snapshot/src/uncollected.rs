//! The warning about files that no pattern collects, which ends an item's stderr.

use std::path::Path;

/// The reason of an attempt that has left files in a place that does not outlive it.
pub const STRAY_FILES_REASON: &str = "StrayFiles";

const ADVICE: &str = " was not collected and is discarded; to keep a file, match its whole path \
                      with --collect, where ** stands for any directories";
const REPEAT_NOTE: &str = "piecework: more items have discarded files; their logs name them\n";

/// Returns the warning, without the `piecework: ` that starts its line.
pub fn describe(first: &Path, has_others: bool) -> String {
    format!("{first:?}{}{ADVICE}", if has_others { ", among others," } else { "" })
}

/// Keeps the first warning in the stderr of many items, and replaces the others with one note.
#[derive(Debug, Default)]
pub struct WarningFilter {
    seen: u64,
}

impl WarningFilter {
    /// Returns what to print of `output`.
    pub fn apply(&mut self, output: &[u8]) -> Vec<u8> {
        let mut kept = Vec::with_capacity(output.len());
        for line in output.split_inclusive(|byte| *byte == b'\n') {
            let is_warning = is_only_warning(line);
            self.seen += u64::from(is_warning);
            match (is_warning, self.seen) {
                (false, _) | (true, 1) => kept.extend_from_slice(line),
                (true, 2) => kept.extend_from_slice(REPEAT_NOTE.as_bytes()),
                _ => {}
            }
        }
        kept
    }
}

/// Allows for a tag, but not for an unfinished line of the item's own.
fn is_only_warning(line: &[u8]) -> bool {
    let Some(rest) = line.trim_ascii_end().strip_suffix(ADVICE.as_bytes()) else { return false };
    let rest = String::from_utf8_lossy(rest);
    let tagged = rest.strip_prefix('[').and_then(|text| text.split_once("] "));
    tagged.map_or(&*rest, |(_, text)| text).starts_with("piecework: ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_first_warning_and_all_other_output() {
        let warning = format!("piecework: {}\n", describe(Path::new("a"), true));
        let output = format!("{warning}one\n{warning}[2] {warning}two");
        let kept = WarningFilter::default().apply(output.as_bytes());
        assert_eq!(kept, format!("{warning}one\n{REPEAT_NOTE}two").into_bytes());
    }
}

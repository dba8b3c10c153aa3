//! Repairs invalid Unicode in JSON strings, such as non-UTF-8 file names from Python clients.
//!
//! As upstream, unpaired surrogates and invalid UTF-8 become U+FFFD.

use std::borrow::Cow;

/// JSON escape of the replacement character.
const REPLACEMENT: &[u8] = b"\\ufffd";

/// Replaces invalid Unicode. Returns `None` if there is nothing to replace.
pub(super) fn replace_invalid(bytes: &[u8]) -> Option<Vec<u8>> {
    let text = String::from_utf8_lossy(bytes);
    let mut changed = matches!(text, Cow::Owned(_));
    let mut rest = text.as_bytes();
    let mut output = Vec::with_capacity(rest.len());
    while let Some(offset) = rest.iter().position(|byte| *byte == b'\\') {
        let (before, escape) = rest.split_at(offset);
        output.extend_from_slice(before);
        let length = match (parse_code_unit(escape), escape.get(6..).and_then(parse_code_unit)) {
            (Some(0xd800..0xdc00), Some(0xdc00..0xe000)) => 12,
            (Some(0xd800..0xe000), _) => {
                output.extend_from_slice(REPLACEMENT);
                changed = true;
                rest = &escape[6..];
                continue;
            }
            // Skip the escaped character too, since it may be a backslash.
            _ => escape.len().min(2),
        };
        output.extend_from_slice(&escape[..length]);
        rest = &escape[length..];
    }
    output.extend_from_slice(rest);
    changed.then_some(output)
}

/// Parses a leading `\uXXXX` escape.
fn parse_code_unit(escape: &[u8]) -> Option<u32> {
    let digits = escape.strip_prefix(b"\\u")?.get(..4)?;
    u32::from_str_radix(std::str::from_utf8(digits).ok().filter(|text| !text.starts_with('+'))?, 16)
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_invalid_unicode() {
        let rows: &[(&[u8], Option<&str>)] = &[
            (br#""plain \n \u0041 \ud83d\ude00 \\ud800""#, None),
            (br#""\ud800""#, Some(r#""\ufffd""#)),
            (br#""\udc80x\uD83D""#, Some(r#""\ufffdx\ufffd""#)),
            (br#""\ud800\ud83d\ude00""#, Some(r#""\ufffd\ud83d\ude00""#)),
            (b"\"a\xff\"", Some("\"a\u{fffd}\"")),
            (br#""\"#, None),
            (br#""\ud8"#, None),
        ];
        for (bytes, expected) in rows {
            assert_eq!(
                replace_invalid(bytes).map(|output| String::from_utf8(output).unwrap()).as_deref(),
                *expected,
                "{bytes:?}"
            );
        }
    }
}

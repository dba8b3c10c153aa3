//! JSON whose texts are no Unicode: names of files that are not UTF-8, as Python's clients write them.
//!
//! In: bytes that the parser has refused. Out: the same with U+FFFD where half a surrogate pair or bytes that are not UTF-8 stood, as
//! upstream's parser reads them. Never: a change to what is Unicode.

use std::borrow::Cow;

/// The escape of a character that could not be read.
const REPLACEMENT: &[u8] = b"\\ufffd";

/// None when there is nothing to replace.
pub(super) fn replaced(bytes: &[u8]) -> Option<Vec<u8>> {
    let text = String::from_utf8_lossy(bytes);
    let mut changed = matches!(text, Cow::Owned(_));
    let mut rest = text.as_bytes();
    let mut kept = Vec::with_capacity(rest.len());
    while let Some(place) = rest.iter().position(|byte| *byte == b'\\') {
        let (before, escape) = rest.split_at(place);
        kept.extend_from_slice(before);
        let length = match (unit(escape), escape.get(6..).and_then(unit)) {
            (Some(0xd800..0xdc00), Some(0xdc00..0xe000)) => 12,
            (Some(0xd800..0xe000), _) => {
                kept.extend_from_slice(REPLACEMENT);
                changed = true;
                rest = &escape[6..];
                continue;
            }
            // The character behind it belongs to it: it may be a backslash.
            _ => escape.len().min(2),
        };
        kept.extend_from_slice(&escape[..length]);
        rest = &escape[length..];
    }
    kept.extend_from_slice(rest);
    changed.then_some(kept)
}

/// The number in `\uXXXX` at the beginning.
fn unit(escape: &[u8]) -> Option<u32> {
    let digits = escape.strip_prefix(b"\\u")?.get(..4)?;
    u32::from_str_radix(std::str::from_utf8(digits).ok().filter(|text| !text.starts_with('+'))?, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table() {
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
            assert_eq!(replaced(bytes).map(|kept| String::from_utf8(kept).unwrap()).as_deref(), *expected, "{bytes:?}");
        }
    }
}

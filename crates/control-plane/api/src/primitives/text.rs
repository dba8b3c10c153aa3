//! String truncation and stable hashing.

/// Truncates `text` to at most `max_bytes`, at a character boundary.
pub fn truncate(text: &str, max_bytes: usize) -> &str {
    &text[..(0..=max_bytes.min(text.len())).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0)]
}

/// Computes a 64-bit FNV-1a hash, which is stable across hosts and versions but not cryptographic.
pub fn hash(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// Formats a number like Go's `%g`: with an exponent below 0.0001 and from 1,000,000.
pub(crate) fn format_float(number: f64) -> String {
    let scientific = format!("{number:e}");
    match scientific.split_once('e').map(|(digits, exponent)| (digits, exponent.parse::<i32>())) {
        Some((digits, Ok(exponent @ (..-4 | 6..)))) => format!("{digits}e{exponent:+03}"),
        _ if number.is_infinite() => format!("{number:+}").replace('i', "I"),
        _ => number.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncates_at_char_boundary() {
        assert_eq!([0, 1, 2, 3, 9].map(|bytes| truncate("aä", bytes)), ["", "a", "a", "aä", "aä"]);
    }

    /// Names of stored objects depend on this hash.
    #[test]
    fn hash_matches_reference_vector() {
        assert_eq!(hash(b"foobar"), 0x8594_4171_f739_67e8);
    }
}

//! What is done to texts of any kind: cut to a size, or told apart by a number.
//!
//! In: a text. Out: its beginning; a hash. Never: half a character; a hash that differs between machines or versions.

/// As much of the beginning as has room in so many bytes.
pub fn cut(text: &str, bytes: usize) -> &str {
    &text[..(0..=bytes.min(text.len())).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0)]
}

/// FNV-1a, 64 bits. No protection against forgery.
pub fn hash(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn characters_stay_whole() {
        assert_eq!([0, 1, 2, 3, 9].map(|bytes| cut("aä", bytes)), ["", "a", "a", "aä", "aä"]);
    }

    /// Names of stored objects follow from it.
    #[test]
    fn the_hash_is_the_published_one() {
        assert_eq!(hash(b"foobar"), 0x8594_4171_f739_67e8);
    }
}

//! Carries values that are not UTF-8, such as old file names, through the API.
//!
//! Each invalid byte becomes a private-use character, and the runner turns it back.

/// The character `BASE + n` stands for the byte `n`, which is at least 128.
pub const BASE: u32 = 0x10_FE00;
/// A command with this variable gets bytes in place of those characters.
pub const VARIABLE: &str = "PIECEWORK_INPUT_RAW_BYTES";

/// Converts bytes to text without loss.
pub fn encode(bytes: &[u8]) -> String {
    let escape = |byte: u8| char::from_u32(BASE + u32::from(byte));
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match decode(character) {
                Some(_) => text.extend(character.to_string().bytes().filter_map(escape)),
                None => text.push(character),
            }
        }
        text.extend(chunk.invalid().iter().copied().filter_map(escape));
    }
    text
}

/// Shows each byte that [`encode`] has replaced as `\xNN`.
pub fn escape(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        match decode(character) {
            Some(byte) => shown.extend(byte.escape_ascii().map(char::from)),
            None => shown.push(character),
        }
    }
    shown
}

/// Reverses [`encode`].
pub fn restore(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    for character in text.chars() {
        match decode(character) {
            Some(byte) => bytes.push(byte),
            None => bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    bytes
}

/// Returns the byte that `character` stands for, if any.
pub fn decode(character: char) -> Option<u8> {
    u8::try_from(u32::from(character).checked_sub(BASE)?).ok().filter(|byte| !byte.is_ascii())
}

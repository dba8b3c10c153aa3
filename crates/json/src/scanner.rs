//! A place in JSON text, and the ways to go on from it.
//!
//! In: any text. Out: pieces of it, or None where it is no JSON as servers write it: without space. Never: a panic; an allocation; an
//! opinion on what it only passes over.

use crate::brackets::enclosed_length;

pub(crate) struct Scanner<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> Scanner<'a> {
    pub(crate) fn new(text: &'a str) -> Self {
        Scanner { text, at: 0 }
    }

    #[inline]
    pub(crate) fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.at).copied()
    }

    /// Passes that byte, if it is the next.
    #[inline]
    pub(crate) fn pass(&mut self, byte: u8) -> Option<()> {
        (self.peek()? == byte).then(|| self.at += 1)
    }

    /// Whether nothing is left but the end of a line.
    pub(crate) fn is_at_end(&self) -> bool {
        matches!(self.text.get(self.at..), Some("" | "\n"))
    }

    /// A string with its quotes, and whether what is between them stands for itself.
    #[inline]
    pub(crate) fn string(&mut self) -> Option<(&'a str, bool)> {
        let (start, mut is_plain) = (self.at, true);
        self.pass(b'"')?;
        loop {
            self.at += plain_length(self.text.as_bytes().get(self.at..)?);
            if self.pass(b'"').is_some() {
                return Some((self.text.get(start..self.at)?, is_plain));
            }
            self.pass(b'\\')?;
            self.at += 1;
            is_plain = false;
        }
    }

    /// Any value.
    pub(crate) fn value(&mut self) -> Option<&'a str> {
        let (start, rest) = (self.at, self.text.as_bytes().get(self.at..)?);
        self.at += match rest.first()? {
            b'"' => return self.string().map(|(quoted, _)| quoted),
            b'{' | b'[' => enclosed_length(rest)?,
            _ => rest.iter().take_while(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'+' | b'.')).count(),
        };
        self.text.get(start..self.at).filter(|value| !value.is_empty())
    }

    /// A list or an object, by its brackets. `read` has to pass one element, or one name with its value.
    #[inline]
    pub(crate) fn each(&mut self, [open, close]: [u8; 2], mut read: impl FnMut(&mut Self) -> Option<()>) -> Option<()> {
        self.pass(open)?;
        let mut has_more = self.peek()? != close;
        while has_more {
            read(self)?;
            has_more = self.pass(b',').is_some();
        }
        self.pass(close)
    }

    /// A name that has no escapes, without its quotes; the colon is passed too.
    #[inline]
    pub(crate) fn plain_name(&mut self) -> Option<&'a str> {
        let (quoted, true) = self.string()? else { return None };
        self.pass(b':')?;
        quoted.get(1..quoted.len() - 1)
    }
}

/// How many bytes come before the first that a string cannot hold as it is: a quote, a backslash, a control character.
#[inline]
pub(crate) fn plain_length(bytes: &[u8]) -> usize {
    let (words, rest) = bytes.as_chunks::<8>();
    for (passed, word) in words.iter().take(SHORT_WORDS).enumerate() {
        if let Some(place) = first_special(*word) {
            return 8 * passed + place;
        }
    }
    match bytes.last_chunk::<8>() {
        None => rest.iter().take_while(|byte| !is_special(**byte)).count(),
        Some(last) if words.len() < SHORT_WORDS => bytes.len() - 8 + first_special(*last).unwrap_or(8),
        Some(_) => 8 * SHORT_WORDS + long_plain_length(&bytes[8 * SHORT_WORDS..]),
    }
}

/// Words of eight bytes within which most strings end.
const SHORT_WORDS: usize = 8;

/// Blocks without an early end are what the compiler makes vector instructions of.
fn long_plain_length(bytes: &[u8]) -> usize {
    let is_plain = |block: &&[u8; 32]| !block.iter().fold(false, |found, byte| found | is_special(*byte));
    let passed = 32 * bytes.as_chunks().0.iter().take_while(is_plain).count();
    passed + bytes[passed..].iter().take_while(|byte| !is_special(**byte)).count()
}

#[inline]
fn is_special(byte: u8) -> bool {
    (byte < b' ') | (byte == b'"') | (byte == b'\\')
}

#[inline]
fn first_special(word: [u8; 8]) -> Option<usize> {
    let (word, every) = (u64::from_le_bytes(word), |byte: u8| u64::from_le_bytes([byte; 8]));
    // Sets the high bit of the first byte that is less than the bound, and of none before it.
    let less = |word: u64, bound: u8| word.wrapping_sub(every(bound)) & !word & every(0x80);
    let found = less(word, b' ') | less(word ^ every(b'"'), 1) | less(word ^ every(b'\\'), 1);
    (found != 0).then(|| found.trailing_zeros() as usize / 8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_special_byte_is_found_at_every_place_of_every_length() {
        for length in 0..200 {
            let plain = Vec::from_iter(b" !#[]\x7f\x80\xa2\xff".iter().copied().cycle().take(length));
            assert_eq!(plain_length(&plain), length);
            for (at, special) in (0..length).flat_map(|at| [0, 0x1f, b'"', b'\\'].map(|special| (at, special))) {
                let mut text = plain.clone();
                text[at] = special;
                assert_eq!(plain_length(&text), at, "{special} at {at} of {length}");
                text[length - 1] = special;
                assert_eq!(plain_length(&text), at, "{special} at {at} and at the end of {length}");
            }
        }
    }
}

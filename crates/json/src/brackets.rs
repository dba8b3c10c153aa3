//! Where a list or an object ends, found without reading it: 64 bytes at a time become bits, and only brackets are looked at singly.
//!
//! In: bytes that begin with an opening bracket. Out: a length. Never: a bracket counted that is in a string; a check of what lies between,
//! or that the closing bracket is of the same sort.

use wide::u8x16;

type Block = [u8; u64::BITS as usize];

/// Up to and including the bracket that closes the first. None: there is none.
pub(crate) fn enclosed_length(bytes: &[u8]) -> Option<usize> {
    let (blocks, rest) = bytes.as_chunks();
    let mut nesting = Nesting::default();
    for (passed, block) in blocks.iter().enumerate() {
        if let Some(length) = nesting.end_in(block) {
            return Some(passed * size_of::<Block>() + length);
        }
    }
    let mut last: Block = [0; _];
    last[..rest.len()].copy_from_slice(rest);
    nesting.end_in(&last).map(|length| bytes.len() - rest.len() + length)
}

/// What holds at the beginning of the next block.
#[derive(Default)]
struct Nesting {
    depth: isize,
    is_in_string: bool,
    is_escaped: bool,
}

impl Nesting {
    #[inline]
    fn end_in(&mut self, block: &Block) -> Option<usize> {
        let outside = !self.strings(block);
        // Square and curly brackets differ by one bit.
        let [opening, closing] = [b'{', b'}'].map(|bracket| places(block, bracket, b'{' ^ b'[') & outside);
        for place in ones(opening | closing) {
            self.depth += if opening >> place & 1 == 1 { 1 } else { -1 };
            if self.depth == 0 {
                return Some(place + 1);
            }
        }
        None
    }

    /// A bit for each byte from an opening quote up to its closing one.
    #[inline]
    fn strings(&mut self, block: &Block) -> u64 {
        let mut escaped = u128::from(self.is_escaped);
        for place in ones(places(block, b'\\', 0)) {
            escaped |= (!escaped & 1 << place) << 1;
        }
        self.is_escaped = escaped >> u64::BITS != 0;
        let quotes = (places(block, b'"', 0) & !(escaped as u64)) ^ u64::from(self.is_in_string);
        // Each bit becomes whether an odd number is set up to it.
        let inside = [1, 2, 4, 8, 16, 32].into_iter().fold(quotes, |bits, shift| bits ^ bits << shift);
        self.is_in_string = inside.leading_zeros() == 0;
        inside
    }
}

/// A bit for each byte that is the `wanted` one when the bits of `ignored` are set; the lowest for the first.
#[inline]
fn places(block: &Block, wanted: u8, ignored: u8) -> u64 {
    block.as_chunks::<16>().0.iter().rev().fold(0, |bits, part| {
        bits << part.len() | u64::from((u8x16::new(*part) | u8x16::splat(ignored)).simd_eq(u8x16::splat(wanted)).to_bitmask())
    })
}

/// Which bits are set, the lowest first.
#[inline]
fn ones(mut bits: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let place = (bits != 0).then(|| bits.trailing_zeros() as usize)?;
        bits &= bits - 1;
        Some(place)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_and_escapes_count_at_every_place_of_a_block() {
        for inner in [r#""]""#, r#""\"]""#, r#""\\""#, r#""\\\"}\\\\""#, r#"{"[":[[],{}]}"#, r#""","é{""#] {
            for before in 0..200 {
                let list = format!(r#"["{}",{inner}]"#, "]".repeat(before));
                assert_eq!(enclosed_length(format!(r#"{list},"]"]"#).as_bytes()), Some(list.len()), "{list}");
                assert_eq!(enclosed_length(list.as_bytes()), Some(list.len()), "{list}");
                assert_eq!(enclosed_length(&list.as_bytes()[..list.len() - 1]), None, "{list}");
            }
        }
    }
}

//! Hostile input from valid input.
//!
//! In: a target and a number. Out: bytes, the same for the same number. Never: more than [`MAXIMUM_INPUT_BYTES`].

use rand::{Rng, SeedableRng, rngs::StdRng};

use crate::Target;

/// Most bytes of one input. Enough for work that grows with the square of the input to be seen, little enough for thousands of inputs a
/// second.
pub const MAXIMUM_INPUT_BYTES: usize = 64 * 1024;
/// Most changes that are made to one valid input.
pub const MAXIMUM_CHANGES: usize = 8;

/// Makes inputs for one target.
pub struct Mutator {
    target: Target,
    seeds: Vec<Vec<u8>>,
}

impl Mutator {
    pub fn new(target: Target) -> Self {
        Mutator { target, seeds: (target.seeds)() }
    }

    /// The input of that number.
    pub fn input(&self, number: u64) -> Vec<u8> {
        let mut random = StdRng::seed_from_u64(number);
        let mut bytes = self.seeds[random.random_range(0..self.seeds.len())].clone();
        for _ in 0..random.random_range(0..=MAXIMUM_CHANGES) {
            change(&mut bytes, &self.target, &self.seeds, &mut random);
            bytes.truncate(MAXIMUM_INPUT_BYTES);
        }
        bytes
    }
}

/// A part of some bytes; empty where they are.
fn span(bytes: &[u8], random: &mut StdRng) -> std::ops::Range<usize> {
    if bytes.is_empty() {
        return 0..0;
    }
    let start = random.random_range(0..bytes.len());
    let longest = (bytes.len() - start).min(if random.random_bool(0.8) { 32 } else { usize::MAX });
    start..start + random.random_range(1..=longest)
}

fn change(bytes: &mut Vec<u8>, target: &Target, seeds: &[Vec<u8>], random: &mut StdRng) {
    let place = random.random_range(0..=bytes.len());
    match random.random_range(0..9) {
        0 => {
            if let Some(byte) = bytes.get_mut(place) {
                *byte ^= 1 << random.random_range(0..8);
            }
        }
        1 => {
            if let Some(byte) = bytes.get_mut(place) {
                *byte = random.random();
            }
        }
        2 => {
            bytes.drain(span(bytes, random));
        }
        3 => {
            let piece = bytes[span(bytes, random)].to_vec();
            bytes.splice(place..place, piece);
        }
        4 => {
            let word = target.words[random.random_range(0..target.words.len())];
            bytes.splice(place..place, word.bytes());
        }
        // The same piece many times: depth, or length.
        5 => {
            let piece = if random.random_bool(0.5) {
                target.words[random.random_range(0..target.words.len())].as_bytes().to_vec()
            } else {
                bytes[span(bytes, random)].to_vec()
            };
            let most = MAXIMUM_INPUT_BYTES / piece.len().max(1);
            let most = if random.random_bool(0.7) { most.min(200) } else { most };
            let times = random.random_range(0..=most);
            bytes.splice(place..place, piece.repeat(times));
        }
        6 => {
            let other = &seeds[random.random_range(0..seeds.len())];
            let piece = other[span(other, random)].to_vec();
            let gone = span(bytes, random);
            bytes.splice(gone, piece);
        }
        7 => {
            let extreme = [0, 1, 0x7f, 0x80, 0xff][random.random_range(0..5)];
            let end = (place + random.random_range(1..=10)).min(bytes.len());
            bytes[place..end].fill(extreme);
        }
        _ => bytes.truncate(place),
    }
}

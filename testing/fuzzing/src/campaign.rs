//! One input after the other.
//!
//! In: a target and inputs. Out: what each cost, or the promise that it broke. Never: an end to the program by what a target does.

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
};

use crate::{Target, memory};

/// Memory that any input may take, in bytes: what the first one fills for good, messages of fixed size.
pub const FIXED_BYTES: usize = 8 << 20;
/// The same where an input may ask for copies (JSON patch): they are metered as text, and values take many times that.
pub const FIXED_BYTES_WITH_COPIES: usize = 512 << 20;
/// Memory that every byte of input may take besides. The worst honest case is a list of empty values: two bytes of text become one value of
/// 72 bytes, which is held in several forms at a time.
pub const BYTES_PER_BYTE: usize = 1500;

/// The most memory that decoding so many bytes may take.
pub fn allowed_bytes(target: &Target, length: usize) -> usize {
    let fixed = if target.copies { FIXED_BYTES_WITH_COPIES } else { FIXED_BYTES };
    fixed + BYTES_PER_BYTE * length
}

/// Runs one input. Out: its peak of memory, in bytes (0 without the counting allocator).
///
/// # Errors
/// The broken promise.
pub fn check(target: &Target, input: &[u8]) -> Result<usize, String> {
    let (outcome, peak) = memory::peak_of(|| catch_unwind(AssertUnwindSafe(|| (target.run)(input))));
    if let Err(payload) = outcome {
        return Err(format!("{}: {}", target.name, words(payload.as_ref())));
    }
    if peak > allowed_bytes(target, input.len()) {
        return Err(format!("{}: {} bytes of input took {peak} bytes of memory", target.name, input.len()));
    }
    Ok(peak)
}

fn words(payload: &(dyn Any + Send)) -> String {
    let text = payload.downcast_ref::<String>().map(String::as_str).or_else(|| payload.downcast_ref::<&str>().copied());
    text.unwrap_or("a panic without words").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{mutation, targets};

    #[global_allocator]
    static ALLOCATOR: memory::Counting = memory::Counting;

    // Of each target in a test run; `cargo xtask fuzz` goes on from there.
    const INPUTS: u64 = 200;

    #[test]
    fn valid_and_hostile_inputs_break_no_promise() {
        let mut broken = Vec::new();
        for target in targets() {
            let mutator = mutation::Mutator::new(target);
            let seeds = (target.seeds)().into_iter().map(|seed| (format!("seed {}", String::from_utf8_lossy(&seed)), seed));
            let mutated =
                (0..INPUTS).map(|number| (format!("cargo xtask fuzz --target {} --seed {number}", target.name), mutator.input(number)));
            for (name, input) in seeds.chain(mutated) {
                if let Err(why) = check(&target, &input) {
                    broken.push(format!("{name}: {why}"));
                }
            }
        }
        assert!(broken.is_empty(), "{}", broken.join("\n"));
    }

    #[test]
    fn a_broken_promise_is_seen() {
        fn greedy(input: &[u8]) {
            assert!(input != b"bad", "no promise at all");
            std::hint::black_box(vec![0u8; input.len() * 10_000_000]);
        }
        let target = Target { name: "greedy", run: greedy, seeds: Vec::new, words: &[], copies: false };
        assert!(check(&target, b"bad").unwrap_err().contains("no promise at all"));
        assert!(check(&target, b"a").unwrap_err().contains("of memory"));
        assert!(check(&target, b"").is_ok());
    }
}

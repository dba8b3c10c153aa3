//! Content digests in the algorithms that containerd verifies: SHA-256, SHA-384 and SHA-512.

use sha2::{Sha256, Sha384, Sha512, digest::DynDigest};

/// Splits a well-formed digest into its algorithm and its hexadecimal digits.
pub fn split(digest: &str) -> Option<(&str, &str)> {
    let (algorithm, hex) = digest.split_once(':')?;
    let is_known = matches!((algorithm, hex.len()), ("sha256", 64) | ("sha384", 96) | ("sha512", 128));
    (is_known && hex.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))).then_some((algorithm, hex))
}

/// Removes the algorithm from a digest that may be abbreviated.
pub fn strip_algorithm(digest: &str) -> &str {
    ["sha256:", "sha384:", "sha512:"].iter().find_map(|prefix| digest.strip_prefix(prefix)).unwrap_or(digest)
}

/// Hashes `bytes` with the algorithm of `expected`, or with SHA-256.
pub fn compute(bytes: &[u8], expected: Option<&str>) -> String {
    let mut hasher = Hasher::new(expected);
    hasher.update(bytes);
    hasher.finish()
}

/// Computes a digest incrementally.
pub struct Hasher {
    algorithm: &'static str,
    state: Box<dyn DynDigest + Send>,
}

impl Hasher {
    /// Uses the algorithm of `expected`, or SHA-256.
    pub fn new(expected: Option<&str>) -> Self {
        match expected.and_then(split) {
            Some(("sha384", _)) => Self { algorithm: "sha384", state: Box::<Sha384>::default() },
            Some(("sha512", _)) => Self { algorithm: "sha512", state: Box::<Sha512>::default() },
            _ => Self { algorithm: "sha256", state: Box::<Sha256>::default() },
        }
    }

    pub fn update(&mut self, bytes: &[u8]) {
        self.state.update(bytes);
    }

    /// Returns `ALGORITHM:HEX`.
    pub fn finish(mut self) -> String {
        format!("{}:{}", self.algorithm, hex::encode(self.state.finalize_reset()))
    }
}

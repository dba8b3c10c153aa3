//! Content digests in the algorithms that containerd verifies: SHA-256, SHA-384 and SHA-512.

use oci_spec::image::{Digest, DigestAlgorithm};
use sha2::{Sha256, Sha384, Sha512, digest::DynDigest};

/// Parses a digest, or returns `None` if it is malformed or uses an unsupported algorithm.
pub fn parse(text: &str) -> Option<Digest> {
    let digest = Digest::try_from(text).ok()?;
    matches!(
        digest.algorithm(),
        DigestAlgorithm::Sha256 | DigestAlgorithm::Sha384 | DigestAlgorithm::Sha512
    )
    .then_some(digest)
}

/// Removes the algorithm from a digest that may be abbreviated.
pub fn strip_algorithm(digest: &str) -> &str {
    ["sha256:", "sha384:", "sha512:"]
        .iter()
        .find_map(|prefix| digest.strip_prefix(prefix))
        .unwrap_or(digest)
}

/// Hashes `bytes` with the algorithm of `expected`, or with SHA-256.
pub fn compute(bytes: &[u8], expected: Option<&str>) -> String {
    let mut hasher = Hasher::new(expected);
    hasher.update(bytes);
    hasher.finish()
}

/// Computes a digest incrementally.
pub struct Hasher {
    algorithm: DigestAlgorithm,
    state: Box<dyn DynDigest + Send>,
}

impl Hasher {
    /// Uses the algorithm of `expected`, or SHA-256.
    pub fn new(expected: Option<&str>) -> Self {
        match expected.and_then(parse).as_ref().map(Digest::algorithm) {
            Some(DigestAlgorithm::Sha384) => {
                Self { algorithm: DigestAlgorithm::Sha384, state: Box::<Sha384>::default() }
            }
            Some(DigestAlgorithm::Sha512) => {
                Self { algorithm: DigestAlgorithm::Sha512, state: Box::<Sha512>::default() }
            }
            _ => Self { algorithm: DigestAlgorithm::Sha256, state: Box::<Sha256>::default() },
        }
    }

    /// Adds `bytes` to the digest.
    pub fn update(&mut self, bytes: &[u8]) {
        self.state.update(bytes);
    }

    /// Returns `ALGORITHM:HEX`.
    pub fn finish(mut self) -> String {
        format!("{}:{}", self.algorithm, hex::encode(self.state.finalize_reset()))
    }
}

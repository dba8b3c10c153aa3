//! Content digests in the algorithms that containerd verifies: SHA-256, SHA-384 and SHA-512.

use std::io::{self, Read};

use oci_spec::image::{Digest, DigestAlgorithm};
use ring::digest::{Context, SHA256, SHA384, SHA512};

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
    state: Context,
}

impl Hasher {
    /// Uses the algorithm of `expected`, or SHA-256.
    pub fn new(expected: Option<&str>) -> Self {
        let (algorithm, function) = match expected.and_then(parse).as_ref().map(Digest::algorithm) {
            Some(DigestAlgorithm::Sha384) => (DigestAlgorithm::Sha384, &SHA384),
            Some(DigestAlgorithm::Sha512) => (DigestAlgorithm::Sha512, &SHA512),
            _ => (DigestAlgorithm::Sha256, &SHA256),
        };
        Self { algorithm, state: Context::new(function) }
    }

    /// Adds `bytes` to the digest.
    pub fn update(&mut self, bytes: &[u8]) {
        self.state.update(bytes);
    }

    /// Returns `ALGORITHM:HEX`.
    pub fn finish(self) -> String {
        format!("{}:{}", self.algorithm, hex::encode(self.state.finish()))
    }

    /// Returns a reader that adds what it reads from `source` to the digest.
    pub fn watch(&mut self, source: impl Read) -> impl Read {
        HashingReader { source, hasher: self }
    }
}

struct HashingReader<'a, R> {
    source: R,
    hasher: &'a mut Hasher,
}

impl<R: Read> Read for HashingReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        self.hasher.update(&buffer[..count]);
        Ok(count)
    }
}

//! The crate's only source of randomness: UIDs, name suffixes, audit IDs and timeout jitter.
//!
//! It can be seeded to make simulations reproducible, so it must not be used for secrets. Keys come
//! from `rcgen`.

use parking_lot::Mutex;
use rand::{Rng, RngExt, SeedableRng, rngs::StdRng};

/// Generates a server's random identifiers.
#[derive(Debug, Default)]
pub(crate) struct Identifiers {
    /// `None` uses system randomness.
    seeded: Option<Mutex<StdRng>>,
}

impl Identifiers {
    /// Creates a deterministic generator.
    pub(crate) fn from_seed(seed: u64) -> Self {
        Identifiers { seeded: Some(Mutex::new(StdRng::seed_from_u64(seed))) }
    }

    #[allow(clippy::disallowed_methods)] // All randomness in this crate goes through here.
    fn draw<T>(&self, draw: impl FnOnce(&mut dyn Rng) -> T) -> T {
        match &self.seeded {
            Some(seeded) => draw(&mut *seeded.lock()),
            None => draw(&mut rand::rng()),
        }
    }

    /// Generates a random UUID for `metadata.uid` or `Audit-Id`.
    pub(crate) fn generate_uid(&self) -> String {
        let bytes = self.draw(|random| random.random::<[u8; 16]>());
        uuid::Builder::from_random_bytes(bytes)
            .into_uuid()
            .hyphenated()
            .encode_lower(&mut uuid::Uuid::encode_buffer())
            .to_owned()
    }

    /// Generates five indices into the alphabet of generated names.
    pub(crate) fn generate_suffix(&self) -> [u8; 5] {
        self.draw(|random| std::array::from_fn(|_| random.random_range(0..27)))
    }

    /// Returns a random number in `low..=high`.
    pub(crate) fn pick_between(&self, low: u64, high: u64) -> u64 {
        self.draw(|random| random.random_range(low..=high))
    }
}

//! Decoders that skip the fields an informer cache does not keep.

use piecework_codec::Codec;
use piecework_json::Projection::{self, AllBut, Nothing};

/// See [`super::Informer::set_decoder`].
pub type Decoder<K> = fn(&str) -> serde_json::Result<K>;

/// Metadata without `managedFields`, which takes several times longer to decode than the rest of a
/// Job.
pub const METADATA: (&str, Projection) = ("metadata", AllBut(&[("managedFields", Nothing)]));

/// Decodes at least the fields selected by `projection`.
///
/// # Errors
///
/// Fails if `text` is not valid JSON for `K`.
pub fn decode<K: Codec>(text: &str, projection: Projection) -> serde_json::Result<K> {
    K::from_json(projection.apply(text).as_deref().unwrap_or(text))
}

/// The default decoder, which skips only `managedFields`.
///
/// # Errors
///
/// Fails if `text` is not valid JSON for `K`.
pub fn decode_full<K: Codec>(text: &str) -> serde_json::Result<K> {
    if text.contains(r#""managedFields":"#) {
        decode(text, AllBut(&[METADATA]))
    } else {
        K::from_json(text)
    }
}

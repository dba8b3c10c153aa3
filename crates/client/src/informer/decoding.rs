//! Decoders that skip the fields an informer cache does not keep.

use piecework_codec::Codec;
use piecework_json::Projection::{self, AllBut, Nothing};

/// See [`super::Informer::set_decoder`].
pub type Decoder<K> = fn(&str) -> serde_json::Result<K>;

/// Metadata as informers keep it. Who owns which field takes several times as long to decode as the rest of a Job.
pub const METADATA: (&str, Projection) = ("metadata", AllBut(&[("managedFields", Nothing)]));

/// At least what is `wanted` of the object. Errors: the text has another shape than the type.
pub fn decode<K: Codec>(text: &str, wanted: Projection) -> serde_json::Result<K> {
    K::from_json(wanted.apply(text).as_deref().unwrap_or(text))
}

/// The decoder of an informer that was given no other.
pub fn whole<K: Codec>(text: &str) -> serde_json::Result<K> {
    if text.contains(r#""managedFields":"#) { decode(text, AllBut(&[METADATA])) } else { K::from_json(text) }
}

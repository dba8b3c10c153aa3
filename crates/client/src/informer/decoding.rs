//! How the text of an object becomes what a cache keeps of it.
//!
//! In: one object as a server sent it. Out: its type. Never: relies on an excerpt: that only saves work, and there is none of unusual text.

use piecework_json::Excerpt::{self, AllBut, Nothing};
use serde::de::DeserializeOwned;

/// See [`super::Informer::set_decoder`].
pub type Decoder<K> = fn(&str) -> serde_json::Result<K>;

/// Metadata as informers keep it. Who owns which field takes several times as long to decode as the rest of a Job.
pub const METADATA: (&str, Excerpt) = ("metadata", AllBut(&[("managedFields", Nothing)]));

/// At least what is `wanted` of the object. Errors: the text has another shape than the type.
pub fn decode<K: DeserializeOwned>(text: &str, wanted: Excerpt) -> serde_json::Result<K> {
    serde_json::from_str(wanted.of(text).as_deref().unwrap_or(text))
}

/// The decoder of an informer that was given no other.
pub fn whole<K: DeserializeOwned>(text: &str) -> serde_json::Result<K> {
    if text.contains(r#""managedFields":"#) { decode(text, AllBut(&[METADATA])) } else { serde_json::from_str(text) }
}

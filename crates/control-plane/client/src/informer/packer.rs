//! Converts objects to compressed JSON and back.
//!
//! Objects of one kind share most of their text, so the first one serves as the zstd dictionary.

use piecework_codec::Codec;
use zstd::bulk::{Compressor, Decompressor};

/// Objects with more bytes of JSON stay decoded, because unpacking blocks the cache.
pub(super) const MAX_PACKED_JSON_BYTES: usize = 32 << 10;
const COMPRESSION_LEVEL: i32 = 1;

/// An object that only the [`Packer`] that produced it can read.
pub(super) struct PackedObject {
    compressed: Box<[u8]>,
    json_bytes: usize,
}

pub(super) struct Packer<K> {
    // Function pointers keep the `Codec` bound off every user of a cache.
    encode: fn(&K) -> Option<String>,
    decode: fn(&str) -> serde_json::Result<K>,
    /// Created with the first object.
    zstd: Option<(Compressor<'static>, Decompressor<'static>)>,
}

impl<K> Packer<K> {
    pub(super) fn new() -> Self
    where
        K: Codec + PartialEq,
    {
        Packer { encode: encode_losslessly, decode: K::from_json, zstd: None }
    }

    /// Returns `None` if the object is too large or could not be restored exactly.
    pub(super) fn pack(&mut self, object: &K) -> Option<PackedObject> {
        let json = (self.encode)(object)?.into_bytes();
        let (compressor, _) = match &mut self.zstd {
            Some(zstd) => zstd,
            empty => empty.insert((
                Compressor::with_dictionary(COMPRESSION_LEVEL, &json).ok()?,
                Decompressor::with_dictionary(&json).ok()?,
            )),
        };
        // Copied, because the compressor's buffer is as large as the input.
        let compressed = compressor.compress(&json).ok()?.as_slice().into();
        Some(PackedObject { compressed, json_bytes: json.len() })
    }

    /// Returns `None` only for the output of another packer.
    pub(super) fn unpack(&mut self, packed: &PackedObject) -> Option<K> {
        let (_, decompressor) = self.zstd.as_mut()?;
        let json = decompressor.decompress(&packed.compressed, packed.json_bytes).ok()?;
        (self.decode)(str::from_utf8(&json).ok()?).ok()
    }
}

/// Not every value survives encoding: timestamps, for example, lose fractions of a second.
fn encode_losslessly<K: Codec + PartialEq>(object: &K) -> Option<String> {
    let json = String::from_utf8(object.to_json().ok()?).ok()?;
    (json.len() <= MAX_PACKED_JSON_BYTES && K::from_json(&json).ok()? == *object).then_some(json)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::{Value, json};

    use super::*;

    fn build_pod(metadata: Value) -> Pod {
        let env: Vec<_> = (0..100).map(|n| json!({"name": format!("V{}", n * 7919)})).collect();
        let spec = json!({"containers": [{"name": "main", "env": env}]});
        piecework_codec::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
    }

    #[test]
    fn similar_objects_cost_only_their_differences() {
        let mut packer = Packer::new();
        let pods = ["first", "second", "third"].map(|name| build_pod(json!({"name": name})));
        let all_packed = pods.each_ref().map(|pod| packer.pack(pod).unwrap());
        for (pod, packed) in pods.iter().zip(&all_packed) {
            assert!(packed.compressed.len() * 20 < packed.json_bytes);
            assert_eq!(packer.unpack(packed).as_ref(), Some(pod));
        }
    }

    #[test]
    fn refuses_large_objects_and_lossy_encodings() {
        for metadata in [
            json!({"annotations": {"a": "x".repeat(MAX_PACKED_JSON_BYTES)}}),
            json!({"creationTimestamp": "2026-01-01T00:00:00.5Z"}),
        ] {
            assert!(Packer::new().pack(&build_pod(metadata)).is_none());
        }
    }
}

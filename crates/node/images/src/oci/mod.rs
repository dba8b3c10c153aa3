//! OCI image formats: references, digests, manifests and configurations.

pub mod digest;
pub mod document;
pub mod empty_image;
pub mod go_json;
pub mod reference;

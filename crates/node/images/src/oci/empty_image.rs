//! Builds an empty image for `piecework doctor` and for nodes with a fake runtime.

use std::{fs, io, path::Path};

use oci_spec::image::{Descriptor, Digest, MediaType, SCHEMA_VERSION};
use serde_json::json;

use super::{digest, document::architecture};

/// Writes an OCI layout of an image with one empty layer.
pub fn write_empty_layout(root: &Path) -> io::Result<()> {
    let blobs = root.join("blobs/sha256");
    fs::create_dir_all(&blobs)?;
    let write_blob = |media_type: MediaType, bytes: &[u8]| -> io::Result<Descriptor> {
        let digest = Digest::try_from(digest::compute(bytes, None)).map_err(io::Error::other)?;
        fs::write(blobs.join(digest.digest()), bytes)?;
        Ok(Descriptor::new(media_type, bytes.len() as u64, digest))
    };
    // Two blocks of zeros end a tar archive.
    let layer = write_blob(MediaType::ImageLayer, &[0; 1024])?;
    let config = json!({
        "architecture": architecture(),
        "os": "linux",
        "config": {"Env": ["PATH=/bin"], "Cmd": ["sh"]},
        "rootfs": {"type": "layers", "diff_ids": [layer.digest()]},
    });
    let config = write_blob(MediaType::ImageConfig, config.to_string().as_bytes())?;
    let manifest = json!({
        "schemaVersion": SCHEMA_VERSION,
        "mediaType": MediaType::ImageManifest,
        "config": config,
        "layers": [layer],
    });
    let manifest = write_blob(MediaType::ImageManifest, manifest.to_string().as_bytes())?;
    let index = json!({"schemaVersion": SCHEMA_VERSION, "manifests": [manifest]});
    fs::write(root.join("index.json"), index.to_string())?;
    fs::write(root.join("oci-layout"), r#"{"imageLayoutVersion": "1.0.0"}"#)
}

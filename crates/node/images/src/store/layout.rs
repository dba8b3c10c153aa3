//! Finds the images of an OCI layout (OCI image specification 1.1, "Image Layout").
//!
//! Tools use `index.json` as a log: besides current images it lists superseded ones, the children
//! of indexes, signatures and SBOMs. As with `ctr images import`, the last entry of a name wins
//! and unnamed entries beside named ones are ignored.

use std::{collections::BTreeSet, io::Read, path::Path};

use base64::{Engine, prelude::BASE64_STANDARD};
use oci_spec::image::ANNOTATION_REF_NAME;
use rustix::io::Errno;

use crate::{
    Error,
    layers::confined_dir::{ConfinedDir, build_path_error},
    limits::{MAX_INDEX_DEPTH, MAX_MANIFEST_BYTES},
    oci::document::{
        ANNOTATION_NAME, Descriptor, Index, MEDIA_MANIFEST, Manifest, ManifestOrIndex,
        architecture, choose_platform, parse_document,
    },
};

/// The name in the annotations of an entry.
#[derive(PartialEq, Eq)]
pub enum EntryName {
    Reference(String),
    /// A tag without a repository, as oras and skopeo write it.
    Tag(String),
}

/// An entry of `index.json` that is a container image for this host.
pub struct LayoutImage {
    pub name: Option<EntryName>,
    /// The entry's digest, of an index or a manifest.
    pub digest: String,
    /// The descriptor of `manifest`.
    pub descriptor: Descriptor,
    pub manifest: Box<Manifest>,
}

/// Returns the named images in file order or, if there are none, the unnamed ones.
///
/// # Errors
///
/// Fails if the layout has no image for this host, or a required manifest is missing or malformed.
pub fn find_images(layout: &ConfinedDir, index: &Index) -> Result<Vec<LayoutImage>, Error> {
    // A sole entry is imported for any platform; binfmt_misc may be able to run it.
    let rank = |entry: &Descriptor| match &entry.platform {
        Some(platform) if index.manifests.len() > 1 => platform.rank(architecture()),
        _ => Some(0),
    };
    let mut entries: Vec<&Descriptor> = index
        .manifests
        .iter()
        .rev()
        .filter(|entry| !entry.is_attestation() && rank(entry).is_some())
        .collect();
    entries.sort_by_key(|entry| rank(entry));
    let mut scan = LayoutScan {
        layout,
        children: BTreeSet::new(),
        skip_reason: choose_platform(index, architecture()).err(),
    };
    let mut images: Vec<LayoutImage> = Vec::new();
    for entry in entries.iter().filter(|entry| parse_entry_name(entry).is_some()) {
        if !images.iter().any(|image| image.name == parse_entry_name(entry)) {
            images.extend(scan.resolve(entry)?);
        }
    }
    if images.is_empty() {
        let mut unnamed = Vec::new();
        for entry in entries.iter().filter(|entry| parse_entry_name(entry).is_none()) {
            unnamed.extend(scan.resolve(entry)?.map(|image| (rank(entry), image)));
        }
        unnamed.retain(|(_, image)| !scan.children.contains(&image.digest));
        let best = unnamed.first().map(|(rank, _)| *rank);
        images.extend(
            unnamed.into_iter().filter(|(rank, _)| Some(*rank) == best).map(|(_, image)| image),
        );
    }
    if images.is_empty() {
        return Err(scan
            .skip_reason
            .unwrap_or_else(|| Error::Invalid("the layout has no image".into())));
    }
    images.reverse();
    Ok(images)
}

/// Returns an index for the output of `skopeo copy dir:` or `podman save --format docker-dir`,
/// given its `manifest.json`. That format records no name, so the entry has the tag `latest`.
pub fn build_directory_index(manifest: &[u8]) -> Index {
    let entry = Descriptor {
        // The content decides whether it is a manifest or an index.
        media_type: MEDIA_MANIFEST.into(),
        digest: crate::oci::digest::compute(manifest, None),
        size: manifest.len() as u64,
        data: Some(BASE64_STANDARD.encode(manifest)),
        annotations: [(ANNOTATION_REF_NAME.to_owned(), "latest".to_owned())].into(),
        ..Descriptor::default()
    };
    Index { manifests: vec![entry] }
}

fn parse_entry_name(entry: &Descriptor) -> Option<EntryName> {
    let annotation =
        |key: &str| entry.annotations.get(key).filter(|name| !name.is_empty()).cloned();
    match (annotation(ANNOTATION_NAME), annotation(ANNOTATION_REF_NAME)) {
        (None, Some(tag)) if !tag.contains(['/', ':']) => Some(EntryName::Tag(tag)),
        (name, ref_name) => name.or(ref_name).map(EntryName::Reference),
    }
}

struct LayoutScan<'a> {
    layout: &'a ConfinedDir,
    /// The digests that the indexes read so far contain.
    children: BTreeSet<String>,
    /// Why the last skipped entry is not an image for this host.
    skip_reason: Option<Error>,
}

impl LayoutScan<'_> {
    /// Follows `entry` to this host's manifest. Returns `None` for artifacts and other platforms.
    fn resolve(&mut self, entry: &Descriptor) -> Result<Option<LayoutImage>, Error> {
        let mut descriptor = entry.clone();
        for _ in 0..=MAX_INDEX_DEPTH {
            if !descriptor.is_manifest_or_index() {
                return Ok(None);
            }
            let child =
                match parse_document(&read_blob(self.layout, &descriptor, MAX_MANIFEST_BYTES)?)? {
                    ManifestOrIndex::Index(index) => {
                        self.children
                            .extend(index.manifests.iter().map(|child| child.digest.clone()));
                        choose_platform(&index, architecture()).cloned()
                    }
                    ManifestOrIndex::Manifest(manifest) => match manifest.ensure_image() {
                        Ok(()) => {
                            return Ok(Some(LayoutImage {
                                name: parse_entry_name(entry),
                                digest: entry.digest.clone(),
                                descriptor,
                                manifest,
                            }));
                        }
                        Err(reason) => Err(reason),
                    },
                };
            match child {
                Ok(child) => descriptor = child,
                Err(reason) => {
                    if let Some(EntryName::Reference(name) | EntryName::Tag(name)) =
                        parse_entry_name(entry)
                    {
                        tracing::warn!(name, %reason, "skipping an entry of the layout");
                    }
                    self.skip_reason = Some(reason);
                    return Ok(None);
                }
            }
        }
        Err(Error::Invalid("the layout's indexes are nested too deeply".into()))
    }
}

/// Returns the path of a blob within a layout.
pub fn blob_path(digest: &str) -> String {
    format!("blobs/{}", digest.replace(':', "/"))
}

/// Opens a blob that is not embedded in its descriptor. The caller verifies its digest.
pub fn open_blob(layout: &ConfinedDir, descriptor: &Descriptor) -> Result<std::fs::File, Error> {
    open_file(layout, &blob_path(&descriptor.digest)).or_else(|error| {
        // skopeo's `dir:` format keeps blobs at the top.
        let hex = descriptor.digest.trim_start_matches("sha256:");
        let suffix = if descriptor.is_manifest_or_index() { ".manifest.json" } else { "" };
        open_file(layout, &format!("{hex}{suffix}")).map_err(|_| error)
    })
}

/// Opens a file that the layout or archive must have.
///
/// # Errors
///
/// Fails if it is missing, is not a regular file or is outside the layout.
pub fn open_file(layout: &ConfinedDir, path: &str) -> Result<std::fs::File, Error> {
    layout.open_file(Path::new(path)).map_err(|error| match error {
        Errno::NOENT => Error::Invalid(format!("the layout lacks {path}")),
        other => build_path_error(Path::new(path), "open", other),
    })
}

/// Reads and verifies a blob of at most `limit` bytes.
///
/// # Errors
///
/// Fails if the blob is unreadable or too large, or its digest does not match.
pub fn read_blob(
    layout: &ConfinedDir,
    descriptor: &Descriptor,
    limit: u64,
) -> Result<Vec<u8>, Error> {
    let bytes = match descriptor.decode_data() {
        Some(bytes) => read_limited(&bytes[..], limit, &descriptor.digest)?,
        None => read_limited(open_blob(layout, descriptor)?, limit, &descriptor.digest)?,
    };
    let actual = crate::oci::digest::compute(&bytes, Some(&descriptor.digest));
    if actual != descriptor.digest {
        return Err(Error::Invalid(format!(
            "digest mismatch: the layout's blob {} is {actual}",
            descriptor.digest
        )));
    }
    Ok(bytes)
}

/// Reads `source` to its end.
///
/// # Errors
///
/// Fails on a read error or beyond `limit` bytes.
pub fn read_limited(source: impl Read, limit: u64, name: &str) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    source
        .take(limit + 1)
        .read_to_end(&mut bytes)
        .map_err(|error| Error::io(format!("read {name}"), error))?;
    if bytes.len() as u64 > limit {
        return Err(Error::Invalid(format!("{name} has more than {limit} bytes")));
    }
    Ok(bytes)
}

//! Parses image indexes, manifests and configurations, and selects a platform.
//!
//! The parsers accept what containerd accepts, which rules out most types of `oci_spec`. Its
//! descriptors, and hence its manifests and indexes, require `mediaType` (test
//! `unusual_manifests_are_imported`). Its `ImageConfiguration` requires `architecture` and `os`
//! (`keys_of_a_configuration_may_have_any_case`).

use std::collections::BTreeMap;

use base64::Engine;
use oci_spec::image::Config;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

use super::{go_json, reference::validate_digest};
use crate::{Error, ImageConfig, limits};

/// The media type of an OCI image index.
pub const MEDIA_INDEX: &str = "application/vnd.oci.image.index.v1+json";
/// The media type of an OCI image manifest.
pub const MEDIA_MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
/// The media type of an OCI image configuration.
pub const MEDIA_CONFIG: &str = "application/vnd.oci.image.config.v1+json";
/// The media type of an uncompressed layer.
pub const MEDIA_LAYER_TAR: &str = "application/vnd.oci.image.layer.v1.tar";
/// Docker's equivalent of [`MEDIA_INDEX`].
pub const MEDIA_DOCKER_LIST: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
/// Docker's equivalent of [`MEDIA_MANIFEST`].
pub const MEDIA_DOCKER_MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";

/// The annotation in which containerd and docker keep the full name of an image.
pub const ANNOTATION_NAME: &str = "io.containerd.image.name";

/// Annotations that mark attestations and signatures in the output of BuildKit and `docker save`.
const ATTESTATION_ANNOTATIONS: [&str; 2] =
    ["io.containerd.manifest.subject", "vnd.docker.reference.type"];
/// Media types of an image configuration. Docker 1.10 wrote `application/octet-stream`.
const CONFIG_MEDIA_TYPES: [&str; 4] = [
    MEDIA_CONFIG,
    "application/vnd.docker.container.image.v1+json",
    "application/octet-stream",
    "",
];

const MANIFEST_FIELDS: &[&str] = &[
    "schemaVersion",
    "mediaType",
    "artifactType",
    "manifests",
    "config",
    "layers",
    "digest",
    "size",
    "annotations",
    "urls",
    "data",
    "platform",
    "architecture",
    "os",
    "variant",
];
const CONFIGURATION_FIELDS: &[&str] = &[
    "config",
    "rootfs",
    "diff_ids",
    "Entrypoint",
    "Cmd",
    "Env",
    "WorkingDir",
    "User",
    "StopSignal",
    "Volumes",
];

/// An OCI content descriptor, which references a blob.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Descriptor {
    #[serde(default)]
    pub media_type: String,
    pub digest: String,
    pub size: u64,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub platform: Option<Platform>,
    #[serde(default, skip_serializing)]
    pub artifact_type: String,
    /// Locations of the blob outside the registry.
    #[serde(default, skip_serializing)]
    pub urls: Vec<String>,
    /// The blob itself, in base64.
    #[serde(default, skip_serializing)]
    pub data: Option<String>,
}

impl Descriptor {
    /// Returns whether the annotations mark an attestation or signature.
    pub fn is_attestation(&self) -> bool {
        ATTESTATION_ANNOTATIONS.iter().any(|key| self.annotations.contains_key(*key))
    }

    /// Returns whether the media type is that of a manifest or index, or is missing.
    pub fn is_manifest_or_index(&self) -> bool {
        [MEDIA_INDEX, MEDIA_MANIFEST, MEDIA_DOCKER_LIST, MEDIA_DOCKER_MANIFEST, ""]
            .contains(&self.media_type.as_str())
    }

    fn is_filesystem_layer(&self) -> bool {
        self.media_type.is_empty()
            || self.media_type.split(['.', '/', '+', '-']).any(|part| part == "tar")
    }

    /// Returns the embedded blob, if there is one and it matches the digest.
    pub fn decode_data(&self) -> Option<Vec<u8>> {
        let bytes = base64::engine::general_purpose::STANDARD.decode(self.data.as_ref()?).ok()?;
        (super::digest::compute(&bytes, Some(&self.digest)) == self.digest).then_some(bytes)
    }
}

/// The platform that an index entry targets.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Platform {
    pub architecture: String,
    pub os: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub variant: Option<String>,
}

impl Platform {
    /// Ranks this platform for a Linux host of architecture `host`; lower is better, and `None`
    /// cannot run. Aliases and the 32-bit fallbacks are containerd's.
    pub fn rank(&self, host: &str) -> Option<u8> {
        if !self.os.is_empty() && !self.os.eq_ignore_ascii_case("linux") {
            return None;
        }
        let lowercase = self.architecture.to_ascii_lowercase();
        let architecture = match lowercase.as_str() {
            "x86_64" | "x86-64" => "amd64",
            "aarch64" => "arm64",
            "i386" => "386",
            "armhf" | "armel" => "arm",
            other => other,
        };
        match (
            host,
            architecture,
            self.variant.as_deref().unwrap_or_default().trim_start_matches('v'),
        ) {
            (_, _, "" | "1" | "8" | "8.0") if architecture == host => Some(0),
            ("amd64", "386", _) | ("arm64", "arm", "" | "7" | "8") => Some(1),
            ("arm64", "arm", _) => Some(2),
            // A higher variant, such as amd64/v3, may need instructions that this CPU lacks.
            _ => (architecture == host).then_some(3),
        }
    }
}

/// An image index or Docker manifest list.
#[derive(Debug, Clone, Deserialize)]
pub struct Index {
    #[serde(default)]
    pub manifests: Vec<Descriptor>,
}

/// An image manifest.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    #[serde(default)]
    pub schema_version: u32,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub media_type: String,
    pub config: Descriptor,
    #[serde(default)]
    pub layers: Vec<Descriptor>,
}

impl Manifest {
    /// Returns the configuration and the layers.
    pub fn iter_blobs(&self) -> impl Iterator<Item = &Descriptor> {
        [&self.config].into_iter().chain(&self.layers)
    }

    /// Rejects artifacts such as SBOMs, signatures and Helm charts. `artifactType` does not
    /// identify them: crane sets it on images, and cosign omits it.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Invalid`] with the offending media type.
    pub fn ensure_image(&self) -> Result<(), Error> {
        let config = Some(&self.config)
            .filter(|config| !CONFIG_MEDIA_TYPES.contains(&config.media_type.as_str()));
        match config.or_else(|| self.layers.iter().find(|layer| !layer.is_filesystem_layer())) {
            Some(blob) => Err(Error::Invalid(format!(
                "the manifest describes an artifact ({}), not a container image",
                blob.media_type
            ))),
            None => Ok(()),
        }
    }
}

/// One image of `docker save`.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct DockerImage {
    pub config: String,
    #[serde(default)]
    pub repo_tags: Vec<String>,
    #[serde(default)]
    pub layers: Vec<String>,
}

/// An image configuration blob.
#[derive(Debug, Clone, Deserialize)]
pub struct Configuration {
    #[serde(default, deserialize_with = "deserialize_config")]
    pub config: Config,
    pub rootfs: RootFs,
}

/// The digests of an image's uncompressed layers, lowest first.
#[derive(Debug, Clone, Deserialize)]
pub struct RootFs {
    #[serde(default)]
    pub diff_ids: Vec<String>,
}

/// Ignores unused fields and the values of `Volumes`, where Go accepts `null` and [`Config`] does
/// not.
fn deserialize_config<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Config, D::Error> {
    let mut fields = Map::deserialize(deserializer)?;
    fields.retain(|name, _| CONFIGURATION_FIELDS.contains(&name.as_str()));
    if let Some(Value::Object(volumes)) = fields.get_mut("Volumes") {
        volumes.values_mut().for_each(|value| *value = Map::new().into());
    }
    serde_json::from_value(fields.into()).map_err(serde::de::Error::custom)
}

impl Configuration {
    /// Returns the settings needed to run a container.
    pub fn to_image_config(&self) -> ImageConfig {
        let config = &self.config;
        // `Config` yields them in hash order.
        let mut volumes = config.volumes().clone().unwrap_or_default();
        volumes.sort_unstable();
        ImageConfig {
            entrypoint: config.entrypoint().clone().unwrap_or_default(),
            cmd: config.cmd().clone().unwrap_or_default(),
            env: config.env().clone().unwrap_or_default(),
            working_dir: config.working_dir().clone().unwrap_or_default(),
            user: config.user().clone().unwrap_or_default(),
            stop_signal: config.stop_signal().clone().filter(|signal| !signal.is_empty()),
            volumes,
            host_mounts: Vec::new(),
        }
    }
}

/// A parsed index or manifest.
#[derive(Debug, Clone)]
pub enum ManifestOrIndex {
    Index(Index),
    Manifest(Box<Manifest>),
}

/// Parses a manifest or an index. The kind is determined from the content, not the descriptor.
///
/// # Errors
///
/// Fails for malformed JSON, schema 1 manifests and invalid digests.
pub fn parse_document(bytes: &[u8]) -> Result<ManifestOrIndex, Error> {
    let value: Value = go_json::decode(bytes, MANIFEST_FIELDS)
        .map_err(|e| Error::Invalid(format!("the image manifest is not JSON: {e}")))?;
    if value.get("schemaVersion").and_then(Value::as_u64) == Some(1) {
        return Err(Error::Invalid(
            "the image has a schema 1 manifest, which is obsolete; \
             convert it with `skopeo copy --format v2s2`"
                .into(),
        ));
    }
    let invalid =
        |e: serde_json::Error| Error::Invalid(format!("the image manifest is malformed: {e}"));
    if value.get("manifests").is_some() || value["mediaType"] == MEDIA_INDEX {
        let index: Index = serde_json::from_value(value).map_err(invalid)?;
        for descriptor in &index.manifests {
            check_descriptor(descriptor)?;
        }
        return Ok(ManifestOrIndex::Index(index));
    }
    let mut manifest: Manifest = serde_json::from_value(value).map_err(invalid)?;
    // An image may carry other blobs among its layers; they have no diff ID.
    if manifest.layers.iter().any(Descriptor::is_filesystem_layer) {
        manifest.layers.retain(Descriptor::is_filesystem_layer);
    }
    check_descriptor(&manifest.config)?;
    for layer in &manifest.layers {
        check_descriptor(layer)?;
    }
    Ok(ManifestOrIndex::Manifest(Box::new(manifest)))
}

/// Parses an image configuration and checks that it fits the manifest's number of layers.
///
/// # Errors
///
/// Fails if it is malformed, there are too many layers, or the diff IDs are invalid or do not match
/// `layers`.
pub fn parse_configuration(bytes: &[u8], layers: usize) -> Result<Configuration, Error> {
    if layers > limits::MAX_LAYERS {
        return Err(Error::Invalid(format!(
            "the image has {layers} layers, more than {}",
            limits::MAX_LAYERS
        )));
    }
    let configuration: Configuration = go_json::decode(bytes, CONFIGURATION_FIELDS)
        .map_err(|e| Error::Invalid(format!("the image configuration is malformed: {e}")))?;
    if configuration.rootfs.diff_ids.len() != layers {
        return Err(Error::Invalid(format!(
            "the image has {layers} layers and {} diff_ids",
            configuration.rootfs.diff_ids.len()
        )));
    }
    for diff_id in &configuration.rootfs.diff_ids {
        validate_digest(diff_id).ok_or_else(|| {
            Error::Invalid(format!("the diff_id {diff_id:?} is not a sha256 digest"))
        })?;
    }
    Ok(configuration)
}

fn check_descriptor(descriptor: &Descriptor) -> Result<(), Error> {
    validate_digest(&descriptor.digest).map(|_| ()).ok_or_else(|| {
        Error::Invalid(format!(
            "the digest {:?} must be `sha256:` followed by 64 hex digits",
            descriptor.digest
        ))
    })
}

/// Returns the host architecture as named in images (`GOARCH`).
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" => "386",
        "powerpc64" => "ppc64le",
        other => other,
    }
}

/// Returns the best entry of an index for Linux on `architecture`. As in containerd, entries
/// without a platform come last, and the first of equals wins.
///
/// # Errors
///
/// Fails if no entry can run on that architecture.
pub fn choose_platform<'a>(index: &'a Index, architecture: &str) -> Result<&'a Descriptor, Error> {
    let images = index
        .manifests
        .iter()
        .filter(|entry| entry.is_manifest_or_index() && !entry.is_attestation());
    let ranked = images.filter_map(|entry| {
        let rank = entry
            .platform
            .as_ref()
            .map_or(Some(u8::MAX), |platform| platform.rank(architecture))?;
        let may_be_artifact = !CONFIG_MEDIA_TYPES.contains(&entry.artifact_type.as_str());
        Some(((may_be_artifact, rank), entry))
    });
    if let Some((_, best)) = ranked.min_by_key(|(rank, _)| *rank) {
        return Ok(best);
    }
    let offered: Vec<_> = index
        .manifests
        .iter()
        .filter_map(|d| d.platform.as_ref())
        .map(|p| format!("{}/{}", p.os, p.architecture))
        .collect();
    Err(Error::Invalid(format!(
        "the image has no manifest for linux/{architecture}; it offers: {}",
        offered.join(", ")
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn descriptor(platform: Option<(&str, &str, Option<&str>)>, n: u8) -> Descriptor {
        Descriptor {
            digest: format!("sha256:{}", hex::encode([n; 32])),
            size: 1,
            platform: platform.map(|(os, architecture, variant)| Platform {
                os: os.into(),
                architecture: architecture.into(),
                variant: variant.map(Into::into),
            }),
            ..Descriptor::default()
        }
    }

    #[test]
    fn platforms() {
        type Offered = Option<(&'static str, &'static str, Option<&'static str>)>;
        let cases: Vec<(&str, Vec<Offered>, Option<usize>)> = vec![
            (
                "the one that fits",
                vec![Some(("linux", "arm64", None)), Some(("linux", "amd64", None))],
                Some(1),
            ),
            (
                "not windows",
                vec![Some(("windows", "amd64", None)), Some(("linux", "amd64", None))],
                Some(1),
            ),
            (
                "plain before variant",
                vec![Some(("linux", "amd64", Some("v3"))), Some(("linux", "amd64", None))],
                Some(1),
            ),
            ("only one, unnamed", vec![None], Some(0)),
            (
                "attestations are skipped",
                vec![Some(("unknown", "unknown", None)), Some(("linux", "amd64", None))],
                Some(1),
            ),
            ("two unnamed", vec![None, None], Some(0)),
            (
                "alias",
                vec![Some(("linux", "aarch64", None)), Some(("Linux", "x86_64", None))],
                Some(1),
            ),
            (
                "v1 is plain",
                vec![Some(("linux", "amd64", Some("v3"))), Some(("linux", "amd64", Some("v1")))],
                Some(1),
            ),
            (
                "32-bit fallback",
                vec![Some(("linux", "arm64", None)), Some(("linux", "386", None))],
                Some(1),
            ),
            (
                "64-bit first",
                vec![Some(("linux", "386", None)), Some(("linux", "amd64", None))],
                Some(1),
            ),
            ("none", vec![Some(("linux", "s390x", None))], None),
        ];
        for (name, platforms, expected) in cases {
            let index = Index {
                manifests: platforms
                    .iter()
                    .enumerate()
                    .map(|(n, p)| descriptor(*p, n as u8))
                    .collect(),
            };
            let chosen = choose_platform(&index, "amd64").ok().map(|d| d.digest.clone());
            assert_eq!(chosen, expected.map(|n| index.manifests[n].digest.clone()), "{name}");
        }
    }

    #[test]
    fn rejects_malformed_documents() {
        for (name, bytes) in [
            ("not JSON", "{"),
            ("schema 1", r#"{"schemaVersion":1}"#),
            (
                "path as digest",
                r#"{"schemaVersion":2,"manifests":[{"digest":"sha256:../../etc/passwd","size":1}]}"#,
            ),
            ("no config", r#"{"schemaVersion":2,"layers":[]}"#),
            (
                "negative size",
                r#"{"schemaVersion":2,"manifests":[{"digest":"sha256:","size":-1}]}"#,
            ),
        ] {
            assert!(matches!(parse_document(bytes.as_bytes()), Err(Error::Invalid(_))), "{name}");
        }
        assert!(parse_configuration(br#"{"rootfs":{"diff_ids":["sha256:x"]}}"#, 1).is_err());
        assert!(parse_configuration(br#"{"rootfs":{"diff_ids":[]}}"#, 1).is_err());
    }

    #[test]
    fn accepts_null_map_values_and_sorts_volumes() {
        let text = br#"{"config": {"Volumes": {"/c": {}, "/a": null, "/b": {}}, "Labels": {"a": null}}, "rootfs": {}}"#;
        assert_eq!(
            parse_configuration(text, 0).unwrap().to_image_config().volumes,
            ["/a", "/b", "/c"]
        );
    }

    #[test]
    fn keys_of_a_configuration_may_have_any_case() {
        let text = br#"{"config": {"Env": ["A=1"], "env": ["A=1"], "user": "7", "Labels": null}, "rootfs": {"diff_ids": []}}"#;
        let config = parse_configuration(text, 0).unwrap().to_image_config();
        assert_eq!((config.user.as_str(), config.env.len()), ("7", 1));
    }
}

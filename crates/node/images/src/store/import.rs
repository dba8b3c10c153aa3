//! Imports OCI layouts and Docker archives, from a directory or a tar file (plain, gzip or zstd).
//!
//! Every path that an archive names is resolved beneath its root.

use std::{collections::BTreeSet, fs::File, io::IsTerminal, path::Path};

use rustix::io::Errno;

use super::{
    archive::ArchiveReader,
    content::{AddGuard, ContentStore},
    layout::{self, EntryName, LayoutImage, open_blob, open_file, read_blob, read_limited},
};
use crate::{
    Error,
    engine::EngineImage,
    host::is_reserved,
    layers::confined_dir::{ConfinedDir, build_path_error},
    limits::{self, UnpackLimits},
    oci::{
        document::{
            Descriptor, DockerImage, Index, MEDIA_CONFIG, MEDIA_LAYER_TAR, MEDIA_MANIFEST,
            Manifest, ManifestOrIndex, parse_configuration, parse_document,
        },
        go_json,
        reference::Reference,
    },
    server::ServerImage,
};

/// How imported images are named.
#[derive(Debug, Clone)]
pub enum Naming {
    /// By the names in the archive. A bare tag gets the archive's file name as its repository.
    FromArchive,
    /// By this reference. The archive must hold exactly one image.
    Reference(String),
    /// By the names in the archive, with this repository for bare tags and unnamed images.
    BaseName(String),
}

/// Completes an image whose blobs are stored, given the digest of its manifest, its digest in the
/// archive and its names.
type Commit<'a, T> = &'a dyn Fn(&AddGuard, &str, &str, &[String]) -> Result<T, Error>;

/// Imports the images at `path`; `-` is standard input.
pub fn import<T>(
    content: &ContentStore,
    path: &Path,
    naming: &Naming,
    limits: UnpackLimits,
    commit: Commit<'_, T>,
) -> Result<Vec<T>, Error> {
    match naming {
        Naming::FromArchive => {}
        Naming::Reference(name) => drop(Reference::parse(name)?),
        Naming::BaseName(name) => drop(Reference::parse(&format!("{name}:TAG"))?),
    }
    let name = describe_source(path);
    let to_open_error = |error| Error::io(format!("open {name}"), error);
    let file = if path == Path::new("-") { duplicate_stdin() } else { File::open(path) }
        .map_err(to_open_error)?;
    if file.is_terminal() {
        return Err(Error::Invalid(format!(
            "{name} is a terminal; pipe an archive, as in `docker save IMAGE | piecework image \
             import -`"
        )));
    }
    let metadata = file.metadata().map_err(to_open_error)?;
    // `docker save` may take minutes to start writing, so wait for it without the lock.
    let archive = (!metadata.is_dir()).then(|| ArchiveReader::open(file, &name)).transpose()?;
    let guard = content.lock_for_adding()?;
    // An archive must not be able to replace what a node has fetched for some namespace.
    let checked = |guard: &AddGuard, manifest: &str, digest: &str, names: &[String]| match names
        .iter()
        .find(|name| is_internal_name(name))
    {
        Some(name) => Err(Error::Invalid(format!(
            "the image name {name} is reserved; choose another with --name"
        ))),
        None => commit(guard, manifest, digest, names),
    };
    let import_directory = |directory: &Path, is_spool: bool| {
        let root = ConfinedDir::open(directory)?;
        Importer { content, guard: &guard, root, is_spool, path, naming, commit: &checked }.run()
    };
    let Some(archive) = archive else { return import_directory(path, false) };
    let spool = content.create_temporary_directory()?;
    // The archive holds whole images, often uncompressed, so allow at least its own size.
    let archive_limits = UnpackLimits { bytes: limits.bytes.max(metadata.len()), ..limits };
    archive.extract(spool.path(), archive_limits)?;
    import_directory(spool.path(), true)
}

fn is_internal_name(name: &str) -> bool {
    is_reserved(name) || ServerImage::parse(name).is_some() || EngineImage::parse(name).is_some()
}

fn describe_source(path: &Path) -> String {
    if path == Path::new("-") { "standard input".into() } else { path.display().to_string() }
}

fn duplicate_stdin() -> std::io::Result<File> {
    std::os::fd::AsFd::as_fd(&std::io::stdin()).try_clone_to_owned().map(File::from)
}

struct Importer<'a, T> {
    content: &'a ContentStore,
    guard: &'a AddGuard,
    root: ConfinedDir,
    /// Whether `root` is an extracted archive, whose files the store can take over.
    is_spool: bool,
    /// The path that the user gave.
    path: &'a Path,
    naming: &'a Naming,
    commit: Commit<'a, T>,
}

impl<T> Importer<'_, T> {
    fn run(&self) -> Result<Vec<T>, Error> {
        let path = describe_source(self.path);
        let manifest = self.read_optional("manifest.json")?;
        if let Some(manifest) = &manifest
            && self.read_optional("version")?.is_some_and(|text| text.starts_with(b"Directory"))
        {
            return self.import_layout(&layout::build_directory_index(manifest), &[]);
        }
        let docker = manifest.map(|bytes| {
            go_json::decode::<Vec<DockerImage>>(&bytes, &["Config", "RepoTags", "Layers"])
        });
        match (self.read_optional("index.json")?, docker) {
            (Some(bytes), docker) => match parse_document(&bytes)? {
                ManifestOrIndex::Index(index) => {
                    self.import_layout(&index, &docker.and_then(Result::ok).unwrap_or_default())
                }
                ManifestOrIndex::Manifest(_) => {
                    Err(Error::Invalid(format!("{path}: index.json is not an image index")))
                }
            },
            (None, Some(Ok(images))) => self.import_docker(images),
            (None, Some(Err(error))) => {
                Err(Error::Invalid(format!("{path}: manifest.json is malformed: {error}")))
            }
            (None, None) => Err(Error::Invalid(format!(
                "{path} is neither an OCI layout (no index.json) nor a docker archive (no \
                 manifest.json), or it is truncated; if it is a root filesystem, as from `docker \
                 export`, make an image of it with `docker import` and save that"
            ))),
        }
    }

    /// Imports the images of an OCI layout. If the archive is also in Docker's format, `docker` is
    /// its `manifest.json`, which may have the full names.
    fn import_layout(&self, index: &Index, docker: &[DockerImage]) -> Result<Vec<T>, Error> {
        let images = layout::find_images(&self.root, index)?;
        let count =
            images.iter().map(|image| &image.descriptor.digest).collect::<BTreeSet<_>>().len();
        self.check_count(count)?;
        let mut named: Vec<(&LayoutImage, Vec<String>)> = Vec::new();
        for image in &images {
            let config = layout::blob_path(&image.manifest.config.digest);
            let saved = docker
                .iter()
                .filter(|saved| saved.config == config || (count == 1 && docker.len() == 1));
            let repo_tags: Vec<String> = saved.flat_map(|saved| saved.repo_tags.clone()).collect();
            let archive_names = match &image.name {
                Some(EntryName::Reference(name)) => vec![name.clone()],
                Some(EntryName::Tag(tag)) if repo_tags.is_empty() => {
                    vec![format!("{}:{}", self.derive_base_name(), tag.replace('+', "_"))]
                }
                _ => repo_tags,
            };
            let names = self.choose_names(&archive_names, &image.digest)?;
            // Two spellings of one name: the later entry wins here too.
            named.iter_mut().for_each(|(_, earlier)| earlier.retain(|name| !names.contains(name)));
            match named.iter_mut().find(|(other, _)| other.digest == image.digest) {
                Some((_, earlier)) => earlier.extend(names),
                None => named.push((image, names)),
            }
        }
        named
            .iter()
            .filter(|(_, names)| !names.is_empty())
            .map(|(image, names)| self.copy_image(image, names))
            .collect()
    }

    fn copy_image(&self, image: &LayoutImage, names: &[String]) -> Result<T, Error> {
        let manifest = &image.manifest;
        parse_configuration(
            &read_blob(&self.root, &manifest.config, limits::MAX_CONFIG_BYTES)?,
            manifest.layers.len(),
        )?;
        for blob in [&image.descriptor, &manifest.config].into_iter().chain(&manifest.layers) {
            // A layout may omit the layers of a base image that the store already has.
            if !self.content.has_blob(&blob.digest, blob.size)? {
                let expected = Some((&*blob.digest, blob.size));
                match blob.decode_data() {
                    Some(bytes) => self.content.add_blob(&mut bytes.as_slice(), expected)?,
                    None => self.add_file(open_blob(&self.root, blob)?, expected)?,
                };
            }
        }
        (self.commit)(self.guard, &image.descriptor.digest, &image.digest, names)
    }

    fn import_docker(&self, mut archive: Vec<DockerImage>) -> Result<Vec<T>, Error> {
        if archive.iter().any(|image| !image.repo_tags.is_empty()) {
            archive.retain(|image| !image.repo_tags.is_empty());
        }
        self.check_count(archive.iter().map(|image| &image.config).collect::<BTreeSet<_>>().len())?;
        let mut images = Vec::new();
        for image in &archive {
            // Reject a missing or invalid name before copying any layer.
            self.choose_names(&image.repo_tags, &crate::oci::digest::compute(b"", None))?;
            let configuration = read_limited(
                open_file(&self.root, &image.config)?,
                limits::MAX_CONFIG_BYTES,
                &image.config,
            )?;
            parse_configuration(&configuration, image.layers.len())?;
            let describe = |media_type: &str, (digest, size)| Descriptor {
                media_type: media_type.into(),
                digest,
                size,
                ..Descriptor::default()
            };
            let config =
                describe(MEDIA_CONFIG, self.content.add_blob(&mut configuration.as_slice(), None)?);
            let mut layers = Vec::new();
            for layer in &image.layers {
                layers.push(describe(
                    MEDIA_LAYER_TAR,
                    self.add_file(open_file(&self.root, layer)?, None)?,
                ));
            }
            let manifest =
                Manifest { schema_version: 2, media_type: MEDIA_MANIFEST.into(), config, layers };
            let bytes = serde_json::to_vec(&manifest)
                .map_err(|e| Error::io("write a manifest", e.into()))?;
            let (digest, _) = self.content.add_blob(&mut bytes.as_slice(), None)?;
            images.push((self.commit)(
                self.guard,
                &digest,
                &digest,
                &self.choose_names(&image.repo_tags, &digest)?,
            )?);
        }
        Ok(images)
    }

    /// Stores a file of the layout, and returns its digest and size.
    fn add_file(
        &self,
        mut file: File,
        expected: Option<(&str, u64)>,
    ) -> Result<(String, u64), Error> {
        let (digest, size) = match self.is_spool {
            true => self.content.adopt_blob(file, expected)?,
            false => self.content.add_blob(&mut file, expected)?,
        };
        self.guard.verified.lock().insert(digest.clone());
        Ok((digest, size))
    }

    fn check_count(&self, count: usize) -> Result<(), Error> {
        if matches!(self.naming, Naming::Reference(_)) && count != 1 {
            let path = describe_source(self.path);
            return Err(Error::Invalid(format!(
                "{path} holds {count} images; --name needs exactly one, use --base-name to import \
                 all"
            )));
        }
        Ok(())
    }

    /// Returns the normalised references for an image with these names in the archive.
    fn choose_names(&self, archive_names: &[String], digest: &str) -> Result<Vec<String>, Error> {
        let names = match (self.naming, archive_names) {
            (Naming::Reference(name), _) => vec![name.clone()],
            (Naming::BaseName(base), []) => vec![format!("{base}@{digest}")],
            (Naming::FromArchive, []) => {
                let path = describe_source(self.path);
                return Err(Error::Invalid(format!(
                    "{path} contains an unnamed image; give it a name with --name"
                )));
            }
            _ => archive_names.to_vec(),
        };
        names.iter().map(|name| Ok(Reference::parse(name)?.to_string())).collect()
    }

    /// Returns the repository for bare tags. oras and skopeo call such an image `PATH:TAG`.
    fn derive_base_name(&self) -> String {
        if let Naming::BaseName(name) = self.naming {
            return name.clone();
        }
        let file_name = self.path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        let stem = [".gz", ".zst", ".tgz", ".tar"]
            .iter()
            .fold(file_name.as_str(), |name, suffix| name.strip_suffix(suffix).unwrap_or(name));
        if Reference::parse(&format!("{stem}:TAG")).is_ok() { stem } else { "import" }.to_owned()
    }

    fn read_optional(&self, path: &str) -> Result<Option<Vec<u8>>, Error> {
        match self.root.open_file(Path::new(path)) {
            Ok(file) => read_limited(file, limits::MAX_MANIFEST_BYTES, path).map(Some),
            Err(Errno::NOENT) => Ok(None),
            Err(error) => Err(build_path_error(Path::new(path), "open", error)),
        }
    }
}

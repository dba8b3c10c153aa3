//! Plans the host directories and mounts for a Pod's volumes. File paths are validated to stay
//! inside their volume.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    path::{Component, Path, PathBuf},
};

use k8s_openapi::api::core::v1::{
    Container, EmptyDirVolumeSource, KeyToPath, PodSpec, Volume, VolumeMount,
};
use piecework_api::{
    driver_volume::DriverVolume,
    messages::{MissingKey, MissingObject, ReferenceKind},
    quantity::Quantity,
};
use piecework_runtime::{Mount, host::features::IDS_PER_POD};

use super::{
    ConfigError, ResolveError, claims, drivers, expand, huge_pages,
    nfs::{self, NfsExport},
    projected::{VolumeInputs, build_downward_api_files, build_projected_files},
};
use crate::{limits::MAX_CONTAINER_FILES_BYTES, pod::resources};

/// Mode of files of a ConfigMap or Secret when none is given.
pub(super) const DEFAULT_FILE_MODE: i32 = 0o644;

/// An `emptyDir` is world-writable, since containers may run as any user.
const EMPTY_DIR_MODE: u32 = 0o777;
/// A kubelet leaves the sticky bit of a new tmpfs set.
const MEMORY_DIR_MODE: u32 = 0o1777;
/// Per-file overhead counted in addition to the content.
const FILE_OVERHEAD_BYTES: usize = 4096;
/// Maximum `subPath` length: `PATH_MAX` minus the terminating NUL.
const MAX_SUB_PATH_BYTES: usize = 4095;

/// The host setup that a volume needs before it is mounted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VolumePreparation {
    /// An empty directory, created once. With `memory`, it is a tmpfs of that many bytes.
    EmptyDir { path: PathBuf, group: Option<u32>, mode: u32, memory: Option<u64> },
    /// A hugetlbfs with pages of `page_bytes`, holding at most `max_bytes`.
    HugePages { path: PathBuf, group: Option<u32>, mode: u32, page_bytes: u64, max_bytes: u64 },
    /// An export that is mounted at `path` until the Pod ends.
    Nfs { path: PathBuf, export: NfsExport },
    /// A directory of files, rewritten if they differ.
    Files { path: PathBuf, files: Vec<VolumeFile>, group: Option<u32> },
    /// Previously written files that are left as they are because their source is unavailable.
    Kept,
    /// An image, whose layers the runtime mounts.
    Image,
    /// A persistent directory whose group is set to `group`. With `on_mismatch`, only if the root
    /// does not match yet.
    Shared { path: PathBuf, kind: HostPathKind, group: Option<u32>, on_mismatch: bool },
    /// A host path, checked or created according to `kind`.
    HostPath { path: PathBuf, kind: HostPathKind },
}

/// A file to write into a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeFile {
    /// Relative to the volume root.
    pub path: PathBuf,
    pub content: Vec<u8>,
    pub mode: u32,
    /// `None` means the host's root user.
    pub owner: Option<u32>,
}

impl VolumeFile {
    /// Returns the bytes that the file and its directories take on a tmpfs, at most.
    pub fn estimate_memory(&self) -> usize {
        self.content.len() + self.path.components().count() * FILE_OVERHEAD_BYTES
    }
}

/// Limits the total size of one container's volume files, which occupy the agent's memory and then
/// the shared tmpfs.
#[derive(Debug, Default)]
pub struct SizeBudget(Cell<usize>);

impl SizeBudget {
    /// Accounts for a file. Call it before copying the content.
    pub(super) fn add(&self, content: &[u8]) -> Result<(), ConfigError> {
        let total = self.0.get().saturating_add(content.len()).saturating_add(FILE_OVERHEAD_BYTES);
        self.0.set(total);
        if total > MAX_CONTAINER_FILES_BYTES {
            return Err(ConfigError(format!(
                "the container's volumes contain files of more than {MAX_CONTAINER_FILES_BYTES} \
                 bytes in total"
            )));
        }
        Ok(())
    }
}

/// A `hostPath.type` (API reference, HostPathVolumeSource), or the equivalent for a `local` volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostPathKind {
    Unchecked,
    DirectoryOrCreate,
    Directory,
    FileOrCreate,
    File,
    Socket,
    CharDevice,
    BlockDevice,
    /// A `local` volume's directory, which must already exist.
    Local,
}

/// A resolved volume.
pub(super) struct ResolvedVolume {
    /// The name used in messages.
    pub name: String,
    pub preparation: VolumePreparation,
    pub source: PathBuf,
    pub read_only: bool,
}

/// The volume setup and mounts for one container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VolumePlan {
    /// One entry per volume, with its name for messages. Claims use the PersistentVolume's name.
    pub preparations: Vec<(String, VolumePreparation)>,
    /// In the order of `volumeMounts`.
    pub mounts: Vec<Mount>,
}

/// Returns the Pod's `fsGroup`. `nogroup` stands in for one that its user namespace does not have.
pub fn fs_group(spec: &PodSpec) -> Option<u32> {
    const NOGROUP: u32 = 65_534;
    let is_mapped = |group| spec.host_users != Some(false) || group < IDS_PER_POD;
    spec.security_context
        .as_ref()
        .and_then(|context| context.fs_group)
        .and_then(|group| u32::try_from(group).ok())
        .map(|group| if is_mapped(group) { group } else { NOGROUP })
}

/// The host directories of a Pod's volumes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeDirs {
    /// Root of the writable volumes.
    pub volumes: PathBuf,
    /// Root of the volumes populated from API objects.
    pub files: PathBuf,
    /// Names of volumes whose files are already written.
    pub written: BTreeSet<String>,
}

/// Plans the volumes that `container` mounts. `variables` are used to expand `subPathExpr`.
pub fn plan(
    spec: &PodSpec,
    container: &Container,
    inputs: &VolumeInputs<'_>,
    dirs: &VolumeDirs,
    variables: &BTreeMap<String, String>,
) -> Result<VolumePlan, ResolveError> {
    let mut plan = VolumePlan::default();
    // The base mount of each volume.
    let mut volumes: BTreeMap<&str, Mount> = BTreeMap::new();
    for mount in container.volume_mounts.iter().flatten() {
        let volume = match volumes.entry(&mount.name) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let volume = spec
                    .volumes
                    .iter()
                    .flatten()
                    .find(|volume| volume.name == mount.name)
                    .ok_or_else(|| {
                        ConfigError(format!(
                            "cannot find volume {:?} to mount into container {:?}",
                            mount.name, container.name
                        ))
                    })?;
                let ResolvedVolume { name, preparation, source, read_only } =
                    prepare(spec, volume, inputs, dirs)?;
                let pod_private = matches!(
                    preparation,
                    VolumePreparation::EmptyDir { .. }
                        | VolumePreparation::Files { .. }
                        | VolumePreparation::Kept
                );
                // The directory of a driver's volume can be below its source.
                let below = match &preparation {
                    VolumePreparation::HostPath { path, .. } if *path != source => {
                        path.strip_prefix(&source).ok()
                    }
                    _ => None,
                };
                let sub_path = below.map(|path| path.to_string_lossy().into_owned());
                plan.preparations.push((name, preparation));
                entry.insert(Mount { source, sub_path, pod_private, read_only, ..Mount::default() })
            }
        };
        let parts = volume.sub_path.clone().into_iter().chain(resolve_sub_path(mount, variables)?);
        plan.mounts.push(Mount {
            sub_path: parts.reduce(|base, part| format!("{base}/{part}")),
            target: to_absolute_path(&mount.mount_path),
            read_only: volume.read_only || mount.read_only == Some(true),
            ..volume.clone()
        });
    }
    Ok(plan)
}

/// Plans the setup of volumes that other containers mount.
pub fn plan_preparations(
    spec: &PodSpec,
    volumes: &[&Volume],
    inputs: &VolumeInputs<'_>,
    dirs: &VolumeDirs,
) -> Result<Vec<(String, VolumePreparation)>, ResolveError> {
    let mut preparations = Vec::new();
    for volume in volumes {
        let ResolvedVolume { name, preparation, .. } = prepare(spec, volume, inputs, dirs)?;
        let preparation = match preparation {
            // Defer the potentially slow ownership change until a container mounts it.
            VolumePreparation::Shared { path, kind, on_mismatch, .. } => {
                VolumePreparation::Shared { path, kind, group: None, on_mismatch }
            }
            other => other,
        };
        preparations.push((name, preparation));
    }
    Ok(preparations)
}

/// Normalizes a container path for the runtime. The API allows relative paths and trailing slashes,
/// even on files.
pub(super) fn to_absolute_path(path: &str) -> String {
    format!("/{}", path.trim_matches('/'))
}

/// Resolves `subPath` or `subPathExpr`. `None` means the whole volume.
fn resolve_sub_path(
    mount: &VolumeMount,
    variables: &BTreeMap<String, String>,
) -> Result<Option<String>, ConfigError> {
    let expression = mount.sub_path_expr.as_deref().filter(|text| !text.is_empty());
    let path = match expression {
        Some(expression) => {
            // An empty value would mount the whole volume where a part was meant.
            let missing: Vec<String> =
                expand::find_unset_references(expression, variables).into_iter().collect();
            if !missing.is_empty() {
                return Err(ConfigError(format!("missing value for {}", missing.join(", "))));
            }
            expand::expand(expression, variables)
        }
        None => mount.sub_path.clone().unwrap_or_default(),
    };
    if path.is_empty() {
        return Ok(None);
    }
    if path.len() > MAX_SUB_PATH_BYTES {
        return Err(ConfigError(format!(
            "the subPath mounted at {} has more than {MAX_SUB_PATH_BYTES} bytes",
            mount.mount_path
        )));
    }
    if path.starts_with('/') {
        return Err(ConfigError(format!("error SubPath `{path}` must not be an absolute path")));
    }
    if Path::new(&path).components().any(|component| component == Component::ParentDir) {
        return Err(ConfigError(format!(
            "unable to provision SubPath `{path}`: must not contain '..'"
        )));
    }
    Ok(Some(path))
}

fn prepare(
    spec: &PodSpec,
    volume: &Volume,
    inputs: &VolumeInputs<'_>,
    dirs: &VolumeDirs,
) -> Result<ResolvedVolume, ResolveError> {
    if let Some(claim) = piecework_api::volume_binding::claim_name(inputs.pod, volume) {
        return claims::prepare(spec, volume, &claim, inputs, &dirs.volumes);
    }
    let inline = prepare_inline(spec, volume, inputs, dirs);
    let (preparation, source, read_only) =
        inline.map_err(|error| ResolveError::set_up(&volume.name, error))?;
    Ok(ResolvedVolume { name: volume.name.clone(), preparation, source, read_only })
}

/// Plans a volume that is defined inline in the Pod.
fn prepare_inline(
    spec: &PodSpec,
    volume: &Volume,
    inputs: &VolumeInputs<'_>,
    dirs: &VolumeDirs,
) -> Result<(VolumePreparation, PathBuf, bool), ConfigError> {
    let group = fs_group(spec);
    if let Some(source) = &volume.empty_dir {
        let volume_dir = dirs.volumes.join(&volume.name);
        let path = volume_dir.clone();
        let memory = compute_tmpfs_size(spec, source, inputs.facts.memory_bytes);
        let default_mode = if memory.is_some() { MEMORY_DIR_MODE } else { EMPTY_DIR_MODE };
        let mode = source
            .mode
            .and_then(|mode| u32::try_from(mode).ok())
            .map_or(default_mode, |mode| mode & 0o7777);
        let preparation = match huge_pages::select_page_size(spec, source)? {
            Some(page_bytes) => {
                let requested = resources::compute_pod_huge_pages(spec)[&page_bytes];
                let max_bytes = parse_size_limit(source)
                    .map_or(requested, |limit| requested.min(limit.unsigned_abs()));
                VolumePreparation::HugePages { path, group, mode, page_bytes, max_bytes }
            }
            None => VolumePreparation::EmptyDir { path, group, mode, memory },
        };
        return Ok((preparation, volume_dir, false));
    }
    if volume.image.is_some() {
        return Ok((VolumePreparation::Image, PathBuf::new(), true));
    }
    if let Some(source) = &volume.nfs {
        let export = NfsExport::new(spec, source, &[])?;
        let path = nfs::build_mount_point(&dirs.volumes, &volume.name);
        let read_only = export.read_only;
        return Ok((VolumePreparation::Nfs { path: path.clone(), export }, path, read_only));
    }
    if let Some(source) = &volume.host_path {
        let path = PathBuf::from(&source.path);
        return Ok((
            VolumePreparation::HostPath {
                path: path.clone(),
                kind: parse_host_path_kind(source.type_.as_deref())?,
            },
            path,
            false,
        ));
    }
    if let Some(source) = DriverVolume::from_volume(volume) {
        let namespace = inputs.pod.metadata.namespace.as_deref().unwrap_or_default();
        let (root, path) =
            drivers::resolve_directory(&inputs.facts.volume_drivers, &source, namespace)?;
        let kind = HostPathKind::Directory;
        let preparation = VolumePreparation::HostPath { path, kind };
        return Ok((preparation, root, source.read_only));
    }
    let volume_dir = dirs.files.join(&volume.name);
    let preparation = match build_api_files(volume, inputs) {
        Ok(files) => VolumePreparation::Files { path: volume_dir.clone(), files, group },
        // As upstream, existing files stay mounted and only their refresh fails.
        Err(_) if dirs.written.contains(&volume.name) => VolumePreparation::Kept,
        Err(error) => return Err(error),
    };
    Ok((preparation, volume_dir, true))
}

/// Returns `sizeLimit` in bytes, if it is positive.
fn parse_size_limit(source: &EmptyDirVolumeSource) -> Option<i64> {
    Some(Quantity::parse(&source.size_limit.as_ref()?.0).ok()?.value()).filter(|bytes| *bytes > 0)
}

/// Returns the size of a memory-backed `emptyDir`: the minimum of `sizeLimit`, the Pod's memory
/// limit and the host's memory. `None` if it is on disk.
fn compute_tmpfs_size(
    spec: &PodSpec,
    source: &EmptyDirVolumeSource,
    host_memory: i64,
) -> Option<u64> {
    source.medium.as_deref().filter(|medium| *medium == "Memory")?;
    let size_limit = parse_size_limit(source);
    let pod_limit = resources::build_pod_resources(spec).memory_limit_bytes;
    // A size of 0 would mean no limit to the kernel.
    let size = [size_limit, pod_limit]
        .into_iter()
        .flatten()
        .filter(|bytes| *bytes > 0)
        .fold(host_memory.max(1), i64::min);
    u64::try_from(size).ok()
}

/// Builds the files of a ConfigMap, Secret, projected or downwardAPI volume.
///
/// # Errors
///
/// Fails for other volume types, missing sources, invalid paths or an exceeded size budget.
pub fn build_api_files(
    volume: &Volume,
    inputs: &VolumeInputs<'_>,
) -> Result<Vec<VolumeFile>, ConfigError> {
    let sources = inputs.sources;
    let (kind, name, data, items, mode, optional) = if let Some(source) = &volume.config_map {
        (
            ReferenceKind::ConfigMap,
            source.name.clone(),
            &sources.config_maps,
            &source.items,
            source.default_mode,
            source.optional,
        )
    } else if let Some(source) = &volume.secret {
        let name = source.secret_name.clone().unwrap_or_default();
        let kind = ReferenceKind::Secret;
        (kind, name, &sources.secrets, &source.items, source.default_mode, source.optional)
    } else if let Some(source) = &volume.projected {
        return build_projected_files(&volume.name, source, inputs);
    } else if let Some(source) = &volume.downward_api {
        return build_downward_api_files(source, inputs);
    } else {
        return Err(ConfigError(format!("volume {:?} has an unsupported type", volume.name)));
    };
    let mode = mode.unwrap_or(DEFAULT_FILE_MODE);
    build_key_files(kind, &name, data, items.as_deref(), mode, optional, &inputs.budget)
}

/// Converts an API file mode to permission bits.
pub(super) fn to_mode_bits(mode: i32) -> u32 {
    u32::try_from(mode).unwrap_or(0o644) & 0o777
}

/// Builds a file for each of `items`, or for every key of the object `name` if there are no items.
pub(super) fn build_key_files(
    kind: ReferenceKind,
    name: &str,
    objects: &BTreeMap<String, BTreeMap<String, Vec<u8>>>,
    items: Option<&[KeyToPath]>,
    default_mode: i32,
    optional: Option<bool>,
    budget: &SizeBudget,
) -> Result<Vec<VolumeFile>, ConfigError> {
    let optional = optional == Some(true);
    let data = match objects.get(name) {
        Some(data) => data,
        None if optional => return Ok(Vec::new()),
        None => return Err(ConfigError(MissingObject(kind, name).to_string())),
    };
    let file = |path: &str, content: &Vec<u8>, mode: i32| -> Result<VolumeFile, ConfigError> {
        budget.add(content)?;
        Ok(VolumeFile {
            path: clean_relative_path(path)?,
            content: content.clone(),
            mode: to_mode_bits(mode),
            owner: None,
        })
    };
    let Some(items) = items.filter(|items| !items.is_empty()) else {
        return data.iter().map(|(key, content)| file(key, content, default_mode)).collect();
    };
    let mut files = Vec::new();
    for item in items {
        match data.get(&item.key) {
            Some(content) => {
                files.push(file(&item.path, content, item.mode.unwrap_or(default_mode))?)
            }
            None if optional => {}
            None => {
                let missing = MissingKey { kind, key: &item.key, object: None };
                return Err(ConfigError(missing.to_string()));
            }
        }
    }
    Ok(dedup_by_path(files))
}

/// Deduplicates files by path. The last one wins.
pub(super) fn dedup_by_path(files: Vec<VolumeFile>) -> Vec<VolumeFile> {
    let by_path: BTreeMap<PathBuf, VolumeFile> =
        files.into_iter().map(|file| (file.path.clone(), file)).collect();
    by_path.into_values().collect()
}

/// Checks that `path` is relative and has no `..`, and removes `.` components.
pub(super) fn clean_relative_path(path: &str) -> Result<PathBuf, ConfigError> {
    let path: PathBuf = std::path::Path::new(path)
        .components()
        .filter(|component| *component != Component::CurDir)
        .collect();
    let plain = path.components().all(|component| matches!(component, Component::Normal(_)));
    if plain && path.components().next().is_some() {
        Ok(path)
    } else {
        Err(ConfigError(format!("path {path:?} is outside its volume")))
    }
}

pub(crate) fn parse_host_path_kind(text: Option<&str>) -> Result<HostPathKind, ConfigError> {
    Ok(match text.unwrap_or_default() {
        "" => HostPathKind::Unchecked,
        "DirectoryOrCreate" => HostPathKind::DirectoryOrCreate,
        "Directory" => HostPathKind::Directory,
        "FileOrCreate" => HostPathKind::FileOrCreate,
        "File" => HostPathKind::File,
        "Socket" => HostPathKind::Socket,
        "CharDevice" => HostPathKind::CharDevice,
        "BlockDevice" => HostPathKind::BlockDevice,
        other => return Err(ConfigError(format!("unknown hostPath.type {other:?}"))),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::{Value, json};

    use super::*;
    use crate::resolve::{downward::NodeFacts, sources::Sources};

    fn dirs() -> VolumeDirs {
        VolumeDirs { volumes: "/vol".into(), files: "/files".into(), written: BTreeSet::new() }
    }

    fn run(volume: Value) -> Result<VolumePlan, ResolveError> {
        run_at("/m", volume)
    }

    fn run_at(path: &str, volume: Value) -> Result<VolumePlan, ResolveError> {
        let mut volume = volume;
        volume["name"] = json!("v");
        let spec: PodSpec = piecework_codec::from_value(json!({
            "containers": [{"name": "a", "volumeMounts": [{"name": "v", "mountPath": path}]}],
            "volumes": [volume],
        }))
        .unwrap();
        let data: BTreeMap<String, Vec<u8>> =
            [("a".to_owned(), b"1".to_vec()), ("b".to_owned(), b"2".to_vec())].into();
        let sources = Sources {
            config_maps: [("cm".to_owned(), data.clone())].into(),
            secrets: [("s".to_owned(), data)].into(),
            ..Sources::default()
        };
        let inputs = VolumeInputs {
            pod: &Pod::default(),
            facts: &NodeFacts::default(),
            sources: &sources,
            budget: SizeBudget::default(),
        };
        plan(&spec, &spec.containers[0], &inputs, &dirs(), &BTreeMap::new())
    }

    fn describe_files(plan: VolumePlan) -> String {
        match &plan.preparations[0].1 {
            VolumePreparation::Files { files, .. } => files
                .iter()
                .map(|file| {
                    format!(
                        "{}={}:{:o}",
                        file.path.display(),
                        String::from_utf8_lossy(&file.content),
                        file.mode
                    )
                })
                .collect::<Vec<_>>()
                .join(" "),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn builds_config_map_and_secret_files() {
        let cases = [
            (json!({"configMap": {"name": "cm"}}), "a=1:644 b=2:644"),
            (json!({"secret": {"secretName": "s", "defaultMode": 256}}), "a=1:400 b=2:400"),
            (
                json!({
                    "configMap": {
                        "name": "cm",
                        "items": [{"key": "b", "path": "x/y", "mode": 448}],
                    },
                }),
                "x/y=2:700",
            ),
            (json!({"configMap": {"name": "no", "optional": true}}), ""),
            (
                json!({
                    "configMap": {
                        "name": "cm",
                        "optional": true,
                        "items": [{"key": "no", "path": "x"}],
                    },
                }),
                "",
            ),
        ];
        for (volume, expected) in cases {
            assert_eq!(describe_files(run(volume.clone()).unwrap()), expected, "{volume}");
        }
        let invalid = [
            (json!({"configMap": {"name": "no"}}), "not found"),
            (
                json!({"configMap": {"name": "cm", "items": [{"key": "no", "path": "x"}]}}),
                "configmap references non-existent config key: no",
            ),
            (
                json!({"configMap": {"name": "cm", "items": [{"key": "a", "path": "../x"}]}}),
                "outside",
            ),
            (
                json!({"configMap": {"name": "cm", "items": [{"key": "a", "path": "/x"}]}}),
                "outside",
            ),
            (json!({"csi": {"driver": "x"}}), "--volume-driver x=DIR"),
            (json!({"hostPath": {"path": "/x", "type": "Odd"}}), "unknown hostPath.type"),
        ];
        for (volume, part) in invalid {
            assert!(run(volume).unwrap_err().to_string().contains(part), "{part}");
        }
    }

    #[test]
    fn paths_of_items_are_cleaned() {
        for (path, expected) in [
            ("./a", Some("a")),
            ("a/./b/", Some("a/b")),
            (".", None),
            ("./../a", None),
            ("/a", None),
        ] {
            assert_eq!(
                clean_relative_path(path).ok().as_ref().and_then(|path| path.to_str()),
                expected,
                "{path}"
            );
        }
    }

    #[test]
    fn keeps_written_files_when_source_is_deleted() {
        let spec: PodSpec = piecework_codec::from_value(json!({
            "containers": [{"name": "a", "volumeMounts": [{"name": "v", "mountPath": "/m"}]}],
            "volumes": [{"name": "v", "configMap": {"name": "gone"}}],
        }))
        .unwrap();
        let inputs = VolumeInputs {
            pod: &Pod::default(),
            facts: &NodeFacts::default(),
            sources: &Sources::default(),
            budget: SizeBudget::default(),
        };
        let plan_with_written = |written: &str| {
            let dirs = VolumeDirs { written: [written.to_owned()].into(), ..dirs() };
            plan(&spec, &spec.containers[0], &inputs, &dirs, &BTreeMap::new())
        };
        let kept = plan_with_written("v").unwrap();
        assert_eq!(kept.preparations, [("v".to_owned(), VolumePreparation::Kept)]);
        assert_eq!(
            (kept.mounts[0].source.clone(), kept.mounts[0].read_only),
            (PathBuf::from("/files/v"), true)
        );
        assert!(
            plan_with_written("other")
                .unwrap_err()
                .to_string()
                .contains("configmap \"gone\" not found")
        );
    }

    #[test]
    fn prepares_each_volume_once_within_size_budget() {
        let secret: BTreeMap<String, Vec<u8>> = [("a".to_owned(), vec![0; 1 << 20])].into();
        let sources = Sources { secrets: [("s".to_owned(), secret)].into(), ..Sources::default() };
        // (volumes, mounts per volume, expected preparations)
        for (volumes, mounts, expected) in
            [(1, 1100, Some(1)), (100, 2, Some(100)), (1100, 1, None)]
        {
            let named = |number: usize| {
                json!({
                    "name": format!("v{number}"),
                    "secret": {"secretName": "s"},
                })
            };
            let mount = |number: usize| {
                json!({
                    "name": format!("v{}", number % volumes),
                    "mountPath": format!("/m{number}"),
                })
            };
            let spec: PodSpec = piecework_codec::from_value(json!({
                "containers": [{
                    "name": "a",
                    "volumeMounts": (0..volumes * mounts).map(mount).collect::<Vec<_>>(),
                }],
                "volumes": (0..volumes).map(named).collect::<Vec<_>>(),
            }))
            .unwrap();
            let inputs = VolumeInputs {
                pod: &Pod::default(),
                facts: &NodeFacts::default(),
                sources: &sources,
                budget: SizeBudget::default(),
            };
            match (plan(&spec, &spec.containers[0], &inputs, &dirs(), &BTreeMap::new()), expected) {
                (Ok(plan), Some(expected)) => assert_eq!(
                    (plan.preparations.len(), plan.mounts.len()),
                    (expected, volumes * mounts)
                ),
                (Err(error), None) => assert!(
                    error.to_string().contains("files of more than 134217728 bytes"),
                    "{error}"
                ),
                (plan, _) => panic!("{volumes} volumes: {:?}", plan.map(|plan| plan.mounts.len())),
            }
        }
    }

    #[test]
    fn mounts() {
        let empty = run(json!({"emptyDir": {}})).unwrap();
        assert_eq!(
            empty.mounts,
            [Mount {
                source: "/vol/v".into(),
                pod_private: true,
                target: "/m".into(),
                ..Mount::default()
            }]
        );
        assert_eq!(
            run_at("m", json!({"emptyDir": {}})).unwrap().mounts,
            empty.mounts,
            "a relative path begins at the root"
        );
        let host = run(json!({"hostPath": {"path": "/x", "type": "File"}})).unwrap();
        assert_eq!(host.mounts[0].source, PathBuf::from("/x"));
        assert!(
            run(json!({"configMap": {"name": "cm"}})).unwrap().mounts[0].read_only,
            "ConfigMap volumes are read-only"
        );
    }

    #[test]
    fn empty_directories() {
        let limited = json!({"limits": {"memory": "64Mi"}});
        // emptyDir, resources, mode, bytes in memory
        let cases = [
            (json!({}), json!({}), 0o777, None),
            (json!({"mode": 0o1750, "sizeLimit": "1Mi"}), limited.clone(), 0o1750, None),
            (json!({"medium": "Memory"}), json!({}), 0o1777, Some(1 << 30)),
            (json!({"medium": "Memory"}), limited.clone(), 0o1777, Some(64 << 20)),
            (
                json!({"medium": "Memory", "sizeLimit": "1Mi"}),
                limited.clone(),
                0o1777,
                Some(1 << 20),
            ),
            (json!({"medium": "Memory", "sizeLimit": "100Gi"}), limited, 0o1777, Some(64 << 20)),
            (json!({"medium": "Memory", "sizeLimit": "0"}), json!({}), 0o1777, Some(1 << 30)),
        ];
        for (source, resources, mode, memory) in cases {
            let spec: PodSpec = piecework_codec::from_value(json!({
                "containers": [{
                    "name": "a",
                    "resources": resources,
                    "volumeMounts": [{"name": "v", "mountPath": "/m"}],
                }],
                "volumes": [{"name": "v", "emptyDir": source}],
                "securityContext": {"fsGroup": 7},
            }))
            .unwrap();
            let facts = NodeFacts { memory_bytes: 1 << 30, ..NodeFacts::default() };
            let inputs = VolumeInputs {
                pod: &Pod::default(),
                facts: &facts,
                sources: &Sources::default(),
                budget: SizeBudget::default(),
            };
            let plan =
                plan(&spec, &spec.containers[0], &inputs, &dirs(), &BTreeMap::new()).unwrap();
            let expected =
                VolumePreparation::EmptyDir { path: "/vol/v".into(), group: Some(7), mode, memory };
            assert_eq!(plan.preparations, [("v".to_owned(), expected)], "{source}");
        }
    }

    #[test]
    fn sub_paths() {
        let cases = [
            (json!({}), Ok(None)),
            (json!({"subPath": "a/b"}), Ok(Some("a/b"))),
            (json!({"subPathExpr": "$(POD)/x"}), Ok(Some("web/x"))),
            (json!({"subPathExpr": "$$(POD)"}), Ok(Some("$(POD)"))),
            (json!({"subPathExpr": "$(NO)/$(POD)"}), Err("missing value for NO")),
            (json!({"subPathExpr": "$(NO)$(EMPTY)$(NO)"}), Err("missing value for EMPTY, NO")),
            (json!({"subPathExpr": "$(EMPTY)"}), Err("missing value for EMPTY")),
            (json!({"subPathExpr": "$(ROOT)"}), Err("must not be an absolute path")),
            (json!({"subPathExpr": "a/$(UP)"}), Err("must not contain '..'")),
            (
                json!({"subPathExpr": "$(LONG)/$(LONG)"}),
                Err("the subPath mounted at /m has more than 4095 bytes"),
            ),
        ];
        let long = "x".repeat(2048);
        let variables = [
            ("POD", "web"),
            ("ROOT", "/etc"),
            ("UP", "../.."),
            ("EMPTY", ""),
            ("LONG", long.as_str()),
        ];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        for (mut mount, expected) in cases {
            mount["name"] = json!("v");
            mount["mountPath"] = json!("/m");
            let actual =
                resolve_sub_path(&serde_json::from_value(mount.clone()).unwrap(), &variables);
            match expected {
                Ok(expected) => assert_eq!(actual.unwrap().as_deref(), expected, "{mount}"),
                Err(part) => assert!(actual.unwrap_err().0.contains(part), "{mount}"),
            }
        }
    }
}

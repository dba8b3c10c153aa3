//! The shell script that gives a command its item where no piecework controller does (ADR 0062).
//!
//! [`remove`] reverses [`Launcher::install`].

use k8s_openapi::api::core::v1::{
    ConfigMapProjection, Container, EnvVar, EnvVarSource, KeyToPath, ObjectFieldSelector, Pod,
    PodSpec, ProjectedVolumeSource, Volume, VolumeMount, VolumeProjection,
};

use super::items::{
    COMPLETION_INDEX_ANNOTATION, Inputs, ItemIndexes, LINES_KEY, Placeholder, Position,
};

/// If this variable names the file of the termination message, the launcher merges stderr into
/// stdout, and appends a [`LogChecksum`] to that file.
pub const CHECKSUM_VARIABLE: &str = "PIECEWORK_CHECKSUM_FILE";
/// Where the launcher finds each input chunk under its number.
pub const INPUTS_DIRECTORY: &str = "/.piecework-inputs";
/// Explains a Pod for which [`lacks_shell`] holds.
pub const MISSING_SHELL: &str = "the image has no `sh`, which a command needs on Kubernetes";

const SCRIPT: &str = include_str!("launch.sh");
/// The script's `$0`, which identifies the launcher of any version.
const NAME: &str = "piecework-launcher";
/// The words before the command: `sh`, `-c`, the script, its name and its three settings.
const WORDS: usize = 7;
const INPUTS_VOLUME: &str = "piecework-inputs";
const POSITION_VARIABLE: &str = "PIECEWORK_POSITION";

/// What a successful program wrote to its log, which a runtime can change or cut.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogChecksum {
    pub bytes: u64,
    /// In lower-case hexadecimal.
    pub sha256: String,
}

impl LogChecksum {
    /// Removes the launcher's line from a termination message, which leaves the program's own.
    pub(crate) fn take_from(message: &mut String) -> Option<Self> {
        let (own, line) = message.rsplit_once("\npiecework-output ")?;
        let (bytes, sha256) = line.split_once(' ')?;
        let checksum = Self { bytes: bytes.parse().ok()?, sha256: sha256.to_owned() };
        message.truncate(own.len());
        Some(checksum)
    }
}

/// The items that a launcher chooses from.
pub struct Launcher {
    /// Empty unless the Job is Indexed.
    pub indexes: ItemIndexes,
    pub inputs: Option<Inputs>,
}

impl Launcher {
    /// Returns the numbers of the input chunks that hold the items.
    pub fn list_chunks(&self) -> Vec<usize> {
        let Some(inputs) = &self.inputs else { return Vec::new() };
        let mut chunks = Vec::new();
        for chunk in self.indexes.iter().map_while(|index| inputs.find_chunk(index)) {
            if chunks.last() != Some(&chunk) {
                chunks.push(chunk);
            }
        }
        chunks
    }

    /// Puts the launcher before the command of the first container, if that has one.
    pub fn install(&self, pod: &mut PodSpec) {
        let Some(container) = pod.containers.first_mut() else { return };
        let Some(command) = container.command.take() else { return };
        let layout = self.inputs.as_ref().map(Inputs::to_string).unwrap_or_default();
        let counts = layout.split_once(':').unwrap_or_default().1;
        let indexes = self.indexes.to_string();
        let variables = format_variables(container);
        let words: [&str; WORDS] = ["sh", "-c", SCRIPT, NAME, &indexes, counts, &variables];
        container.command = Some(words.map(String::from).into_iter().chain(command).collect());
        // The script expands references, because the kubelet does not have the item's values.
        for word in container.command.iter_mut().chain(&mut container.args).flatten() {
            *word = word.replace('$', "$$");
        }
        let field_path = format!("metadata.annotations['{COMPLETION_INDEX_ANNOTATION}']");
        let field_ref = Some(ObjectFieldSelector { field_path, api_version: None });
        container.env.get_or_insert_default().push(EnvVar {
            name: POSITION_VARIABLE.into(),
            value: None,
            value_from: Some(EnvVarSource { field_ref, ..EnvVarSource::default() }),
        });
        if let Some(inputs) = &self.inputs {
            container.volume_mounts.get_or_insert_default().push(VolumeMount {
                name: INPUTS_VOLUME.into(),
                mount_path: INPUTS_DIRECTORY.into(),
                ..VolumeMount::default()
            });
            pod.volumes.get_or_insert_default().push(build_volume(inputs, self.list_chunks()));
        }
    }
}

/// Lists the variables that depend on the item. Column 0 is the whole line.
fn format_variables(container: &Container) -> String {
    let variables =
        container.env.iter().flatten().filter_map(|EnvVar { name, value_from, .. }| {
            let field = value_from.as_ref()?.field_ref.as_ref()?;
            Some(match Placeholder::from_field_path(&field.field_path)? {
                Placeholder::Index => format!("{name}:index"),
                Placeholder::Line(part) => format!("{name}:0:{}", part.modifier()),
                Placeholder::Column(n, part) => format!("{name}:{}:{}", n + 1, part.modifier()),
            })
        });
    Vec::from_iter(variables).join(" ")
}

fn build_volume(inputs: &Inputs, chunks: Vec<usize>) -> Volume {
    let project = |chunk: usize| {
        let file =
            KeyToPath { key: LINES_KEY.into(), path: chunk.to_string(), ..KeyToPath::default() };
        let name = inputs.chunk_name(chunk);
        let items = Some(vec![file]);
        let config_map = Some(ConfigMapProjection { name, items, optional: None });
        VolumeProjection { config_map, ..VolumeProjection::default() }
    };
    let sources = Some(chunks.into_iter().map(project).collect());
    let projected = Some(ProjectedVolumeSource { sources, ..ProjectedVolumeSource::default() });
    Volume { name: INPUTS_VOLUME.into(), projected, ..Volume::default() }
}

/// Returns the launcher's offset in the command, after any other wrapper, and its indexes.
fn find(container: &Container) -> Option<(usize, &str)> {
    let mut windows = container.command.as_ref()?.windows(WORDS).enumerate();
    windows.find_map(|(offset, words)| match words {
        [shell, _, _, name, indexes, ..] if shell == "sh" && name == NAME => {
            Some((offset, indexes.as_str()))
        }
        _ => None,
    })
}

/// Removes the launcher from a Pod, if it has one.
pub fn remove(pod: &mut PodSpec) {
    if pod.containers.first_mut().is_some_and(remove_from_container) {
        remove_where(&mut pod.volumes, |volume| volume.name == INPUTS_VOLUME);
    }
}

/// Removes the launcher from a container, and returns whether it had one.
pub fn remove_from_container(container: &mut Container) -> bool {
    let Some((offset, _)) = find(container) else { return false };
    let command = container.command.get_or_insert_default();
    command.drain(offset..offset + WORDS);
    for word in command[offset..].iter_mut().chain(container.args.iter_mut().flatten()) {
        *word = word.replace("$$", "$");
    }
    remove_where(&mut container.env, |variable| variable.name == POSITION_VARIABLE);
    remove_where(&mut container.volume_mounts, |mount| mount.name == INPUTS_VOLUME);
    true
}

fn remove_where<T>(list: &mut Option<Vec<T>>, is_removed: impl Fn(&T) -> bool) {
    list.iter_mut().for_each(|items| items.retain(|item| !is_removed(item)));
    list.take_if(|items| items.is_empty());
}

/// Returns the container with the launcher, which an exported manifest may have renamed.
fn find_container(pod: &Pod) -> Option<&Container> {
    pod.spec.as_ref()?.containers.iter().find(|container| find(container).is_some())
}

/// Returns the index of the item that the Pod's launcher runs, if it has one.
pub fn find_index(pod: &Pod) -> Option<u32> {
    let indexes = ItemIndexes::parse(find(find_container(pod)?)?.1).ok()?;
    let position = pod.metadata.annotations.as_ref()?.get(COMPLETION_INDEX_ANNOTATION)?;
    indexes.nth(Position(position.parse().ok()?))
}

/// Returns whether the container's launcher reports a [`LogChecksum`] if its image allows that.
pub fn reports_checksum(container: &Container) -> bool {
    find(container).is_some()
        && container.env.iter().flatten().any(|variable| variable.name == CHECKSUM_VARIABLE)
}

/// Returns whether the Pod's launcher could not start because the image has no shell.
pub fn lacks_shell(pod: &Pod) -> bool {
    let Some(container) = find_container(pod) else { return false };
    let statuses = piecework_api::pod::container_statuses(pod);
    let mut messages =
        statuses.filter(|status| status.name == container.name).filter_map(|status| {
            let state = status.state.as_ref()?;
            let exit = state.terminated.as_ref().map(|exit| &exit.message);
            exit.or(state.waiting.as_ref().map(|waiting| &waiting.message))?.as_deref()
        });
    // runc and crun report this only as text.
    messages.any(|text| {
        text.contains("not found") && (text.contains("\"sh\"") || text.contains("`sh`"))
    })
}

//! Compares the files that finished items have named with the files that are there now (ADR 0073).

use std::{
    collections::{BTreeMap, HashMap},
    ffi::OsStr,
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Path, PathBuf},
};

use k8s_openapi::api::{batch::v1::Job, core::v1::ConfigMap};
use piecework_batch_api::{
    files::UPLOAD_DIRECTORY_ANNOTATION,
    history::JobOutcome,
    items::{ItemIndexes, raw_bytes},
};
use piecework_client::untyped::Failure;
use piecework_snapshot::named_files::{FileState, Observation, Role, is_stable, list_paths};

use super::changes::Changes;
use crate::{
    command::{caller::Caller, host::runs_as, passed_variables, preview::visit_commands},
    object::{
        access::{find_annotation, main_container, pod_spec},
        fields::{unescape, uses_host},
    },
    sweep::{ItemList, Survey, SweepRun},
};

/// A file with one of these extensions that all items name is their code, not their output.
const SCRIPT_EXTENSIONS: [&str; 8] = ["sh", "bash", "py", "R", "jl", "pl", "rb", "js"];
const OVERFLOWED: &str = "an item names too many files to compare them";
const CHANGED_IN_USE: &str =
    "changed while it was in use\nif the items write it themselves, their results are not stale";

/// Translates the paths that a Job's items see to those of this machine.
pub(super) struct FileView {
    /// The directories of the item that this machine has too, with their paths here.
    mounts: BTreeMap<PathBuf, PathBuf>,
}

impl FileView {
    pub fn from_job(job: &Job) -> Self {
        if uses_host(job) {
            return Self { mounts: [("/".into(), "/".into())].into() };
        }
        let volumes = pod_spec(job).volumes.as_deref().unwrap_or_default();
        let mounts = main_container(job).volume_mounts.iter().flatten().filter_map(|mount| {
            let volume = volumes.iter().find(|volume| volume.name == mount.name)?;
            let source = PathBuf::from(&volume.host_path.as_ref()?.path);
            source.exists().then(|| (mount.mount_path.clone().into(), source))
        });
        Self { mounts: mounts.collect() }
    }

    pub fn list_directories(&self) -> Vec<&PathBuf> {
        self.mounts.keys().collect()
    }

    fn translate(&self, path: &Path) -> Option<PathBuf> {
        let mut innermost_first = self.mounts.iter().rev();
        innermost_first.find_map(|(target, source)| {
            Some(source.iter().chain(path.strip_prefix(target).ok()?).collect())
        })
    }
}

/// How the current command and list name a path.
#[derive(Debug, Clone, Default)]
pub(super) struct Naming {
    pub items: Vec<u32>,
    pub role: Role,
    is_script: bool,
    pub is_named_by_all: bool,
}

/// Returns the paths that the items of `job` name, as they are on this machine. `job` must have all
/// `items`, whose lines are in `inputs`. Those in an upload lead to the original. Blocks.
pub(super) fn list_named(
    job: &Job,
    items: &ItemList,
    inputs: &[ConfigMap],
    caller: Option<&Caller>,
) -> Result<HashMap<PathBuf, Naming>, Failure> {
    let container = main_container(job);
    let inherited = caller.filter(|caller| runs_as(job, caller)).map(|caller| &caller.variables);
    let own = container.env.iter().flatten();
    let mut own = BTreeMap::from_iter(
        own.filter_map(|variable| Some((&*variable.name, unescape(variable.value.as_ref()?)?))),
    );
    let passed = passed_variables::read(job, caller);
    own.extend(passed.map(|(name, value)| (name, value.to_string_lossy().into())));
    let find_shared = |name: &str| match own.get(name) {
        Some(value) => Some(value.as_bytes()),
        None => Some(inherited?.get(OsStr::new(name))?.as_bytes()),
    };
    let mut words = HashMap::<PathBuf, Naming>::new();
    let mut indexes = items.indexes.iter();
    visit_commands(job, inputs, &mut |arguments, values| {
        let arguments = Vec::from_iter(arguments.iter().map(|text| raw_bytes::restore(text)));
        let values =
            Vec::from_iter(values.iter().map(|(name, text)| (*name, raw_bytes::restore(text))));
        let find = |wanted: &str| {
            let value = values.iter().find(|(name, _)| *name == wanted);
            value.map(|(_, bytes)| &bytes[..]).or_else(|| find_shared(wanted))
        };
        let index = indexes.next();
        for (word, role) in list_paths(&arguments, &find) {
            let naming = words.entry(word).or_default();
            naming.items.extend(index);
            naming.role = naming.role.max(role);
        }
        Ok(())
    })?;
    let template = container.command.iter().chain(&container.args).flatten();
    let template = Vec::from_iter(template.map(|text| raw_bytes::restore(text)));
    let fixed = list_paths(&template, &find_shared);

    let view = FileView::from_job(job);
    let upload = find_annotation(job, UPLOAD_DIRECTORY_ANNOTATION).map(Path::new);
    let working = PathBuf::from(container.working_dir.as_deref().unwrap_or_default());
    // The runner sees its directory without links.
    let working = working.canonicalize().ok().filter(|_| uses_host(job)).unwrap_or(working);
    let mut named = HashMap::<PathBuf, Naming>::new();
    for (word, found) in words {
        let path = match upload {
            Some(directory) if word.is_relative() => Some(directory.iter().chain(&word).collect()),
            _ => view.translate(&working.join(&word)),
        };
        let Some(path) = path.filter(|path| is_stable(path)) else { continue };
        let extension = word.extension().and_then(OsStr::to_str).unwrap_or_default();
        let is_code = word.starts_with(".") || SCRIPT_EXTENSIONS.contains(&extension);
        let naming = named.entry(path).or_default();
        naming.items.extend(found.items);
        naming.items.sort();
        naming.items.dedup();
        naming.is_named_by_all = naming.items.len() == items.indexes.len() as usize;
        naming.role = naming.role.max(found.role);
        naming.is_script |= is_code && fixed.contains_key(&word);
    }
    Ok(named)
}

/// An observation that some successful attempts have in common.
struct Sighting {
    observation: Observation,
    /// Those of their items whose results count.
    items: Vec<u32>,
    /// Whether an attempt may have failed or been interrupted since, which leaves no record.
    has_unrecorded_successors: bool,
}

/// Returns the sightings of each file, newest first, and the items that named too many files to
/// record them. `changes` gets the latter too.
fn collect_sightings(
    survey: &Survey,
    done: &ItemIndexes,
    changes: &mut Changes,
) -> (HashMap<PathBuf, Vec<Sighting>>, ItemIndexes) {
    let mut files = HashMap::<PathBuf, Vec<Sighting>>::new();
    let mut overflowed = Vec::new();
    let mut has_unrecorded_successors = false;
    for (part, summary) in survey.iter() {
        has_unrecorded_successors |= part.run.outcome != JobOutcome::Complete;
        let view = FileView::from_job(&part.run.job);
        let current = part.map_own_indexes();
        for (line, own) in summary.named_files.iter().rev() {
            let own = ItemIndexes::parse(own).unwrap_or_default();
            let items = own.iter().filter_map(|index| current.get(&index).copied());
            let items = Vec::from_iter(items.filter(|index| done.contains(*index)));
            let Some(observation) = Observation::decode(line) else {
                changes.add(OVERFLOWED.into(), part.run.uid().into(), items.iter().copied());
                overflowed.extend(items);
                continue;
            };
            if let Some(path) = view.translate(&observation.path) {
                let sighting = Sighting { observation, items, has_unrecorded_successors };
                files.entry(path).or_default().push(sighting);
            }
        }
    }
    (files, ItemIndexes::from_iter(overflowed))
}

/// Like [`compare`], but only for the files in `named`. Blocks.
pub(super) fn compare_only(
    survey: &Survey,
    done: &ItemIndexes,
    named: &HashMap<PathBuf, Naming>,
) -> Changes {
    let (files, _) = collect_sightings(survey, done, &mut Changes::default());
    let mut changes = Changes::default();
    for (path, naming) in named {
        let Some(sightings) = files.get(path) else { continue };
        let now = FileState::read(path, sightings[0].observation.after);
        NamedFile::new(now, naming, sightings).add_changes(path, sightings, &mut changes);
    }
    changes
}

/// Adds the changes of files outside the upload, in the directory `upload` if there is one. `done`
/// has the items with a result. Returns the logs that have lost contents. Blocks.
pub(super) fn compare(
    survey: &Survey,
    done: &ItemIndexes,
    named: &HashMap<PathBuf, Naming>,
    upload: Option<&Path>,
    changes: &mut Changes,
) -> Vec<String> {
    let (files, overflowed) = collect_sightings(survey, done, changes);
    let unnamed = Naming::default();
    let mut emptied = Vec::new();
    for (path, sightings) in &files {
        let now = FileState::read(path, sightings[0].observation.after);
        let naming = named.get(path).unwrap_or(&unnamed);
        let file = NamedFile::new(now, naming, sightings);
        let newest = &sightings[0].observation;
        if file.is_log(newest) && now.size() < newest.after.size() {
            emptied.push(show(path));
        }
        file.add_changes(path, sightings, changes);
    }
    let is_uploaded = |path: &Path| upload.is_some_and(|directory| path.starts_with(directory));
    for (path, naming) in
        named.iter().filter(|(path, naming)| naming.role == Role::Unknown && !is_uploaded(path))
    {
        let sightings = files.get(path).map_or(&[][..], Vec::as_slice);
        let seen = ItemIndexes::from_iter(sightings.iter().flat_map(|each| &each.items).copied());
        let mut blind = naming
            .items
            .iter()
            .copied()
            .filter(|index| done.contains(*index) && !seen.contains(*index))
            .peekable();
        let is_made_by_work =
            sightings.iter().any(|each| each.observation.before == FileState::Missing);
        if blind.peek().is_some() && !is_made_by_work {
            let now = FileState::read(path, FileState::Missing);
            // An empty file is a marker or a lock, such as one that an interrupted item has left.
            if now.size() > Some(0) && !is_own_output(path) {
                let evidence = format!("{path:?} {:?}", now.fingerprint());
                let (unknown, unaware): (Vec<_>, _) =
                    blind.partition(|index| overflowed.contains(*index));
                changes.add(OVERFLOWED.into(), evidence.clone(), unknown.into_iter());
                changes.add(format!("{} is new", show(path)), evidence, unaware.into_iter());
            }
        }
    }
    emptied
}

/// Like [`compare`], for a run that has not recorded its files, as in the first release. Only their
/// modification times can tell. An item may have written any of them but its script. Blocks.
pub(super) fn compare_times(
    run: &SweepRun,
    done: &ItemIndexes,
    named: &HashMap<PathBuf, Naming>,
    upload: Option<&Path>,
    changes: &mut Changes,
) {
    let created_at = run.job.metadata.creation_timestamp.as_ref().map(|time| time.0);
    for (path, naming) in named {
        let is_input = naming.role == Role::Unknown
            && !upload.is_some_and(|directory| path.starts_with(directory))
            && !is_own_output(path);
        let file = path.metadata().ok().filter(|file| is_input && file.is_file() && file.len() > 0);
        let used_until = if naming.is_script { created_at } else { run.finished_at };
        if let Some(file) = file
            && used_until.is_some_and(|time| file.mtime() > time.as_second())
        {
            let items = naming.items.iter().copied().filter(|index| done.contains(*index));
            changes.add(format!("{} has changed", show(path)), file.mtime().to_string(), items);
        }
    }
}

/// Lists the files outside the upload that hold what one of `items` has appended. Blocks.
pub(super) fn list_appended(
    named: &HashMap<PathBuf, Naming>,
    items: &ItemIndexes,
    upload: Option<&Path>,
) -> Vec<String> {
    let targets = named.iter().filter(|(path, naming)| {
        naming.role == Role::Append
            && naming.items.iter().any(|index| items.contains(*index))
            && !upload.is_some_and(|directory| path.starts_with(directory))
            && path.is_file()
    });
    targets.map(|(path, _)| show(path)).collect()
}

/// Returns whether the shell has redirected this process's output to `path`. What the work prints
/// there is no edit, even if a word of the command happens to name the file.
fn is_own_output(path: &Path) -> bool {
    let identify = |path: &Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));
    let streams = ["/proc/self/fd/1", "/proc/self/fd/2"].map(|stream| identify(stream.as_ref()));
    identify(path).is_some_and(|file| streams.contains(&Some(file)))
}

fn show(path: &Path) -> String {
    let here = std::env::current_dir().unwrap_or_default();
    path.strip_prefix(&here).unwrap_or(path).display().to_string()
}

/// All that is known about one file.
struct NamedFile<'a> {
    now: FileState,
    naming: &'a Naming,
    newest: &'a Sighting,
    /// Whether every item that names it has changed it, each in its own way.
    is_written_by_each: bool,
}

impl<'a> NamedFile<'a> {
    fn new(now: FileState, naming: &'a Naming, sightings: &'a [Sighting]) -> Self {
        let newest = &sightings[0];
        let start = newest.observation.before;
        let mut all = sightings.iter().map(|each| &each.observation);
        // Items that all start from the same contents may only have witnessed the user's edits.
        let is_own = naming.items.len() <= 1
            || (start.size() == Some(0) && sightings.len() > 1)
            || all.clone().any(|each| each.before.fingerprint() != start.fingerprint());
        let is_written_by_each = is_own && !naming.is_script && all.all(Observation::has_changed);
        Self { now, naming, newest, is_written_by_each }
    }

    fn add_changes(&self, path: &Path, sightings: &[Sighting], changes: &mut Changes) {
        for Sighting { observation, items, .. } in sightings {
            if let Some(verb) = self.judge(observation).filter(|_| !is_own_output(path)) {
                let evidence =
                    format!("{:?}", [observation.after, self.now].map(FileState::fingerprint));
                changes.add(format!("{} {verb}", show(path)), evidence, items.iter().copied());
            }
        }
    }

    /// Says how the file has changed for the items of one observation, if it has.
    fn judge(&self, observation: &Observation) -> Option<&'static str> {
        let is_written = self.is_output(observation);
        // Another item, or a later run of this one, may have written it again.
        let expected = if is_written { &self.newest.observation } else { observation }.after;
        match self.now {
            _ if self.is_log(observation) => None,
            _ if observation.has_changed() && !is_written => Some(CHANGED_IN_USE),
            now if now.fingerprint() == expected.fingerprint() => None,
            FileState::Missing => Some("was deleted"),
            _ => Some("has changed"),
        }
    }

    /// Returns whether the file need not be as the last success left it. Either several items
    /// append to it, or all write it, and some may have done so without a record.
    fn is_log(&self, observation: &Observation) -> bool {
        let Sighting { observation: last, has_unrecorded_successors, .. } = self.newest;
        let has_later_writes =
            *has_unrecorded_successors && self.naming.is_named_by_all && last.before != last.after;
        self.naming.items.len() > 1
            && (observation.role == Role::Append
                || (has_later_writes && self.is_output(observation)))
    }

    /// Returns whether the items have written the file, as opposed to the user while they ran.
    fn is_output(&self, observation: &Observation) -> bool {
        observation.role != Role::Unknown
            || observation.before == FileState::Missing
            || self.is_written_by_each
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges a file that three items name, of a sweep that has `total`. Each line has the role and
    /// the sizes before and after one item, newest first. Returns whether a result is stale.
    fn is_stale(lines: &[&str], now: &str, total: usize, is_interrupted: bool) -> bool {
        let decode = |line: &str| {
            let [role, before, after] = Vec::from_iter(line.split(' '))[..] else { panic!() };
            let [before, after] = [before, after]
                .map(|size| if size == "-" { size.into() } else { format!("{size}:0:0:0:0") });
            Observation::decode(&format!("{role} {before} {after} /a")).unwrap()
        };
        let sightings = Vec::from_iter(lines.iter().map(|line| Sighting {
            observation: decode(line),
            items: Vec::new(),
            has_unrecorded_successors: is_interrupted,
        }));
        let naming =
            Naming { items: vec![0, 1, 2], is_named_by_all: total == 3, ..Naming::default() };
        let file = NamedFile::new(decode(&format!("< - {now}")).after, &naming, &sightings);
        sightings.iter().any(|each| file.judge(&each.observation).is_some())
    }

    #[test]
    fn edits_during_a_run_do_not_turn_an_input_into_a_log() {
        assert!(is_stale(&["< 1 3", "< 1 2"], "3", 3, false));
        assert!(is_stale(&["< 0 2"], "2", 3, false));
        assert!(is_stale(&["< 2 2", "< 1 2"], "2", 3, false));
    }

    #[test]
    fn a_shared_output_must_be_as_the_work_left_it() {
        for lines in [["< 2 3", "< 1 2"], ["< 0 3", "< 0 2"], ["> 3 3", "> - 3"]] {
            assert!(!is_stale(&lines, "3", 3, false), "{lines:?}");
            assert!(is_stale(&lines, "4", 3, false), "{lines:?}");
            assert!(is_stale(&lines, "-", 3, false), "{lines:?}");
        }
    }

    #[test]
    fn an_interrupt_explains_only_changes_of_a_file_that_all_items_write() {
        assert!(!is_stale(&["< 2 3", "< 1 2"], "4", 3, true));
        assert!(is_stale(&["> 2 3", "> - 2"], "-", 6, true));
        assert!(is_stale(&["> 3 3"], "4", 3, true));
    }

    #[test]
    fn no_result_depends_on_a_file_to_which_several_items_append() {
        assert!(!is_stale(&[">> 1 3"], "-", 6, false));
    }
}

//! Tells the user's changes of the files that items have named from the work's own (ADR 0073).

use std::{
    collections::{BTreeMap, HashMap},
    path::{Path, PathBuf},
};

use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::{history::JobOutcome, items::ItemIndexes};
use piecework_snapshot::named_files::{FileKind, FileState, Observation, Role, is_stable};

use super::{changes::Changes, context::Context};
use crate::{
    command::spec::CommandSpec,
    object::{
        access::{main_container, pod_spec},
        fields::uses_host,
    },
    sweep::{Survey, Sweep},
};

const CHANGED_IN_USE: &str =
    "changed while it was in use\nif the items write it themselves, their results are not stale";

/// Translates the paths that a Job's items see to those of their node.
pub(crate) struct FileView {
    /// The directories of the item that come from the node, with their paths there.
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
            Some((mount.mount_path.clone().into(), volume.host_path.as_ref()?.path.clone().into()))
        });
        Self { mounts: mounts.collect() }
    }

    pub fn list_directories(&self) -> Vec<&PathBuf> {
        self.mounts.keys().collect()
    }

    /// Returns whether this machine has all those directories too. Blocks.
    pub fn is_visible(&self) -> bool {
        self.mounts.values().all(|source| source.exists())
    }

    pub fn translate(&self, path: &Path) -> Option<PathBuf> {
        let mut innermost_first = self.mounts.iter().rev();
        innermost_first.find_map(|(target, source)| {
            Some(source.iter().chain(path.strip_prefix(target).ok()?).collect())
        })
    }
}

/// An observation that some successful attempts have in common.
pub(crate) struct Sighting {
    pub observation: Observation,
    /// Those of their items whose results count.
    pub items: Vec<u32>,
    /// The number of their run.
    run: u32,
    /// Whether an attempt may have failed or been interrupted since, which leaves no record.
    has_unrecorded_successors: bool,
}

/// Returns the sightings of each file, newest first, and the items among `done` that named too many
/// files to record them.
pub(crate) fn collect_sightings(
    survey: &Survey,
    done: &ItemIndexes,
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
                overflowed.extend(items);
                continue;
            };
            if let Some(path) = view.translate(&observation.path).filter(|path| is_stable(path)) {
                let run = part.run.continuation.number;
                let sighting = Sighting { observation, items, run, has_unrecorded_successors };
                files.entry(path).or_default().push(sighting);
            }
        }
    }
    (files, ItemIndexes::from_iter(overflowed))
}

/// Adds those of `done` that have not read a file as the last of them has left it.
pub(crate) fn compare_records(
    sweep: &Sweep,
    survey: &Survey,
    done: &ItemIndexes,
    changes: &mut Changes,
) {
    let context = Context::from_job(&sweep.newest.job).unwrap_or_default();
    let runs = survey.iter().filter_map(|(part, _)| Context::from_job(&part.run.job));
    let outputs = Vec::from_iter(runs.flat_map(|run| run.outputs));
    let kept = context.find_kept(sweep);
    let mut arguments = CommandSpec::from_job(&sweep.newest.job).unwrap_or_default().command;
    // A script for the shell is no path, even if it ends in one.
    arguments.retain(|word| !word.contains([' ', '\t', '\n', '&', ';']));
    for (path, sightings) in collect_sightings(survey, done).0 {
        // These change by themselves, or differ between nodes.
        let is_exempt = is_log_name(&path)
            || path.starts_with("/etc")
            || outputs.iter().any(|output| path == Path::new(output));
        let file = NamedFile::new(&path, &sightings, 0, false).filter(|_| !is_exempt);
        // An item may build what only it runs, except for the script with which it has started.
        let is_argument =
            || arguments.iter().any(|it| Path::new(it).file_name() == path.file_name());
        let Some(file) = file.filter(|file| file.is_shared || is_argument()) else { continue };
        let mut inputs = file.sightings.clone();
        inputs.retain(|each| !each.items.is_empty() && !file.is_output(&each.observation));
        let Some(last) = inputs.first().map(|last| last.observation.after) else { continue };
        for Sighting { observation, items, run, .. } in inputs {
            let decided_at = kept.filter(|(last_run, _)| run <= last_run).map(|(_, time)| time);
            let is_decided = |state| match state {
                FileState::File(version) => decided_at >= Some(version.ctime),
                _ => decided_at.is_some(),
            };
            // The copies of a file on several nodes have different inodes.
            let is_same = observation.after.matches(last)
                || observation.after.fingerprint() == last.fingerprint();
            let verb = match observation.has_changed() {
                true if decided_at.is_none() => CHANGED_IN_USE,
                _ if is_same || is_decided(last) => continue,
                _ => "has changed",
            };
            add_change(changes, &show(sweep, &path), verb, [observation.after, last], items);
        }
    }
}

/// Adds that the file `name` has gone from the first of `states` to the second.
pub(crate) fn add_change(
    changes: &mut Changes,
    name: &str,
    verb: &str,
    states: [FileState; 2],
    items: &[u32],
) {
    let fingerprints = states.map(FileState::fingerprint);
    let mut evidence = format!("{fingerprints:?}");
    if fingerprints[0] == fingerprints[1] && !states[0].matches(states[1]) {
        evidence += &format!("{:?}", states[1].inode());
    }
    changes.add(format!("{name} {verb}"), evidence, items.iter().copied());
}

/// Names a file as the command does, wherever the reader is.
pub(crate) fn show(sweep: &Sweep, path: &Path) -> String {
    let directory = sweep.newest.directory().unwrap_or_default();
    path.strip_prefix(directory).unwrap_or(path).display().to_string()
}

fn is_log_name(path: &Path) -> bool {
    path.extension().or(path.file_name()).is_some_and(|name| name == "log")
}

/// All that is known about one file.
pub(crate) struct NamedFile<'a> {
    /// Newest first, and not empty.
    pub sightings: Vec<&'a Sighting>,
    is_shared: bool,
    is_named_by_all: bool,
    /// Whether its changes during an item are the work's own.
    is_written: bool,
}

impl<'a> NamedFile<'a> {
    /// `namers` is the number of items whose commands name the file, if that is known. Returns
    /// `None` for a file that the work writes, and that only other files mention.
    pub fn new(
        path: &Path,
        all: &'a [Sighting],
        namers: usize,
        is_named_by_all: bool,
    ) -> Option<Self> {
        let build = |sightings: Vec<&'a Sighting>| {
            let users = sightings.iter().map(|each| each.items.len()).sum::<usize>();
            let is_shared = namers.max(users) > 1;
            let observations = Vec::from_iter(sightings.iter().map(|each| &each.observation));
            let is_written = is_written(path, &observations, is_shared);
            (!sightings.is_empty()).then_some(Self {
                sightings,
                is_shared,
                is_named_by_all,
                is_written,
            })
        };
        // A mention of what the work writes is most often no read, as in a log or a list of files.
        match build(all.iter().filter(|each| !each.observation.is_mentioned).collect()) {
            Some(named) if named.has_output() => Some(named),
            Some(_) => build(all.iter().collect()),
            None => build(all.iter().collect()).filter(|file| !file.has_output()),
        }
    }

    fn has_output(&self) -> bool {
        self.sightings.iter().any(|each| self.is_output(&each.observation))
    }

    /// Says how the file has changed for the items of one observation, if it has.
    pub fn judge(&self, observation: &Observation, now: FileState) -> Option<&'static str> {
        let is_written = self.is_output(observation);
        // Another item, or a later run of this one, may have written it again.
        let expected = if is_written { &self.sightings[0].observation } else { observation }.after;
        match now {
            _ if self.is_log(observation) => None,
            _ if observation.has_changed() && !is_written => Some(CHANGED_IN_USE),
            _ if now.matches(expected) => None,
            // An empty file is a marker or a lock.
            FileState::Missing if !is_written && expected.size() == Some(0) => None,
            FileState::Missing => Some("was deleted"),
            _ => Some("has changed"),
        }
    }

    /// Returns whether the file need not be as the last success left it. Either several items
    /// append to it, or all write it, and some may have done so without a record.
    pub fn is_log(&self, observation: &Observation) -> bool {
        let Sighting { observation: last, has_unrecorded_successors, .. } = self.sightings[0];
        let has_later_writes =
            *has_unrecorded_successors && self.is_named_by_all && last.before != last.after;
        self.is_shared
            && (observation.role == Role::Append
                || (has_later_writes && self.is_output(observation)))
    }

    /// Returns whether the items have written the file, as opposed to the user while they ran.
    fn is_output(&self, observation: &Observation) -> bool {
        observation.role.is_redirection()
            || observation.before == FileState::Missing
            || self.is_written
    }
}

/// Returns whether the items themselves have made the changes that they have observed.
fn is_written(path: &Path, all: &[&Observation], is_shared: bool) -> bool {
    let kind = FileKind::from_path(path);
    let changed = Vec::from_iter(all.iter().filter(|each| each.has_changed()));
    let Some(first) = changed.first() else { return false };
    if all.iter().any(|each| each.role == Role::Code) || (is_shared && kind == FileKind::Code) {
        return false;
    }
    let is_touched_by_each = all.len() > 1 && all.iter().all(|each| each.before != each.after);
    if !is_shared {
        return true;
    } else if kind == FileKind::Settings {
        // Items that all start from the same contents may only have witnessed the user's edits.
        return is_touched_by_each && all.iter().any(|each| each.before != first.before);
    }
    let was_blank = changed.iter().any(|each| each.before.size().unwrap_or(0) == 0);
    // One edit cannot be told from one write, so it takes two signs of three.
    let signs = [
        changed.iter().all(|each| each.has_grown || each.after == FileState::Missing),
        changed.iter().any(|each| !each.after.matches(first.after)),
        all.iter().all(|each| each.is_mentioned),
    ];
    is_touched_by_each
        || was_blank
        || is_log_name(path)
        || signs.iter().filter(|sign| **sign).count() > 1
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges the file `name` of a sweep that has `total` items. Each line has the role and the sizes
    /// before and after one item, newest first. Returns whether a result is stale.
    fn judge(
        name: &str,
        lines: &[&str],
        now: &str,
        namers: usize,
        total: usize,
        is_interrupted: bool,
    ) -> bool {
        let decode = |line: &str| {
            let [role, before, after] = Vec::from_iter(line.split(' '))[..] else { panic!() };
            let [before, after] = [before, after]
                .map(|size| if size == "-" { size.into() } else { format!("{size}:0:0:0:0") });
            Observation::decode(&format!("{role} {before} {after} /a")).unwrap()
        };
        let sightings = Vec::from_iter(lines.iter().zip(0..).map(|(line, index)| Sighting {
            observation: decode(line),
            items: vec![index],
            run: 0,
            has_unrecorded_successors: is_interrupted,
        }));
        let now = decode(&format!("< - {now}")).after;
        NamedFile::new(name.as_ref(), &sightings, namers, namers == total).is_some_and(|file| {
            file.sightings.iter().any(|each| file.judge(&each.observation, now).is_some())
        })
    }

    /// Judges a file that all three items name.
    fn is_stale(name: &str, lines: &[&str], now: &str) -> bool {
        judge(name, lines, now, 3, 3, false)
    }

    #[test]
    fn edits_during_a_run_do_not_turn_an_input_into_a_log() {
        assert!(is_stale("a.yaml", &["< 1 3", "< 1 2"], "3"));
        assert!(is_stale("a.py", &["< 2 3", "< 1 2"], "3"));
        assert!(is_stale("a", &["< 2 2", "<+ 1 2"], "2"));
        assert!(is_stale("a", &["<~ 2 2", "<~ 1 2"], "2"));
    }

    #[test]
    fn a_shared_output_must_be_as_the_work_left_it() {
        let outputs =
            [["< 2 3", "< 1 2"], ["< 1 3", "< 1 2"], ["< 3 3", "< 0 3"], ["> 3 3", "> - 3"]];
        for lines in outputs {
            assert!(!is_stale("a", &lines, "3"), "{lines:?}");
            assert!(is_stale("a", &lines, "4"), "{lines:?}");
            assert!(is_stale("a", &lines, "-"), "{lines:?}");
        }
    }

    #[test]
    fn a_file_that_only_some_items_extend_or_remove_is_their_own() {
        assert!(!is_stale("a", &["<+ 2 3", "< 2 2", "<+ 1 2"], "3"));
        assert!(!is_stale("a", &["<~ 2 2", "<~+ 1 2"], "2"));
        assert!(!is_stale("a", &["<~ 1 -", "<~ 1 1"], "-"));
        assert!(!is_stale("a.log", &["< 2 2", "<+ 1 2"], "2"));
    }

    #[test]
    fn a_single_item_may_write_any_file_that_it_does_not_run() {
        assert!(!judge("a.py", &["< 1 2"], "2", 1, 1, false));
        assert!(judge("a.py", &["* 1 2"], "2", 1, 1, false));
    }

    #[test]
    fn a_mention_of_what_the_work_writes_is_no_dependency() {
        assert!(!judge("a.py", &["<~ 2 2", "< 1 2", "<~ 1 1"], "2", 1, 3, false));
        assert!(!judge("a", &[">>~ 1 2"], "-", 0, 1, false));
    }

    #[test]
    fn an_interrupt_explains_only_changes_of_a_file_that_all_items_write() {
        assert!(!judge("a", &["< 2 3", "< 1 2"], "4", 3, 3, true));
        assert!(judge("a", &["> 2 3", "> - 2"], "-", 3, 6, true));
        assert!(judge("a", &["> 3 3"], "4", 3, 3, true));
    }

    #[test]
    fn no_result_depends_on_a_marker_or_on_a_file_to_which_several_items_append() {
        assert!(!is_stale("a", &["< 0 0"], "-"));
        assert!(!judge("a", &[">> 1 3"], "-", 3, 6, false));
    }
}

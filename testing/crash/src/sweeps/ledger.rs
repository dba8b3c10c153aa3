//! The record of what really ran, and the comparison of output with it.
//!
//! Each execution (`item.sh`) appends `started INDEX TOKEN` and `finished INDEX TOKEN` to one file.
//! It prints the round's random lines, each after its index and token. The driver appends
//! `recorded INDEX` for the successes that it has seen, and its own steps as comments.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};
use rand::{
    SeedableRng,
    distr::{Alphanumeric, SampleString},
    rngs::SmallRng,
};

const LINE_BYTES: usize = 1000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Execution {
    pub index: u32,
    pub token: String,
}

impl Execution {
    fn prefix(&self) -> String {
        format!("{} {} ", self.index, self.token)
    }

    fn render(&self, lines: &[String]) -> String {
        let prefix = self.prefix();
        lines.iter().flat_map(|line| [prefix.as_str(), line]).collect()
    }
}

/// The content of the ledger at one time.
#[derive(Default)]
pub struct Entries {
    pub started: Vec<Execution>,
    pub finished: Vec<Execution>,
    pub recorded: BTreeSet<u32>,
    /// The items that started after they were recorded.
    pub repeated: BTreeSet<u32>,
}

pub struct Ledger {
    path: PathBuf,
    file: File,
    lines: Vec<String>,
}

impl Ledger {
    /// Writes `item.sh` and the files that it uses.
    pub fn create(directory: &Path, line_count: usize) -> Result<Self> {
        let random = &mut SmallRng::seed_from_u64(0);
        let lines = Vec::from_iter(
            (0..line_count).map(|_| Alphanumeric.sample_string(random, LINE_BYTES) + "\n"),
        );
        fs::write(directory.join("first-half"), lines[..line_count / 2].concat())?;
        fs::write(directory.join("second-half"), lines[line_count / 2..].concat())?;
        fs::write(directory.join("item.sh"), include_str!("item.sh"))?;
        let path = directory.join("ledger");
        let file = File::options().create(true).append(true).open(&path)?;
        Ok(Self { path, file, lines })
    }

    pub fn append(&self, line: &str) -> Result<()> {
        // A single write is not interleaved with those of the items.
        Ok((&self.file).write_all(format!("{line}\n").as_bytes())?)
    }

    pub fn read(&self) -> Result<Entries> {
        let mut entries = Entries::default();
        for line in fs::read_to_string(&self.path)?.lines() {
            match Vec::from_iter(line.split(' '))[..] {
                ["started", index, token] => {
                    let index = index.parse()?;
                    entries.repeated.extend(entries.recorded.get(&index));
                    entries.started.push(Execution { index, token: token.into() });
                }
                ["finished", index, token] => {
                    entries.finished.push(Execution { index: index.parse()?, token: token.into() });
                }
                ["recorded", index] => {
                    entries.recorded.insert(index.parse()?);
                }
                _ => {}
            }
        }
        Ok(entries)
    }

    /// Parses the whole outputs of finished executions, at most one for each item.
    pub fn parse_grouped(&self, output: &str) -> Result<Vec<Execution>> {
        let finished = self.read()?.finished;
        let mut found = Vec::<Execution>::new();
        let mut rest = output;
        while !rest.is_empty() {
            let offset = output.len() - rest.len();
            let execution = finished
                .iter()
                .find(|execution| rest.starts_with(&execution.prefix()))
                .with_context(|| format!("byte {offset} starts no finished execution's output"))?;
            let index = execution.index;
            rest = rest
                .strip_prefix(&execution.render(&self.lines))
                .with_context(|| format!("item {index} at byte {offset} is cut or changed"))?;
            ensure!(found.iter().all(|other| other.index != index), "item {index} appears twice");
            found.push(execution.clone());
        }
        Ok(found)
    }

    /// Parses the mixed lines of all attempts, and returns the finished executions whose every line
    /// appears exactly once.
    pub fn parse_interleaved(&self, output: &str) -> Result<Vec<Execution>> {
        let Entries { started, mut finished, .. } = self.read()?;
        let mut counts = BTreeMap::from_iter(started.iter().map(|each| (each.prefix(), 0)));
        let mut stray_prefixes = Vec::new();
        for line in output.split_inclusive('\n') {
            let (prefix, text) = line.split_at(line.rfind(' ').map_or(0, |space| space + 1));
            match counts.get_mut(prefix) {
                Some(count) if self.lines.get(*count).is_some_and(|next| next == text) => {
                    *count += 1
                }
                _ => stray_prefixes.push(prefix),
            }
        }
        // An interrupted attempt can end within a line.
        let interrupted = started.len() - collect_indexes(&finished).len();
        let stray_lines = stray_prefixes.len();
        ensure!(
            stray_lines <= interrupted,
            "{stray_lines} lines are cut, repeated or out of order"
        );
        finished.retain(|execution| {
            let prefix = execution.prefix();
            counts.get(&prefix) == Some(&self.lines.len()) && !stray_prefixes.contains(&&*prefix)
        });
        Ok(finished)
    }

    /// Checks that the collected file of an item is that of one of its `executions`.
    pub fn check_file(&self, directory: &Path, index: u32, executions: &[Execution]) -> Result<()> {
        let content = fs::read(directory.join(format!("out/{index}")))
            .with_context(|| format!("failed to read the file of item {index}"))?;
        let lines = &self.lines[self.lines.len() / 2..];
        ensure!(
            executions
                .iter()
                .any(|each| each.index == index && each.render(lines).as_bytes() == content),
            "the file of item {index} does not match its output"
        );
        Ok(())
    }
}

pub fn collect_indexes(executions: &[Execution]) -> BTreeSet<u32> {
    executions.iter().map(|execution| execution.index).collect()
}

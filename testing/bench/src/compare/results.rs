//! Collects the values of paired trials, and formats them as a table and as JSON.

use std::{fmt, fs, io, num::NonZero, path::Path, thread};

use anyhow::Context;
use serde::{Deserialize, Serialize};

use super::{Sample, Side};
use crate::report::quantile;

/// Identifies a row of the results.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Metric {
    pub name: &'static str,
    pub unit: &'static str,
    /// Names the reference. Empty if there is none.
    pub against: &'static str,
}

/// The values of one metric, in the order of the pairs.
#[derive(Default, Serialize, Deserialize)]
struct Row {
    name: String,
    unit: String,
    against: String,
    subject: Vec<f64>,
    reference: Vec<f64>,
}

/// Another piecework binary that serves as the reference.
#[derive(Clone, Serialize, Deserialize)]
pub struct Baseline {
    pub name: String,
    pub sha256: String,
}

/// What was measured, and how.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Conditions {
    pub commit: Option<String>,
    /// The digest of the binary under test.
    pub sha256: String,
    pub baseline: Option<Baseline>,
    /// The names and versions of other programs.
    pub tools: Vec<String>,
    pub cores: usize,
    pub scale: f64,
}

/// The results of one comparison. A results file is a JSON array of these.
#[derive(Serialize, Deserialize)]
pub struct Results {
    comparison: String,
    conditions: Conditions,
    rows: Vec<Row>,
    /// Explains why rows are missing or incomplete.
    pub error: Option<String>,
}

impl Results {
    /// Creates results without rows.
    pub fn new(comparison: String, conditions: Conditions) -> Self {
        Results { comparison, conditions, rows: Vec::new(), error: None }
    }

    /// Adds one side's values of the current pair.
    pub(super) fn add(&mut self, side: Side, mut sample: Sample) {
        let baseline = self.conditions.baseline.as_ref();
        if baseline.is_some() {
            // A value is repeated for each tool that it is otherwise compared with.
            sample.dedup_by_key(|(metric, _)| metric.name);
        }
        for (Metric { name, unit, against }, value) in sample {
            let against = baseline.map_or(against, |baseline| baseline.name.as_str());
            let index = self.rows.iter().position(|row| row.name == name && row.against == against);
            let index = index.unwrap_or_else(|| {
                let [name, unit, against] = [name, unit, against].map(String::from);
                self.rows.push(Row { name, unit, against, ..Row::default() });
                self.rows.len() - 1
            });
            match side {
                Side::Subject => self.rows[index].subject.push(value),
                Side::Reference => self.rows[index].reference.push(value),
            }
        }
    }

    /// Adds the results to a file, where they replace those of the same comparison and baseline name.
    ///
    /// # Errors
    ///
    /// Fails if the file has other contents, or cannot be read or written.
    pub fn save(&self, path: &Path) -> anyhow::Result<()> {
        let saved: Vec<Results> = match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            bytes => serde_json::from_slice(&bytes?).with_context(|| {
                format!("{} is not a results file: remove it or pass --json", path.display())
            })?,
        };
        let mut all: Vec<&Results> = saved.iter().filter(|old| old.key() != self.key()).collect();
        all.push(self);
        fs::write(path, serde_json::to_string_pretty(&all)? + "\n")
            .with_context(|| format!("failed to write {}", path.display()))
    }

    fn key(&self) -> (&String, Option<&String>) {
        (&self.comparison, self.conditions.baseline.as_ref().map(|baseline| &baseline.name))
    }
}

impl fmt::Display for Results {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Row { name, unit, against, subject, reference } in &self.rows {
            let pairs = subject.iter().zip(reference);
            let ratios: Vec<_> = pairs.map(|(subject, reference)| subject / reference).collect();
            formatter.write_str(&format_line([
                &format!("{name} ({unit})"),
                &format_quantile(subject, 0.5),
                &format_quantile(reference, 0.5),
                against,
                &format_quantile(&ratios, 0.5),
                &format_quantile(&ratios, 0.0),
                &format_quantile(&ratios, 1.0),
            ]))?;
        }
        self.error.iter().try_for_each(|error| writeln!(formatter, "failed: {error}"))
    }
}

/// Returns the number of cores that this process may use.
pub fn count_cores() -> usize {
    thread::available_parallelism().map_or(1, NonZero::get)
}

/// Returns the line that goes above formatted [`Results`].
pub fn format_header() -> String {
    format_line(["measurement", "subject", "reference", "against", "ratio", "min", "max"])
}

fn format_line([name, subject, reference, against, ratio, min, max]: [&str; 7]) -> String {
    format!("{name:<44} {subject:>8} {reference:>9}  {against:<13} {ratio:>6} {min:>6} {max:>6}\n")
}

fn format_quantile(values: &[f64], fraction: f64) -> String {
    match values {
        [] => "-".into(),
        _ => format!("{:.2}", quantile(&mut values.to_vec(), fraction)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: Metric = Metric { name: "rate", unit: "Pods/s", against: "baseline" };

    fn format_rows(results: &Results) -> String {
        results.to_string().split_whitespace().collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn reports_the_median_of_ratios_and_not_the_ratio_of_medians() {
        let mut results = Results::new("pods".into(), Conditions::default());
        for (subject, reference) in [(2.0, 1.0), (4.0, 8.0), (12.0, 4.0)] {
            results.add(Side::Reference, vec![(RATE, reference)]);
            results.add(Side::Subject, vec![(RATE, subject)]);
        }
        assert_eq!(format_rows(&results), "rate (Pods/s) 4.00 4.00 baseline 2.00 0.50 3.00");
    }

    #[test]
    fn reports_no_ratio_without_a_reference() {
        let mut results = Results::new("pods".into(), Conditions::default());
        results.add(Side::Subject, vec![(RATE, 7.0)]);
        assert_eq!(format_rows(&results), "rate (Pods/s) 7.00 - baseline - - -");
    }

    #[test]
    fn saving_replaces_only_the_same_comparison_with_the_same_baseline() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("results.json");
        let old = Some(Baseline { name: "old".into(), sha256: String::new() });
        let runs = [("a", None, 1.0), ("b", None, 2.0), ("a", old, 3.0), ("a", None, 4.0)];
        for (name, baseline, value) in runs {
            let conditions = Conditions { baseline, ..Conditions::default() };
            let mut results = Results::new(name.into(), conditions);
            results.add(Side::Subject, vec![(RATE, value)]);
            results.save(&path).unwrap();
        }
        let saved: Vec<Results> = serde_json::from_slice(&fs::read(path).unwrap()).unwrap();
        let values: Vec<_> = saved.iter().map(|results| results.rows[0].subject[0]).collect();
        assert_eq!(values, [2.0, 3.0, 4.0]);
    }
}

//! Collects the values of paired trials, and formats them as a table and as JSON.

use std::{fmt, fs, num::NonZero, path::Path, thread};

use anyhow::Context;
use serde::Serialize;

use super::Side;
use crate::report::quantile;

/// Identifies a row of the results.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Metric {
    pub name: &'static str,
    pub unit: &'static str,
    /// Names the reference.
    pub against: &'static str,
}

/// The values of one metric, in the order of the pairs.
#[derive(Serialize)]
struct Row {
    #[serde(flatten)]
    metric: Metric,
    subject: Vec<f64>,
    /// Empty if the reference is a baseline and none was given.
    reference: Vec<f64>,
    ratios: Vec<f64>,
}

/// The results of all comparisons so far.
#[derive(Serialize)]
pub struct Results {
    cores: usize,
    scale: f64,
    rows: Vec<Row>,
    /// Explains why rows are missing or incomplete.
    problems: Vec<String>,
}

impl Results {
    /// Creates empty results for workloads whose sizes are multiplied by `scale`.
    pub fn new(scale: f64) -> Self {
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        Results { cores, scale, rows: Vec::new(), problems: Vec::new() }
    }

    /// Adds one side's value of the current pair.
    pub(super) fn add(&mut self, metric: Metric, side: Side, value: f64) {
        let index = self.rows.iter().position(|row| row.metric == metric).unwrap_or_else(|| {
            self.rows.push(Row { metric, subject: vec![], reference: vec![], ratios: vec![] });
            self.rows.len() - 1
        });
        let row = &mut self.rows[index];
        match side {
            Side::Subject => row.subject.push(value),
            Side::Reference => row.reference.push(value),
        }
        let pairs = row.subject.iter().zip(&row.reference);
        row.ratios = pairs.map(|(subject, reference)| subject / reference).collect();
    }

    /// Records that a comparison failed or was skipped.
    pub fn add_problem(&mut self, problem: String) {
        self.problems.push(problem);
    }

    /// Writes all values as JSON.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written.
    pub fn write(&self, path: &Path) -> anyhow::Result<()> {
        fs::write(path, serde_json::to_string_pretty(self)? + "\n")
            .with_context(|| format!("failed to write {}", path.display()))
    }
}

impl fmt::Display for Results {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut write_line = |cells: [&str; 7]| {
            let [name, subject, reference, against, ratio, min, max] = cells;
            writeln!(
                formatter,
                "{name:<44} {subject:>8} {reference:>9}  {against:<10} {ratio:>6} {min:>6} {max:>6}"
            )
        };
        write_line(["measurement", "subject", "reference", "against", "ratio", "min", "max"])?;
        for Row { metric, subject, reference, ratios } in &self.rows {
            write_line([
                &format!("{} ({})", metric.name, metric.unit),
                &format_quantile(subject, 0.5),
                &format_quantile(reference, 0.5),
                metric.against,
                &format_quantile(ratios, 0.5),
                &format_quantile(ratios, 0.0),
                &format_quantile(ratios, 1.0),
            ])?;
        }
        if self.scale != 1.0 {
            writeln!(formatter, "all sizes were multiplied by {}", self.scale)?;
        }
        self.problems.iter().try_for_each(|problem| writeln!(formatter, "{problem}"))
    }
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

    fn format_first_row(results: &Results) -> String {
        results.to_string().lines().nth(1).unwrap().split_whitespace().collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn reports_the_median_of_ratios_and_not_the_ratio_of_medians() {
        let mut results = Results::new(1.0);
        for (subject, reference) in [(2.0, 1.0), (4.0, 8.0), (12.0, 4.0)] {
            results.add(RATE, Side::Reference, reference);
            results.add(RATE, Side::Subject, subject);
        }
        assert_eq!(format_first_row(&results), "rate (Pods/s) 4.00 4.00 baseline 2.00 0.50 3.00");
    }

    #[test]
    fn reports_no_ratio_without_a_reference() {
        let mut results = Results::new(1.0);
        results.add(RATE, Side::Subject, 7.0);
        assert_eq!(format_first_row(&results), "rate (Pods/s) 7.00 - baseline - - -");
    }
}

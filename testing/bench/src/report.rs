//! Collects measurements over rounds, and outputs a summary table and JSON.

use std::{fs, path::Path};

use anyhow::Context;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::json;

/// One measured value with its unit.
pub struct Measurement {
    name: String,
    value: f64,
    unit: &'static str,
}

impl Measurement {
    /// Creates a measurement. Those with the same `name` share a row of the report.
    pub fn new(name: impl Into<String>, value: f64, unit: &'static str) -> Self {
        Measurement { name: name.into(), value, unit }
    }
}

/// The values of one measurement, one per round.
#[derive(Serialize, Deserialize)]
pub struct ReportRow {
    pub name: String,
    pub unit: String,
    #[serde(deserialize_with = "skip_nulls")]
    pub values: Vec<f64>,
}

impl ReportRow {
    /// Creates a row with one value per round.
    pub fn new(name: impl Into<String>, unit: &str, values: Vec<f64>) -> Self {
        ReportRow { name: name.into(), unit: unit.into(), values }
    }

    /// Appends the values to the row with the same name, or adds a new row.
    pub fn add_to(self, rows: &mut Vec<ReportRow>) {
        match rows.iter_mut().find(|row| row.name == self.name) {
            Some(row) => row.values.extend(self.values),
            None => rows.push(self),
        }
    }

    /// Returns the ratio of this row to `other` for each round.
    pub fn ratio_to(&self, other: &ReportRow) -> Self {
        let values = self
            .values
            .iter()
            .zip(&other.values)
            .map(|(numerator, denominator)| numerator / denominator)
            .collect();
        ReportRow { name: format!("  {} / {}", self.name, other.name), unit: "x".into(), values }
    }

    /// Returns the ratios to the median of `other`, for rows whose rounds are not paired.
    pub fn ratio_to_median(&self, other: &ReportRow) -> Self {
        self.ratio_to(&ReportRow::new(
            &other.name,
            &other.unit,
            vec![quantile(&mut other.values.clone(), 0.5); self.values.len()],
        ))
    }

    /// Returns an empty row for the load average before each round.
    pub fn load_average() -> Self {
        ReportRow::new("load average at the start of a round", "", Vec::new())
    }
}

/// JSON has no infinity or NaN, so a ratio with a zero denominator is written as `null`.
fn skip_nulls<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<f64>, D::Error> {
    Ok(Vec::<Option<f64>>::deserialize(deserializer)?.into_iter().flatten().collect())
}

/// The results of all rounds.
#[derive(Default, Deserialize)]
pub struct BenchReport {
    pub rows: Vec<ReportRow>,
}

impl BenchReport {
    /// Adds the measurements of one round.
    pub fn add(&mut self, measurements: Vec<Measurement>) {
        for measurement in measurements {
            ReportRow::new(measurement.name, measurement.unit, vec![measurement.value])
                .add_to(&mut self.rows);
        }
    }

    /// Prints the median, minimum and maximum of each row.
    pub fn print(&self) {
        println!("{:<92} {:>12} {:>10} {:>10} {:>3}", "measurement", "median", "min", "max", "n");
        for row in &self.rows {
            let [median, min, max] =
                [0.5, 0.0, 1.0].map(|fraction| quantile(&mut row.values.clone(), fraction));
            println!(
                "{:<92} {:>12.2} {:>10.2} {:>10.2} {:>3}  {}",
                row.name,
                median,
                min,
                max,
                row.values.len(),
                row.unit
            );
        }
    }

    /// Writes all values as JSON.
    pub fn write(&self, path: &Path) -> anyhow::Result<()> {
        let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
        let document = json!({
            "load": load.trim(),
            "cores": std::thread::available_parallelism().map_or(1, usize::from),
            "rows": self.rows,
        });
        fs::write(path, serde_json::to_string_pretty(&document)?)
            .with_context(|| format!("failed to write {}", path.display()))
    }
}

/// Sorts `values` and returns the quantile at `fraction` (0 to 1), or 0 if there are none.
pub fn quantile(values: &mut [f64], fraction: f64) -> f64 {
    values.sort_by(f64::total_cmp);
    values
        .get((values.len().saturating_sub(1) as f64 * fraction) as usize)
        .copied()
        .unwrap_or_default()
}

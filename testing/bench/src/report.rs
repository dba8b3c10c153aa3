//! Figures, printed and written.
//!
//! In: named values, round by round. Out: a table of medians, JSON of everything. Never: a value without its unit.

use std::{fs, path::Path};

use anyhow::Context;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::json;

pub struct Figure {
    name: String,
    value: f64,
    unit: &'static str,
}

impl Figure {
    pub fn new(name: impl Into<String>, value: f64, unit: &'static str) -> Self {
        Figure { name: name.into(), value, unit }
    }
}

/// One thing that was measured, once in each round.
#[derive(Serialize, Deserialize)]
pub struct Row {
    pub name: String,
    pub unit: String,
    #[serde(deserialize_with = "skip_nulls")]
    pub values: Vec<f64>,
}

impl Row {
    pub fn new(name: impl Into<String>, unit: &str, values: Vec<f64>) -> Self {
        Row { name: name.into(), unit: unit.into(), values }
    }

    /// As one more round of the row with its name.
    pub fn add_to(self, rows: &mut Vec<Row>) {
        match rows.iter_mut().find(|row| row.name == self.name) {
            Some(row) => row.values.extend(self.values),
            None => rows.push(self),
        }
    }

    /// Round by round, how often this one's value holds the other's.
    pub fn times(&self, other: &Row) -> Self {
        let values = self.values.iter().zip(&other.values).map(|(ours, theirs)| ours / theirs).collect();
        Row { name: format!("  {} / {}", self.name, other.name), unit: "x".into(), values }
    }

    /// The same where the two were not measured in turn.
    pub fn times_median(&self, other: &Row) -> Self {
        self.times(&Row::new(&other.name, &other.unit, vec![quantile(&mut other.values.clone(), 0.5); self.values.len()]))
    }

    /// For `load` before each round.
    pub fn of_load() -> Self {
        Row::new("load when a round began", "", Vec::new())
    }
}

/// JSON has no infinity or NaN, so a ratio with a zero denominator is written as `null`.
fn skip_nulls<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<f64>, D::Error> {
    Ok(Vec::<Option<f64>>::deserialize(deserializer)?.into_iter().flatten().collect())
}

#[derive(Default, Deserialize)]
pub struct Report {
    pub rows: Vec<Row>,
}

impl Report {
    pub fn add(&mut self, figures: Vec<Figure>) {
        for figure in figures {
            Row::new(figure.name, figure.unit, vec![figure.value]).add_to(&mut self.rows);
        }
    }

    pub fn print(&self) {
        println!("{:<92} {:>12} {:>10} {:>10} {:>3}", "what", "median", "min", "max", "n");
        for row in &self.rows {
            let [median, least, most] = [0.5, 0.0, 1.0].map(|share| quantile(&mut row.values.clone(), share));
            println!("{:<92} {:>12.2} {:>10.2} {:>10.2} {:>3}  {}", row.name, median, least, most, row.values.len(), row.unit);
        }
    }

    pub fn write(&self, path: &Path) -> anyhow::Result<()> {
        let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
        let document = json!({
            "load": load.trim(),
            "cores": std::thread::available_parallelism().map_or(1, usize::from),
            "rows": self.rows,
        });
        fs::write(path, serde_json::to_string_pretty(&document)?).with_context(|| format!("write {}", path.display()))
    }
}

/// The value that this share (0 to 1) of them does not exceed; 0 of none. Sorts them.
pub fn quantile(values: &mut [f64], share: f64) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get((values.len().saturating_sub(1) as f64 * share) as usize).copied().unwrap_or_default()
}

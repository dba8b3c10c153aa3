//! Figures, printed and written.
//!
//! In: named values, round by round. Out: a table of medians, JSON of everything. Never: a value without its unit.

use std::{fs, path::Path};

use anyhow::Context;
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

struct Row {
    name: String,
    unit: &'static str,
    values: Vec<f64>,
}

#[derive(Default)]
pub struct Report {
    rows: Vec<Row>,
}

impl Report {
    pub fn add(&mut self, figures: Vec<Figure>) {
        for figure in figures {
            match self.rows.iter_mut().find(|row| row.name == figure.name) {
                Some(row) => row.values.push(figure.value),
                None => self.rows.push(Row { name: figure.name, unit: figure.unit, values: vec![figure.value] }),
            }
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
            "rows": self.rows.iter().map(|row| json!({"name": row.name, "unit": row.unit, "values": row.values})).collect::<Vec<_>>(),
        });
        fs::write(path, serde_json::to_string_pretty(&document)?).with_context(|| format!("write {}", path.display()))
    }
}

/// The value that this share (0 to 1) of them does not exceed; 0 of none. Sorts them.
pub fn quantile(values: &mut [f64], share: f64) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get((values.len().saturating_sub(1) as f64 * share) as usize).copied().unwrap_or_default()
}

/// A field of this process's memory in MiB: `VmRSS`, or `VmHWM` for its peak.
pub fn resident_mebibytes(field: &str) -> f64 {
    resident_mebibytes_of("self", field)
}

/// The same of another process.
pub fn resident_mebibytes_of(process: &str, field: &str) -> f64 {
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    crate::memory_limit::field(&status, field).unwrap_or_default() as f64 / f64::from(1 << 20)
}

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
            let mut sorted = row.values.clone();
            sorted.sort_by(f64::total_cmp);
            let at = |index: usize| sorted.get(index).copied().unwrap_or_default();
            let (median, last) = (at((sorted.len() - 1) / 2), at(sorted.len() - 1));
            println!("{:<92} {:>12.2} {:>10.2} {:>10.2} {:>3}  {}", row.name, median, at(0), last, sorted.len(), row.unit);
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

/// A field of this process's memory in MiB: `VmRSS`, or `VmHWM` for its peak.
pub fn resident_mebibytes(field: &str) -> f64 {
    resident_mebibytes_of("self", field)
}

/// The same of another process.
pub fn resident_mebibytes_of(process: &str, field: &str) -> f64 {
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    crate::memory_limit::field(&status, field).unwrap_or_default() as f64 / f64::from(1 << 20)
}

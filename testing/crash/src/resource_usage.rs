//! Samples a server's memory, file descriptors, threads and store size, and detects growth over a
//! long run.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context, Result};
use serde::Serialize;

/// The shortest run in which growth is checked. The store keeps ten minutes of history, so it grows
/// for at least that long.
pub const MIN_DURATION: Duration = Duration::from_secs(1200);
/// The factor by which the last quarter of a run may exceed the third.
const TOLERANCE: f64 = 1.02;

/// The server's resource usage at one point in time.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Sample {
    /// Time since the start of the run.
    pub seconds: f64,
    /// Anonymous memory in MiB. File-backed pages are excluded because the kernel reclaims them at
    /// will.
    pub memory: f64,
    /// Number of open file descriptors.
    pub descriptors: f64,
    pub threads: f64,
    /// Store size in MiB.
    pub store: f64,
}

/// A metric's name, accessor and absolute tolerance.
type Metric = (&'static str, fn(&Sample) -> f64, f64);
const METRICS: [Metric; 4] = [
    ("MiB of memory", |sample| sample.memory, 4.0),
    ("file descriptors", |sample| sample.descriptors, 16.0),
    ("threads", |sample| sample.threads, 8.0),
    ("MiB of store", |sample| sample.store, 8.0),
];

/// Samples the server's resource usage.
///
/// # Errors
///
/// Fails if the server has exited or its store directory is unreadable.
pub fn take_sample(pid: u32, data: &Path, since_start: Duration) -> Result<Sample> {
    let status =
        fs::read_to_string(format!("/proc/{pid}/status")).context("the server has exited")?;
    let field = |name: &str| -> Result<f64> {
        let line = status
            .lines()
            .find_map(|line| line.strip_prefix(name))
            .with_context(|| format!("no {name} in /proc/{pid}/status"))?;
        Ok(line.trim().trim_end_matches(" kB").parse()?)
    };
    let mut store = 0;
    for entry in fs::read_dir(data.join("store"))? {
        // SQLite's auxiliary files may disappear at any time.
        store += entry?.metadata().map_or(0, |metadata| metadata.len());
    }
    Ok(Sample {
        seconds: since_start.as_secs_f64(),
        memory: field("RssAnon:")? / 1024.0,
        descriptors: fs::read_dir(format!("/proc/{pid}/fd"))?.count() as f64,
        threads: field("Threads:")?,
        store: store as f64 / 1_048_576.0,
    })
}

/// Describes each metric whose median grew from the third quarter of the run to the last.
pub fn detect_growth(samples: &[Sample]) -> Vec<String> {
    let end = samples.last().map_or(0.0, |sample| sample.seconds);
    let median = |from: f64, to: f64, read: fn(&Sample) -> f64| {
        let mut values: Vec<f64> = samples
            .iter()
            .filter(|sample| (from * end..=to * end).contains(&sample.seconds))
            .map(read)
            .collect();
        values.sort_by(f64::total_cmp);
        values.get(values.len() / 2).copied().unwrap_or(0.0)
    };
    let mut grown = Vec::new();
    for (name, read, slack) in METRICS {
        let before = median(0.5, 0.75, read);
        let after = median(0.75, 1.0, read);
        if after > before * TOLERANCE + slack {
            grown.push(format!("{before:.0} {name} in the third quarter, {after:.0} in the last"));
        }
    }
    grown
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(memory: impl Fn(f64) -> f64, store: impl Fn(f64) -> f64) -> Vec<String> {
        let sample = |minute| {
            let minute = f64::from(minute);
            Sample {
                seconds: minute * 60.0,
                memory: memory(minute),
                descriptors: 100.0,
                threads: 20.0,
                store: store(minute),
            }
        };
        detect_growth(&(0..=40).map(sample).collect::<Vec<_>>())
    }

    #[test]
    fn detects_growth_but_not_plateaus() {
        assert!(
            run(|minute| 100.0 + minute.min(20.0), |minute| 10.0 * minute.min(12.0)).is_empty()
        );
        assert_eq!(
            run(|minute| 100.0 + 5.0 * minute, |_| 7.0),
            ["225 MiB of memory in the third quarter, 275 in the last"]
        );
        assert_eq!(
            run(|_| 50.0, |minute| 4.0 * minute),
            ["100 MiB of store in the third quarter, 140 in the last"]
        );
    }
}

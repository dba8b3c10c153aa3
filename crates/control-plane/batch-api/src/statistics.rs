//! Distributions of the duration and resource use of a Job's attempts (spec/history.md 3).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::history::{Attempt, ContainerRole};

/// The maximum number of buckets in a [`Distribution`].
pub const MAX_BUCKETS: u64 = 30;
/// Durations and CPU use are counted in millionths.
const MILLION: f64 = 1e6;
/// CPU time includes the container's setup, which the duration does not. Usage is therefore
/// averaged over at least one CFS period.
const MIN_CPU_WINDOW_MICROSECONDS: u64 = 100_000;

/// The `statistics` subresource of a Job's record.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct JobStatistics {
    /// The main containers that have finished at least once, by name.
    pub containers: Vec<ContainerStatistics>,
}

/// The finished attempts of one container. A distribution without values is `None`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "ts-rs", derive(ts_rs::TS), ts(optional_fields))]
pub struct ContainerStatistics {
    pub name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub duration_seconds: Option<Distribution>,
    /// CPU time divided by duration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_cores: Option<Distribution>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peak_memory_bytes: Option<Distribution>,
}

/// A summary of values. Percentiles can be up to 1 % too high; everything else is exact.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "ts-rs", derive(ts_rs::TS))]
pub struct Distribution {
    pub count: u64,
    pub p50: f64,
    pub p95: f64,
    pub max: f64,
    /// Adjacent and equally wide, in ascending order.
    pub buckets: Vec<Bucket>,
}

/// The number of values in `from..to`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "ts-rs", derive(ts_rs::TS))]
pub struct Bucket {
    pub from: f64,
    pub to: f64,
    pub count: u64,
}

/// Accumulates attempts in a bounded amount of memory per container.
#[derive(Debug, Default)]
pub struct StatisticsBuilder {
    containers: BTreeMap<String, ContainerHistograms>,
}

#[derive(Debug, Default)]
struct ContainerHistograms {
    microseconds: Histogram<10>,
    microcores: Histogram<10>,
    memory_bytes: Histogram<2>,
}

impl StatisticsBuilder {
    /// Counts `attempt` if it belongs to a main container that started and exited.
    pub fn add(&mut self, attempt: &Attempt) {
        let (ContainerRole::Main, Some(started_at), Some(_)) =
            (attempt.container_role, attempt.started_at, attempt.exit_code)
        else {
            return;
        };
        let histograms = self.containers.entry(attempt.container.clone()).or_default();
        let duration = attempt.finished_at.duration_since(started_at).as_micros();
        let duration = u64::try_from(duration).unwrap_or(0);
        histograms.microseconds.add(duration);
        if let Some(cpu) = attempt.cpu_microseconds {
            let window = duration.max(MIN_CPU_WINDOW_MICROSECONDS);
            histograms.microcores.add((cpu as f64 * MILLION / window as f64) as u64);
        }
        if let Some(bytes) = attempt.peak_memory_bytes {
            histograms.memory_bytes.add(bytes);
        }
    }

    /// Summarizes the attempts that were added so far.
    pub fn build(&self) -> JobStatistics {
        let containers = self.containers.iter().map(|(name, histograms)| ContainerStatistics {
            name: name.clone(),
            duration_seconds: histograms.microseconds.summarize(MILLION),
            cpu_cores: histograms.microcores.summarize(MILLION),
            peak_memory_bytes: histograms.memory_bytes.summarize(1.0),
        });
        JobStatistics { containers: containers.collect() }
    }
}

/// Counts values in bins whose width is a power of `BASE`, so that no bin straddles the edge of a
/// [`Bucket`].
#[derive(Debug, Default)]
struct Histogram<const BASE: u64> {
    /// By lower edge.
    bins: BTreeMap<u64, Bin>,
}

#[derive(Debug, Default)]
struct Bin {
    count: u64,
    max: u64,
}

impl<const BASE: u64> Histogram<BASE> {
    fn compute_bin_width(value: u64) -> u64 {
        BASE.pow((value / 100).max(1).ilog(BASE))
    }

    fn add(&mut self, value: u64) {
        let bin = self.bins.entry(value - value % Self::compute_bin_width(value)).or_default();
        bin.count += 1;
        bin.max = bin.max.max(value);
    }

    /// Returns the value at `rank`, counted from 1.
    fn find_value(&self, rank: u64) -> Option<u64> {
        let mut seen = 0;
        self.bins.values().find_map(|bin| {
            seen += bin.count;
            (seen >= rank).then_some(bin.max)
        })
    }

    /// Divides all values by `unit`. Returns `None` if there are none.
    fn summarize(&self, unit: f64) -> Option<Distribution> {
        let min = *self.bins.first_key_value()?.0;
        let max = self.bins.last_key_value()?.1.max;
        let count: u64 = self.bins.values().map(|bin| bin.count).sum();
        let factors: &[u64] = if BASE == 10 { &[1, 2, 5, 10, 20, 50] } else { &[1, 2, 4, 8] };
        let mut widths = factors.iter().map(|factor| factor * Self::compute_bin_width(max));
        let width = widths.find(|width| max / width - min / width < MAX_BUCKETS)?;
        let edge = |number: u64| number as f64 * width as f64 / unit;
        let mut buckets: Vec<_> = (min / width..=max / width)
            .map(|number| Bucket { from: edge(number), to: edge(number + 1), count: 0 })
            .collect();
        for (value, bin) in &self.bins {
            buckets[(value / width - min / width) as usize].count += bin.count;
        }
        Some(Distribution {
            count,
            p50: self.find_value(count.div_ceil(2))? as f64 / unit,
            p95: self.find_value((count * 95).div_ceil(100))? as f64 / unit,
            max: max as f64 / unit,
            buckets,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summarize<const BASE: u64>(values: impl IntoIterator<Item = u64>) -> Distribution {
        let mut histogram = Histogram::<BASE>::default();
        values.into_iter().for_each(|value| histogram.add(value));
        histogram.summarize(1.0).unwrap()
    }

    #[test]
    fn buckets_have_round_edges_and_exact_counts() {
        let decimal = summarize::<10>(1234..100_000);
        assert_eq!(decimal.buckets[0], Bucket { from: 0.0, to: 5000.0, count: 3766 });
        assert!(decimal.buckets[1..].iter().all(|bucket| bucket.count == 5000));
        assert_eq!((decimal.p50, decimal.p95, decimal.max), (50_699.0, 95_099.0, 99_999.0));
        let binary = summarize::<2>([5000, 100_000]);
        assert_eq!(binary.buckets[0], Bucket { from: 4096.0, to: 8192.0, count: 1 });
    }

    #[test]
    fn summarizes_any_range() {
        for max in (0..2100).chain([u64::MAX]) {
            for values in [[0, max], [max, max]] {
                for summary in [summarize::<10>(values), summarize::<2>(values)] {
                    assert_eq!(summary.buckets.iter().map(|bucket| bucket.count).sum::<u64>(), 2);
                    assert_eq!([summary.p50, summary.p95], values.map(|value| value as f64));
                }
            }
        }
    }
}

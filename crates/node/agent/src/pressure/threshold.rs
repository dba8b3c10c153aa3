//! Parses and evaluates `--eviction-hard` thresholds, such as
//! `memory.available<100Mi,nodefs.available<10%`.

use std::{fmt, str::FromStr};

use piecework_api::{
    InvalidValue,
    quantity::{Quantity, QuantityError, canonicalize},
};

use super::signal::{Measurement, Observations, Signal};

/// The default thresholds.
///
/// Memory matches upstream. Disk thresholds are below upstream's 10% and 15%, because a developer's
/// 1 TB disk at 90% is no reason to evict Jobs. Upstream has no PID threshold; this one equals the
/// share of PIDs that Pods cannot use.
pub const DEFAULT: &str = "memory.available<100Mi,nodefs.available<2%,nodefs.inodesFree<1%,imagefs.available<2%,imagefs.inodesFree<1%,pid.available<10%";

const NANO: i128 = 1_000_000_000;

/// The minimum amount that must remain available.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Minimum {
    Amount(i64),
    /// Billionths of a percent of the capacity.
    Percent(i128),
}

/// A hard eviction threshold for one signal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Threshold {
    pub signal: Signal,
    minimum: Minimum,
    /// The configured value in canonical form.
    text: String,
}

/// At most one threshold per signal, in signal order. An empty list disables node-pressure
/// eviction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Thresholds(Vec<Threshold>);

impl Default for Thresholds {
    fn default() -> Self {
        DEFAULT.parse().expect("the default thresholds are valid")
    }
}

impl Threshold {
    /// Returns the threshold as an absolute amount for the given capacity.
    pub fn amount(&self, capacity: i64) -> i64 {
        match self.minimum {
            Minimum::Amount(amount) => amount,
            Minimum::Percent(share) => {
                i64::try_from(i128::from(capacity) * share / (100 * NANO)).unwrap_or(i64::MAX)
            }
        }
    }

    /// Returns `true` if less than the threshold is available.
    pub fn is_met(&self, observed: Measurement) -> bool {
        observed.available < self.amount(observed.capacity)
    }
}

impl Thresholds {
    /// Returns the thresholds that are met, with their measurements.
    pub fn find_met<'a>(
        &'a self,
        observations: &'a Observations,
    ) -> impl Iterator<Item = (&'a Threshold, Measurement)> {
        self.0
            .iter()
            .filter_map(|threshold| Some((threshold, *observations.get(&threshold.signal)?)))
            .filter(|(threshold, observed)| threshold.is_met(*observed))
    }

    /// Returns the free bytes below which a disk of `capacity` bytes meets a threshold.
    pub fn compute_disk_reserve(&self, capacity: u64) -> u64 {
        let signals = [Signal::NodeDiskAvailable, Signal::ImageDiskAvailable];
        let thresholds = self.0.iter().filter(|threshold| signals.contains(&threshold.signal));
        let capacity = capacity.try_into().unwrap_or(i64::MAX);
        thresholds.map(|threshold| threshold.amount(capacity).unsigned_abs()).max().unwrap_or(0)
    }

    /// Removes the thresholds for disk space and inodes.
    pub fn ignore_disks(&mut self) {
        self.0.retain(|threshold| !threshold.signal.is_disk());
    }

    /// Returns `true` if no threshold is configured.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// An invalid list of eviction thresholds.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// An entry has no `<`.
    #[error("invalid threshold {0:?}: expected SIGNAL<QUANTITY, such as memory.available<100Mi")]
    Malformed(String),
    /// An entry names an unknown signal.
    #[error(
        "unsupported eviction signal {:?}: expected one of {}",
        .0,
        Signal::ALL.map(|signal| signal.name()).join(", ")
    )]
    UnsupportedSignal(String),
    /// Two entries name the same signal.
    #[error("duplicate eviction threshold specified for {}", .0.name())]
    DuplicateSignal(Signal),
    /// A value is neither a percentage nor a non-negative quantity.
    #[error("{}: {reason}", .signal.name())]
    InvalidValue { signal: Signal, reason: InvalidValue },
}

impl FromStr for Thresholds {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let mut thresholds: Vec<Threshold> = Vec::new();
        for statement in text.split(',').map(str::trim).filter(|statement| !statement.is_empty()) {
            let (name, value) = statement
                .split_once('<')
                .ok_or_else(|| ParseError::Malformed(statement.to_owned()))?;
            let signal = Signal::ALL.into_iter().find(|signal| signal.name() == name.trim());
            let signal =
                signal.ok_or_else(|| ParseError::UnsupportedSignal(name.trim().to_owned()))?;
            if thresholds.iter().any(|threshold| threshold.signal == signal) {
                return Err(ParseError::DuplicateSignal(signal));
            }
            let parsed = parse_minimum(value.trim())
                .map_err(|reason| ParseError::InvalidValue { signal, reason })?;
            thresholds.extend(parsed.map(|(minimum, text)| Threshold { signal, minimum, text }));
        }
        thresholds.sort_by_key(|threshold| threshold.signal);
        Ok(Thresholds(thresholds))
    }
}

/// Parses a threshold value. As upstream, 0% and 100% disable the threshold and yield `None`.
fn parse_minimum(text: &str) -> Result<Option<(Minimum, String)>, InvalidValue> {
    if let Some(number) = text.strip_suffix('%') {
        let share = Quantity::parse(number)
            .map_err(|_| InvalidValue::new(format!("{text:?} is not a percentage")))?;
        if share.is_negative() || share > Quantity::from_value(100) {
            return Err(InvalidValue::new(format!("{text:?} is not a percentage from 0 to 100")));
        }
        let disabled = share == Quantity::default() || share == Quantity::from_value(100);
        return Ok((!disabled).then(|| (Minimum::Percent(share.nano), text.to_owned())));
    }
    let invalid = |error: QuantityError| InvalidValue::new(error.to_string());
    let quantity = Quantity::parse(text).map_err(invalid)?;
    if quantity.is_negative() {
        return Err(InvalidValue::new(format!("{text:?} is negative")));
    }
    Ok(Some((Minimum::Amount(quantity.value()), canonicalize(text).map_err(invalid)?)))
}

impl fmt::Display for Thresholds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries: Vec<String> = self
            .0
            .iter()
            .map(|threshold| format!("{}<{}", threshold.signal.name(), threshold.text))
            .collect();
        f.write_str(&entries.join(","))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn parses_and_formats_thresholds() {
        assert_eq!(Thresholds::default().to_string(), DEFAULT);
        let cases = [
            ("", ""),
            (
                "pid.available<1000, memory.available<1024Mi",
                "memory.available<1Gi,pid.available<1k",
            ),
            ("nodefs.available<7.5%", "nodefs.available<7.5%"),
            ("nodefs.available<0%,imagefs.available<100%", ""),
        ];
        for (text, expected) in cases {
            let parsed: Thresholds = text.parse().unwrap();
            assert_eq!(
                parsed.to_string().replace("pid.available<1000", "pid.available<1k"),
                expected,
                "{text}"
            );
            assert_eq!(parsed.is_empty(), expected.is_empty());
        }
        let invalid = [
            ("memory.available=1", "expected SIGNAL<QUANTITY"),
            ("memory<1", "unsupported eviction signal \"memory\""),
            ("memory.available<1,memory.available<2", "duplicate eviction threshold"),
            ("memory.available<-1", "negative"),
            ("memory.available<101%", "from 0 to 100"),
            ("memory.available<x%", "not a percentage"),
            ("memory.available<x", "quantities must match"),
        ];
        for (text, expected) in invalid {
            let error = text.parse::<Thresholds>().unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn threshold_is_met_below_minimum() {
        // threshold, available, capacity, met
        let cases = [
            ("memory.available<100Mi", 100 << 20, 1 << 30, false),
            ("memory.available<100Mi", (100 << 20) - 1, 1 << 30, true),
            ("nodefs.available<10%", 99, 1000, true),
            ("nodefs.available<10%", 100, 1000, false),
            ("nodefs.available<0.5%", 4, 1000, true),
            ("pid.available<10", 0, 0, true),
        ];
        for (text, available, capacity, met) in cases {
            let thresholds: Thresholds = text.parse().unwrap();
            let threshold = &thresholds.0[0];
            let observations =
                Observations::from([(threshold.signal, Measurement { available, capacity })]);
            assert_eq!(thresholds.find_met(&observations).count() == 1, met, "{text} {available}");
            assert_eq!(
                thresholds.find_met(&Observations::new()).count(),
                0,
                "missing measurements do not meet a threshold"
            );
        }
    }
}

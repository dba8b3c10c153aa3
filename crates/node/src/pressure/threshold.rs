//! From when on something is scarce: `--eviction-hard`.
//!
//! In: `memory.available<100Mi,nodefs.available<10%`. Out: thresholds, each met or not by what is observed. Never: two for one signal.

use std::fmt;
use std::str::FromStr;

use piecework_api::quantity::{Quantity, canonical};

use super::signal::{Observations, Observed, Signal};

/// When nothing is said. Memory as upstream. Of disks less than upstream's shares (10 and 15 percent): a developer's disk of a terabyte
/// that is 90 percent full is no reason to end Jobs. Of process numbers, where upstream has no threshold, the share that Pods cannot take.
pub const DEFAULT: &str =
    "memory.available<100Mi,nodefs.available<2%,nodefs.inodesFree<1%,imagefs.available<2%,imagefs.inodesFree<1%,pid.available<10%";

const NANO: i128 = 1_000_000_000;

/// The least that has to be left.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Least {
    Amount(i64),
    /// Billionths of a percent of the capacity.
    Percent(i128),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Threshold {
    pub signal: Signal,
    least: Least,
    /// As it was written, in canonical form.
    text: String,
}

/// At most one for each signal, in the order of signals. Empty: nobody is ever evicted for pressure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Thresholds(Vec<Threshold>);

impl Default for Thresholds {
    fn default() -> Self {
        DEFAULT.parse().expect("the default is written as it should be, which a test shows")
    }
}

impl Threshold {
    /// The amount that this capacity asks for.
    pub fn amount(&self, capacity: i64) -> i64 {
        match self.least {
            Least::Amount(amount) => amount,
            Least::Percent(share) => i64::try_from(i128::from(capacity) * share / (100 * NANO)).unwrap_or(i64::MAX),
        }
    }

    pub fn met(&self, observed: Observed) -> bool {
        observed.available < self.amount(observed.capacity)
    }
}

impl Thresholds {
    /// Those below which the machine has fallen, with what it has.
    pub fn met<'a>(&'a self, observations: &'a Observations) -> impl Iterator<Item = (&'a Threshold, Observed)> {
        self.0
            .iter()
            .filter_map(|threshold| Some((threshold, *observations.get(&threshold.signal)?)))
            .filter(|(threshold, observed)| threshold.met(*observed))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// An invalid list of eviction thresholds.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// An entry has no `<`.
    #[error("{0:?} is not SIGNAL<QUANTITY, such as memory.available<100Mi")]
    Malformed(String),
    /// An entry names an unknown signal.
    #[error("unsupported eviction signal {:?}: it is one of {}", .0, Signal::ALL.map(|signal| signal.name()).join(", "))]
    UnsupportedSignal(String),
    /// Two entries name the same signal.
    #[error("duplicate eviction threshold specified for {}", .0.name())]
    DuplicateSignal(Signal),
    /// A value is neither a percentage nor a non-negative quantity.
    #[error("{}: {reason}", .signal.name())]
    InvalidValue { signal: Signal, reason: String },
}

impl FromStr for Thresholds {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let mut all: Vec<Threshold> = Vec::new();
        for statement in text.split(',').map(str::trim).filter(|statement| !statement.is_empty()) {
            let (name, value) = statement.split_once('<').ok_or_else(|| ParseError::Malformed(statement.to_owned()))?;
            let signal = Signal::ALL.into_iter().find(|signal| signal.name() == name.trim());
            let signal = signal.ok_or_else(|| ParseError::UnsupportedSignal(name.trim().to_owned()))?;
            if all.iter().any(|threshold| threshold.signal == signal) {
                return Err(ParseError::DuplicateSignal(signal));
            }
            let minimum = least(value.trim()).map_err(|reason| ParseError::InvalidValue { signal, reason })?;
            all.extend(minimum.map(|(least, text)| Threshold { signal, least, text }));
        }
        all.sort_by_key(|threshold| threshold.signal);
        Ok(Thresholds(all))
    }
}

/// None: a share of nothing, which never is reached, or of everything, which cannot be meant; upstream takes both as none.
fn least(text: &str) -> Result<Option<(Least, String)>, String> {
    if let Some(number) = text.strip_suffix('%') {
        let share = Quantity::parse(number).map_err(|_| format!("{text:?} is not a percentage"))?;
        if share.negative() || share > Quantity::from_value(100) {
            return Err(format!("{text:?} is not a percentage from 0 to 100"));
        }
        let none = share == Quantity::default() || share == Quantity::from_value(100);
        return Ok((!none).then(|| (Least::Percent(share.nano), text.to_owned())));
    }
    let quantity = Quantity::parse(text).map_err(|error| error.to_string())?;
    if quantity.negative() {
        return Err(format!("{text:?} is negative"));
    }
    Ok(Some((Least::Amount(quantity.value()), canonical(text).map_err(|error| error.to_string())?)))
}

impl fmt::Display for Thresholds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all: Vec<String> = self.0.iter().map(|threshold| format!("{}<{}", threshold.signal.name(), threshold.text)).collect();
        f.write_str(&all.join(","))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn thresholds_are_read_and_written() {
        assert_eq!(Thresholds::default().to_string(), DEFAULT);
        let cases = [
            ("", ""),
            ("pid.available<1000, memory.available<1024Mi", "memory.available<1Gi,pid.available<1k"),
            ("nodefs.available<7.5%", "nodefs.available<7.5%"),
            ("nodefs.available<0%,imagefs.available<100%", ""),
        ];
        for (text, wanted) in cases {
            let read: Thresholds = text.parse().unwrap();
            assert_eq!(read.to_string().replace("pid.available<1000", "pid.available<1k"), wanted, "{text}");
            assert_eq!(read.is_empty(), wanted.is_empty());
        }
        let wrong = [
            ("memory.available=1", "is not SIGNAL<QUANTITY"),
            ("memory<1", "unsupported eviction signal \"memory\""),
            ("memory.available<1,memory.available<2", "duplicate eviction threshold"),
            ("memory.available<-1", "negative"),
            ("memory.available<101%", "from 0 to 100"),
            ("memory.available<x%", "not a percentage"),
            ("memory.available<x", "quantities must match"),
        ];
        for (text, why) in wrong {
            let error = text.parse::<Thresholds>().unwrap_err().to_string();
            assert!(error.contains(why), "{text}: {error}");
        }
    }

    #[test]
    fn less_than_the_least_is_too_little() {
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
            let observations = Observations::from([(threshold.signal, Observed { available, capacity })]);
            assert_eq!(thresholds.met(&observations).count() == 1, met, "{text} {available}");
            assert_eq!(thresholds.met(&Observations::new()).count(), 0, "what cannot be read is not scarce");
        }
    }
}

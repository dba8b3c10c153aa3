//! A linearizability checker for a single register.
//!
//! Every value must be written only once. This allows the zone algorithm of Gibbons and Korach
//! ("Testing Shared Memories", 1997), which needs one sort instead of a search over orderings.

use std::{collections::BTreeMap, time::Duration};

/// A read or write of the register, whose initial value is 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Read(u64),
    Write(u64),
}

/// One request. All times come from the same clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Operation {
    pub access: Access,
    pub sent_at: Duration,
    /// `None` if no response arrived. Such a write may take effect at any later time, or never.
    pub completed_at: Option<Duration>,
}

/// The interval between the first response and the last request that involve a value.
#[derive(Debug, Clone, Copy)]
struct Zone {
    value: u64,
    first_response: Duration,
    last_request: Duration,
    written_from: Option<Duration>,
}

impl Zone {
    /// Returns whether the register must have held the value throughout the zone. Otherwise it held
    /// it at some instant within the zone.
    fn is_forward(&self) -> bool {
        self.first_response < self.last_request
    }

    fn bounds(&self) -> (Duration, Duration) {
        (self.first_response.min(self.last_request), self.first_response.max(self.last_request))
    }
}

/// Checks that a history is linearizable.
///
/// # Errors
///
/// Describes the values that conflict.
pub fn check(history: &[Operation]) -> Result<(), String> {
    let zones = build_zones(history)?;
    let (mut forward, backward): (Vec<Zone>, Vec<Zone>) =
        zones.into_iter().partition(Zone::is_forward);
    forward.sort_by_key(|zone| zone.first_response);
    for pair in forward.windows(2) {
        if pair[1].first_response < pair[0].last_request {
            return Err(format!(
                "{} was observed both before and after {}: {:?}",
                pair[0].value, pair[1].value, pair
            ));
        }
    }
    for inner in backward {
        let (from, to) = inner.bounds();
        let before = forward.partition_point(|zone| zone.first_response < from);
        if let Some(outer) = before
            .checked_sub(1)
            .map(|index| forward[index])
            .filter(|outer| to < outer.last_request)
        {
            return Err(format!(
                "{} was observed while the register held {}: {inner:?} in {outer:?}",
                inner.value, outer.value
            ));
        }
    }
    Ok(())
}

/// Builds one zone per value. An unacknowledged write that was never read may not have happened, so
/// it has no zone.
fn build_zones(history: &[Operation]) -> Result<Vec<Zone>, String> {
    let start = Zone {
        value: 0,
        first_response: Duration::ZERO,
        last_request: Duration::ZERO,
        written_from: Some(Duration::ZERO),
    };
    let mut zones = BTreeMap::from([(0, start)]);
    for operation in history {
        let (value, written_from) = match operation.access {
            Access::Read(value) => (value, None),
            Access::Write(value) => (value, Some(operation.sent_at)),
        };
        let completed_at = operation.completed_at.unwrap_or(Duration::MAX);
        let zone = zones.entry(value).or_insert(Zone {
            value,
            first_response: completed_at,
            last_request: operation.sent_at,
            written_from,
        });
        if zone.written_from.is_some()
            && written_from.is_some()
            && zone.written_from != written_from
        {
            return Err(format!("{value} was written twice: this history cannot be checked"));
        }
        zone.first_response = zone.first_response.min(completed_at);
        zone.last_request = zone.last_request.max(operation.sent_at);
        zone.written_from = zone.written_from.or(written_from);
    }
    zones.retain(|_, zone| zone.first_response != Duration::MAX);
    for zone in zones.values() {
        match zone.written_from {
            None => return Err(format!("{} was read but never written", zone.value)),
            Some(from) if zone.first_response < from => {
                return Err(format!("{} was read before it was written: {zone:?}", zone.value));
            }
            Some(_) => {}
        }
    }
    Ok(zones.into_values().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a history. `r1 2-3` reads 1, sent at 2 and completed at 3. `w1 2-` gets no response.
    fn parse_history(text: &str) -> Vec<Operation> {
        let operation = |text: &str| {
            let (access, times) = text.trim().split_once(' ').unwrap();
            let value = access[1..].parse().unwrap();
            let (sent_at, completed_at) = times.split_once('-').unwrap();
            Operation {
                access: if access.starts_with('r') {
                    Access::Read(value)
                } else {
                    Access::Write(value)
                },
                sent_at: Duration::from_secs(sent_at.parse().unwrap()),
                completed_at: completed_at.parse().ok().map(Duration::from_secs),
            }
        };
        text.split(',').map(operation).collect()
    }

    #[test]
    fn classifies_histories() {
        let rows = [
            ("w1 1-2, r1 3-4", true),
            ("r0 1-2, w1 3-4, r1 5-6", true),
            // Concurrent operations may take effect in any order.
            ("w1 1-9, r0 2-3, r1 4-5", true),
            ("w1 1-4, w2 2-5, r1 6-7", true),
            ("w1 1-4, w2 2-5, r2 6-7", true),
            // Stale reads.
            ("w1 1-2, r0 3-4", false),
            ("w1 1-9, r1 2-3, r0 4-5", false),
            ("w1 1-2, w2 3-4, r1 5-6", false),
            ("w1 1-2, w2 3-4, r2 5-6, r1 7-8", false),
            // Two readers that disagree about the order.
            ("w1 1-9, w2 1-9, r1 2-3, r2 4-5, r1 6-7", false),
            ("w1 1-9, w2 1-9, r1 2-3, r2 4-5, r2 6-7", true),
            // An unacknowledged write may take effect at any time or never, but cannot be undone
            // once read.
            ("w1 1-, r0 2-3", true),
            ("w1 1-, r0 2-3, r1 4-5", true),
            ("w1 1-, r1 2-3, r0 4-5", false),
            ("r1 1-2, w1 3-4", false),
            ("r7 1-2", false),
        ];
        for (text, linearizable) in rows {
            assert_eq!(
                check(&parse_history(text)).is_ok(),
                linearizable,
                "{text}: {:?}",
                check(&parse_history(text))
            );
        }
    }

    /// The reference checker, which tries every ordering.
    fn search(register: u64, remaining: &[Operation]) -> bool {
        let has_completed = remaining.iter().any(|operation| operation.completed_at.is_some());
        !has_completed
            || remaining.iter().enumerate().any(|(index, next)| {
                let may_go_first = remaining.iter().all(|other| {
                    other.completed_at.is_none_or(|completed_at| next.sent_at <= completed_at)
                });
                let rest = [&remaining[..index], &remaining[index + 1..]].concat();
                may_go_first
                    && match next.access {
                        Access::Read(value) => value == register && search(register, &rest),
                        Access::Write(value) => search(value, &rest),
                    }
            })
    }

    #[test]
    fn agrees_with_exhaustive_search() {
        let mut seen = [0, 0];
        for seed in 0..4000 {
            let mut random = crate::random::Random::new(seed, "registers", 0);
            let history: Vec<Operation> = (1..=random.between(2, 6))
                .map(|number| {
                    // Use distinct times, because the two checkers may break ties differently.
                    let sent_at = random.between(0, 20) * 100 + number;
                    let completed_at = sent_at + random.between(0, 8) * 100 + 10 + number;
                    let write = random.chance(400);
                    Operation {
                        access: if write {
                            Access::Write(number)
                        } else {
                            Access::Read(random.between(0, 6))
                        },
                        sent_at: Duration::from_millis(sent_at + 1000),
                        completed_at: (!write || random.chance(800))
                            .then(|| Duration::from_millis(completed_at + 1000)),
                    }
                })
                .collect();
            let expected = search(0, &history);
            seen[usize::from(expected)] += 1;
            assert_eq!(
                check(&history).is_ok(),
                expected,
                "seed {seed}: {history:?}, {:?}",
                check(&history)
            );
        }
        assert!(seen.iter().all(|count| *count > 200), "too few cases of one outcome: {seen:?}");
    }
}

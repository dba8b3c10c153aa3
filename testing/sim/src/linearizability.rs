//! Whether what several clients saw of one register could have happened one thing after the other (linearizability).
//!
//! In: reads and writes with the times of their requests and answers; every value is written once. Out: the two values that contradict each
//! other.
//! Never: a search through orders: with distinct values the zones of Gibbons and Korach ("Testing Shared Memories", 1997) decide it after
//! one sort.

use std::{collections::BTreeMap, time::Duration};

/// What one request did to the register, or saw in it. 0 is the value that it has from the start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deed {
    Read(u64),
    Write(u64),
}

/// One request. Times are of one clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Operation {
    pub deed: Deed,
    pub asked: Duration,
    /// `None`: no answer came, so a write may have happened at any later time, or never.
    pub answered: Option<Duration>,
}

/// The time of a value: between its first answer and its last request the register had it.
#[derive(Debug, Clone, Copy)]
struct Zone {
    value: u64,
    first_answer: Duration,
    last_request: Duration,
    written_from: Option<Duration>,
}

impl Zone {
    /// Whether the register certainly had the value from the first answer to the last request; else it had it for a moment between them.
    fn lasting(&self) -> bool {
        self.first_answer < self.last_request
    }

    fn ends(&self) -> (Duration, Duration) {
        (self.first_answer.min(self.last_request), self.first_answer.max(self.last_request))
    }
}

/// `Err` says which values contradict each other, and how.
pub fn check(history: &[Operation]) -> Result<(), String> {
    let zones = zones(history)?;
    let (mut lasting, moments): (Vec<Zone>, Vec<Zone>) = zones.into_iter().partition(Zone::lasting);
    lasting.sort_by_key(|zone| zone.first_answer);
    for pair in lasting.windows(2) {
        if pair[1].first_answer < pair[0].last_request {
            return Err(format!("{} was there both before and after {}: {:?}", pair[0].value, pair[1].value, pair));
        }
    }
    for moment in moments {
        let (from, to) = moment.ends();
        let before = lasting.partition_point(|zone| zone.first_answer < from);
        if let Some(around) = before.checked_sub(1).map(|index| lasting[index]).filter(|around| to < around.last_request) {
            return Err(format!("{} was there while {} was: {moment:?} in {around:?}", moment.value, around.value));
        }
    }
    Ok(())
}

/// By value. Writes that nobody saw and that got no answer may not have happened: they have no zone.
fn zones(history: &[Operation]) -> Result<Vec<Zone>, String> {
    let start = Zone { value: 0, first_answer: Duration::ZERO, last_request: Duration::ZERO, written_from: Some(Duration::ZERO) };
    let mut zones = BTreeMap::from([(0, start)]);
    for operation in history {
        let (value, written_from) = match operation.deed {
            Deed::Read(value) => (value, None),
            Deed::Write(value) => (value, Some(operation.asked)),
        };
        let answered = operation.answered.unwrap_or(Duration::MAX);
        let zone = zones.entry(value).or_insert(Zone { value, first_answer: answered, last_request: operation.asked, written_from });
        if zone.written_from.is_some() && written_from.is_some() && zone.written_from != written_from {
            return Err(format!("{value} was written twice: this history cannot be judged"));
        }
        zone.first_answer = zone.first_answer.min(answered);
        zone.last_request = zone.last_request.max(operation.asked);
        zone.written_from = zone.written_from.or(written_from);
    }
    zones.retain(|_, zone| zone.first_answer != Duration::MAX);
    for zone in zones.values() {
        match zone.written_from {
            None => return Err(format!("{} was read, and nobody wrote it", zone.value)),
            Some(from) if zone.first_answer < from => return Err(format!("{} was read before it was written: {zone:?}", zone.value)),
            Some(_) => {}
        }
    }
    Ok(zones.into_values().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `r1 2-3`: read 1, asked at 2, answered at 3; `w1 2-`: never answered.
    fn history(text: &str) -> Vec<Operation> {
        let operation = |text: &str| {
            let (deed, times) = text.trim().split_once(' ').unwrap();
            let value = deed[1..].parse().unwrap();
            let (asked, answered) = times.split_once('-').unwrap();
            Operation {
                deed: if deed.starts_with('r') { Deed::Read(value) } else { Deed::Write(value) },
                asked: Duration::from_secs(asked.parse().unwrap()),
                answered: answered.parse().ok().map(Duration::from_secs),
            }
        };
        text.split(',').map(operation).collect()
    }

    #[test]
    fn histories() {
        let rows = [
            ("w1 1-2, r1 3-4", true),
            ("r0 1-2, w1 3-4, r1 5-6", true),
            // At the same time any order will do.
            ("w1 1-9, r0 2-3, r1 4-5", true),
            ("w1 1-4, w2 2-5, r1 6-7", true),
            ("w1 1-4, w2 2-5, r2 6-7", true),
            // Stale: the old value after the new one was there.
            ("w1 1-2, r0 3-4", false),
            ("w1 1-9, r1 2-3, r0 4-5", false),
            ("w1 1-2, w2 3-4, r1 5-6", false),
            ("w1 1-2, w2 3-4, r2 5-6, r1 7-8", false),
            // Two readers that disagree about the order.
            ("w1 1-9, w2 1-9, r1 2-3, r2 4-5, r1 6-7", false),
            ("w1 1-9, w2 1-9, r1 2-3, r2 4-5, r2 6-7", true),
            // A lost answer: it may have happened, at once or late, or never; once seen it stays.
            ("w1 1-, r0 2-3", true),
            ("w1 1-, r0 2-3, r1 4-5", true),
            ("w1 1-, r1 2-3, r0 4-5", false),
            ("r1 1-2, w1 3-4", false),
            ("r7 1-2", false),
        ];
        for (text, linearizable) in rows {
            assert_eq!(check(&history(text)).is_ok(), linearizable, "{text}: {:?}", check(&history(text)));
        }
    }

    /// Every order of all operations: what the zones are compared with.
    fn search(register: u64, left: &[Operation]) -> bool {
        let must = left.iter().any(|operation| operation.answered.is_some());
        !must
            || left.iter().enumerate().any(|(index, next)| {
                let first = left.iter().all(|other| other.answered.is_none_or(|answered| next.asked <= answered));
                let rest = [&left[..index], &left[index + 1..]].concat();
                first
                    && match next.deed {
                        Deed::Read(value) => value == register && search(register, &rest),
                        Deed::Write(value) => search(value, &rest),
                    }
            })
    }

    #[test]
    fn as_a_search_through_all_orders_says() {
        let mut seen = [0, 0];
        for seed in 0..4000 {
            let mut random = crate::random::Random::of(seed, "registers", 0);
            let history: Vec<Operation> = (1..=random.between(2, 6))
                .map(|number| {
                    // Distinct times: at the same instant either order is right, and the two may choose differently.
                    let asked = random.between(0, 20) * 100 + number;
                    let answered = asked + random.between(0, 8) * 100 + 10 + number;
                    let write = random.chance(400);
                    Operation {
                        deed: if write { Deed::Write(number) } else { Deed::Read(random.between(0, 6)) },
                        asked: Duration::from_millis(asked + 1000),
                        answered: (!write || random.chance(800)).then(|| Duration::from_millis(answered + 1000)),
                    }
                })
                .collect();
            let expected = search(0, &history);
            seen[usize::from(expected)] += 1;
            assert_eq!(check(&history).is_ok(), expected, "seed {seed}: {history:?}, {:?}", check(&history));
        }
        assert!(seen.iter().all(|count| *count > 200), "{seen:?} compares too little");
    }
}

//! Divides usage among periods, taking it to be even between a row's start and end.

use std::collections::BTreeMap;

use jiff::Timestamp;

use super::{UsageReport, UsageRow};

/// The length of the shortest period.
pub const HOUR_SECONDS: i64 = 3600;
const DAY_SECONDS: i64 = 24 * HOUR_SECONDS;
/// How many days before today a report has by the hour.
const HOURLY_DAYS: i64 = 2;

impl UsageRow {
    /// Adds the amounts of `other`, and extends the period to cover it.
    pub fn absorb(&mut self, other: &UsageRow) {
        (self.start, self.end) = (self.start.min(other.start), self.end.max(other.end));
        for (totals, amounts) in
            [(&mut self.requested, &other.requested), (&mut self.used, &other.used)]
        {
            for (name, amount) in amounts {
                *totals.entry(name.clone()).or_default() += amount;
            }
        }
    }

    /// Splits the row at multiples of `length` seconds. Each part comes with the start of its
    /// period, in seconds since the epoch.
    pub fn split(&self, length: i64) -> impl Iterator<Item = (i64, UsageRow)> + '_ {
        let [first, last] = [self.start, self.end].map(|time| time.as_second().div_euclid(length));
        (first..=last).filter_map(move |number| {
            let start = number * length;
            let [from, to] = [start, start + length].map(Timestamp::from_second);
            Some((start, self.clip(from.ok()?, to.ok()?)?))
        })
    }

    fn clip(&self, from: Timestamp, to: Timestamp) -> Option<UsageRow> {
        let start = self.start.max(from);
        let end = self.end.min(to);
        if end <= start {
            return None;
        }
        let kept = end.duration_since(start).as_secs_f64();
        let whole = self.end.duration_since(self.start).as_secs_f64();
        let mut part = UsageRow { start, end, ..self.clone() };
        for amount in part.requested.values_mut().chain(part.used.values_mut()) {
            *amount = *amount * kept / whole;
        }
        Some(part)
    }
}

/// Sums rows of any length into a [`UsageReport`].
pub struct ReportBuilder {
    /// The start, the end and the period length of the daily and the hourly part.
    spans: [(Timestamp, Timestamp, i64); 2],
    rows: BTreeMap<(i64, String, String), UsageRow>,
}

impl ReportBuilder {
    /// Starts a report that leaves out everything before `since` and after `now`.
    pub fn new(since: Timestamp, now: Timestamp) -> Self {
        let midnight = (now.as_second().div_euclid(DAY_SECONDS) - HOURLY_DAYS) * DAY_SECONDS;
        let midnight = Timestamp::from_second(midnight).unwrap_or(Timestamp::MIN);
        let spans = [(since, midnight, DAY_SECONDS), (since.max(midnight), now, HOUR_SECONDS)];
        Self { spans, rows: BTreeMap::new() }
    }

    /// Adds the part of `row` that the report covers.
    pub fn add(&mut self, row: &UsageRow) {
        for (from, to, length) in self.spans {
            let Some(covered) = row.clip(from, to) else { continue };
            for (period, part) in covered.split(length) {
                let key = (period, part.namespace.clone(), part.user.clone());
                self.rows.entry(key).and_modify(|total| total.absorb(&part)).or_insert(part);
            }
        }
    }

    /// Returns the report.
    pub fn finish(self) -> UsageReport {
        UsageReport { items: self.rows.into_values().collect() }
    }
}

//! The recorded usage, summed by day.

use std::collections::BTreeMap;

use axum::{
    Json,
    extract::{Query, State, rejection::QueryRejection},
};
use jiff::Timestamp;
use piecework_batch_api::usage::{ResourceSeconds, UsageRow, is_gpu};
use serde::{Deserialize, Serialize};

use crate::{ApiError, Gateway};

const GIBIBYTE: f64 = (1u64 << 30) as f64;

#[derive(Deserialize)]
pub(super) struct UsageQuery {
    since: Timestamp,
}

/// GET /usage?since=TIME returns these, oldest first. A day is a date in UTC.
#[derive(Default, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct DailyUsage {
    day: String,
    namespace: String,
    user: String,
    requested: ResourceHours,
    used: ResourceHours,
}

/// Core hours, GiB hours and GPU hours. Each is `null` unless something was recorded.
#[derive(Default, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
struct ResourceHours {
    cpu: Option<f64>,
    memory: Option<f64>,
    gpu: Option<f64>,
}

impl ResourceHours {
    fn add_seconds(&mut self, amounts: &ResourceSeconds) {
        for (resource, seconds) in amounts {
            let hours = seconds / 3600.0;
            match resource.as_str() {
                "cpu" => *self.cpu.get_or_insert(0.0) += hours,
                "memory" => *self.memory.get_or_insert(0.0) += hours / GIBIBYTE,
                name if is_gpu(name) => *self.gpu.get_or_insert(0.0) += hours,
                _ => {}
            }
        }
    }
}

pub(super) async fn list_usage(
    State(gateway): State<Gateway>,
    query: Result<Query<UsageQuery>, QueryRejection>,
) -> Result<Json<Vec<DailyUsage>>, ApiError> {
    let Query(query) = query.map_err(|error| ApiError::bad_request(error.body_text()))?;
    let report = piecework_jobs::state::usage::fetch(&gateway.api(), query.since, None).await?;
    Ok(Json(sum_by_day(report.items)))
}

fn sum_by_day(rows: Vec<UsageRow>) -> Vec<DailyUsage> {
    let mut days: BTreeMap<(String, String, String), DailyUsage> = BTreeMap::new();
    for row in rows {
        let key = (row.start.strftime("%F").to_string(), row.namespace, row.user);
        let total = days.entry(key).or_default();
        total.requested.add_seconds(&row.requested);
        total.used.add_seconds(&row.used);
    }
    days.into_iter()
        .map(|((day, namespace, user), total)| DailyUsage { day, namespace, user, ..total })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_the_gpus_of_all_vendors_by_day() {
        let rows = [(0, "a.io/gpu"), (23, "b.io/gpu"), (23, "c.io/fpga"), (24, "a.io/gpu")];
        let rows = rows.map(|(hour, resource)| UsageRow {
            start: Timestamp::from_second(hour * 3600).unwrap(),
            requested: [(resource.to_owned(), 1800.0)].into(),
            ..UsageRow::default()
        });
        let days = sum_by_day(rows.into());
        let hours = Vec::from_iter(days.iter().map(|usage| (&*usage.day, usage.requested.gpu)));
        assert_eq!(hours, [("1970-01-01", Some(1.0)), ("1970-01-02", Some(0.5))]);
        assert_eq!(days[0].used.cpu, None);
    }
}

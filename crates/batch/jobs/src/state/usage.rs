//! A typed client for the usage API (docs/spec/usage.md).

use jiff::Timestamp;
use piecework_batch_api::usage::{
    PATH, UsageReport,
    storage::{self, StorageReport},
};
use piecework_client::untyped::{ApiClient, Failure, append_query};

/// Returns the usage of all namespaces from `since` to `until`, or else to the present.
///
/// # Errors
///
/// Fails if the request fails, with a 403 or 404 if the server records no usage.
pub async fn fetch(
    client: &ApiClient,
    since: Timestamp,
    until: Option<Timestamp>,
) -> Result<UsageReport, Failure> {
    let until = until.map(|time| time.to_string()).unwrap_or_default();
    let path = append_query(PATH, &[("since", &since.to_string()), ("until", &until)]);
    let report = client.get(&path).await?;
    serde_json::from_value(report)
        .map_err(|error| Failure::Connection(format!("invalid usage response: {error}")))
}

/// Returns the storage of the team's members. It is empty if the caller may not read it.
///
/// # Errors
///
/// Fails if the request fails for another reason.
pub async fn fetch_storage(client: &ApiClient) -> Result<StorageReport, Failure> {
    match client.get(storage::PATH).await {
        Err(failure) if matches!(failure.code(), 403 | 404) => Ok(StorageReport::default()),
        report => serde_json::from_value(report?)
            .map_err(|error| Failure::Connection(format!("invalid storage response: {error}"))),
    }
}

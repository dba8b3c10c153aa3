//! A typed client for the usage API (docs/spec/usage.md).

use jiff::Timestamp;
use piecework_api::usage::{PATH, UsageReport};
use piecework_client::untyped::{ApiClient, Failure, append_query};

/// Returns the usage of all namespaces from `since` until now.
///
/// # Errors
///
/// Fails if the request fails, with a 403 or 404 if the server records no usage.
pub async fn fetch(client: &ApiClient, since: Timestamp) -> Result<UsageReport, Failure> {
    let report = client.get(&append_query(PATH, &[("since", &since.to_string())])).await?;
    serde_json::from_value(report)
        .map_err(|error| Failure::Connection(format!("invalid usage response: {error}")))
}

//! Describes the optional parts of a view that could not be read.

use http::StatusCode;
use serde::Serialize;

use crate::ApiError;

/// Sentences that say what is missing from a view.
#[derive(Clone, Debug, Default, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub struct Warnings(pub Vec<String>);

impl Warnings {
    /// Adds a warning unless it is already present.
    pub fn add(&mut self, warning: impl Into<String>) {
        let warning = warning.into();
        if !self.0.contains(&warning) {
            self.0.push(warning);
        }
    }

    /// Reports that reading `what` failed.
    pub fn add_failure(&mut self, what: &str, error: &ApiError) {
        self.add(match error.status {
            StatusCode::FORBIDDEN => format!("You do not have permission to read {what}."),
            StatusCode::NOT_FOUND => format!("The server does not provide {what}."),
            _ => format!("Could not read {what}: {}", error.message),
        });
    }

    /// Returns the value, or else reports the failure and returns the default.
    pub fn recover<T: Default>(&mut self, what: &str, result: Result<T, ApiError>) -> T {
        result.inspect_err(|error| self.add_failure(what, error)).unwrap_or_default()
    }

    /// Reports that the history is unreadable. `None` means that the server keeps none.
    pub fn add_history_failure(&mut self, error: Option<ApiError>) {
        match error {
            None => {
                self.add("The server keeps no history, so deleted Jobs and Pods are not shown.")
            }
            Some(error) if error.status == StatusCode::NOT_FOUND => {
                self.add("The history has no record of this Job, so deleted Pods are not shown.");
            }
            Some(error) => self.add_failure("the history", &error),
        }
    }
}

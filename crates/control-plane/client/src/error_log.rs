//! Formatting and deduplication of API errors for logs.

use std::{collections::VecDeque, fmt::Display};

use parking_lot::Mutex;

/// Formats an error without the `Status` debug dump that `kube` appends.
pub fn format_api_error(error: &impl Display) -> String {
    let text = error.to_string();
    text.split(" (Status {")
        .next()
        .unwrap_or(&text)
        .replace("ApiError: ", "")
        .replace("ServiceError: ", "")
}

/// Returns `true` for Conflict and NotFound errors, which usually mean that a cache is stale.
/// `line` must come from [`format_api_error`].
pub fn is_stale_cache_error(line: &str) -> bool {
    line.ends_with(": Conflict") || line.ends_with(": NotFound")
}

/// The number of distinct messages to remember.
const MAX_RECENT_ERRORS: usize = 100;

/// Recently logged errors, so that retries do not repeat the same message.
#[derive(Default)]
pub struct RecentErrors(Mutex<VecDeque<String>>);

impl RecentErrors {
    /// Creates an empty set.
    pub const fn new() -> Self {
        RecentErrors(Mutex::new(VecDeque::new()))
    }

    /// Records `line` and returns `true` if it was not seen recently.
    pub fn insert(&self, line: &str) -> bool {
        let mut lines = self.0.lock();
        if lines.iter().any(|recent| recent == line) {
            return false;
        }
        if lines.len() >= MAX_RECENT_ERRORS {
            lines.pop_front();
        }
        lines.push_back(line.to_owned());
        true
    }
}

#[cfg(test)]
mod tests {
    use kube::core::Status;

    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("create Pods: {0}")]
    struct Outer(#[source] kube::Error);

    #[test]
    fn formats_classifies_and_deduplicates_errors() {
        let api_error = |code, reason| {
            Outer(kube::Error::Api(
                Status::failure("quota exceeded", reason).with_code(code).boxed(),
            ))
        };
        assert_eq!(
            format_api_error(&api_error(403, "Forbidden")),
            "create Pods: quota exceeded: Forbidden"
        );
        assert_eq!(format_api_error(&"something else"), "something else");
        for (reason, expected) in [("Conflict", true), ("NotFound", true), ("Forbidden", false)] {
            assert_eq!(
                is_stale_cache_error(&format_api_error(&api_error(400, reason))),
                expected,
                "{reason}"
            );
        }
        let recent = RecentErrors::new();
        assert_eq!(
            ["a", "a", "b", "a"].map(|line| recent.insert(line)),
            [true, false, true, false]
        );
    }
}

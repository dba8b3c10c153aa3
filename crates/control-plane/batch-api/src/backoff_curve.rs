//! Annotations that customize a Job's initial and maximum retry delay (docs/reference/compat.md).
//!
//! The defaults are defined by the Job controller.

use jiff::SignedDuration;
use piecework_api::{duration, status::FieldError};
use piecework_json::Value;

/// Delay after the first failure. It doubles with each further failure.
pub const BASE_ANNOTATION: &str = "piecework.dev/backoff-base";
/// Maximum delay. If it is below the base, every delay equals the cap.
pub const CAP_ANNOTATION: &str = "piecework.dev/backoff-cap";

/// Validation message for an invalid delay.
pub const INVALID_DELAY_MESSAGE: &str =
    "must be a duration above zero, such as 500ms, 10s, 6m or 1h30m";

/// Parses a delay. Returns `None` if it is malformed or not positive.
pub fn parse_delay(text: &str) -> Option<SignedDuration> {
    duration::parse(text).filter(SignedDuration::is_positive)
}

/// Checks that the back-off annotations are positive durations.
pub(crate) fn validate_annotations(metadata: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for name in [BASE_ANNOTATION, CAP_ANNOTATION] {
        if let Some(text) = metadata["annotations"][name].as_str()
            && parse_delay(text).is_none()
        {
            errors.push(FieldError::invalid(
                format!("{path}.annotations[{name}]"),
                text,
                INVALID_DELAY_MESSAGE,
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_delays() {
        for (text, milliseconds) in
            [("500ms", 500), ("10s", 10_000), ("1h30m", 5_400_000), ("1.5s", 1500), ("0s1ms", 1)]
        {
            assert_eq!(
                parse_delay(text),
                Some(SignedDuration::from_millis(milliseconds)),
                "{text}"
            );
        }
        for text in ["", "0", "0s", "0ms", "-1s", "10", "1d", "tens"] {
            assert_eq!(parse_delay(text), None, "{text}");
        }
    }
}

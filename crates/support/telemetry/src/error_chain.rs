//! Formats an error and its sources on one line, because the outer message is often just "client
//! error".
//!
//! Sources that an outer message already quotes are skipped.

use std::error::Error;

/// Formats the error and its sources, outermost first.
pub fn format_error_chain(error: &dyn Error) -> String {
    append_sources(error.to_string(), error.source())
}

/// Appends `cause` and its sources to a custom message.
pub fn append_sources(mut text: String, mut cause: Option<&(dyn Error + 'static)>) -> String {
    while let Some(error) = cause {
        let message = error.to_string();
        if text.is_empty() {
            text = message;
        } else if !text.contains(&message) {
            text = format!("{text}: {message}");
        }
        cause = error.source();
    }
    // kube adds this once for each client that wraps another.
    text.replace("ServiceError: ", "").replace('\n', " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct TestError(&'static str, Option<Box<TestError>>);

    impl std::fmt::Display for TestError {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str(self.0)
        }
    }

    impl Error for TestError {
        fn source(&self) -> Option<&(dyn Error + 'static)> {
            self.1.as_deref().map(|cause| cause as &(dyn Error + 'static))
        }
    }

    #[test]
    fn omits_repeated_messages() {
        // (messages from outermost to innermost, expected line)
        let rows: [(&[&'static str], &str); 6] = [
            (&["client error", "refused"], "client error: refused"),
            (&["client error: refused", "refused"], "client error: refused"),
            (&["client error", "connect: refused", "refused"], "client error: connect: refused"),
            (&["", "refused", ""], "refused"),
            (&["ServiceError: ServiceError: reset", "ServiceError: reset"], "reset"),
            (&["two\nlines"], "two lines"),
        ];
        for (messages, line) in rows {
            let error = messages
                .iter()
                .rev()
                .fold(None, |cause, text| Some(Box::new(TestError(text, cause))));
            assert_eq!(error.map(|error| format_error_chain(&*error)).as_deref(), Some(line));
        }
    }
}

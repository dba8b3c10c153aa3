//! What an error says together with what caused it: the outer text alone is often only "client error".
//!
//! In: an error. Out: one line. Never: the same words twice, as when the outer error quotes its cause.

use std::error::Error;

/// The error and its causes, the outermost first.
pub fn format_error_chain(error: &dyn Error) -> String {
    append_sources(error.to_string(), error.source())
}

/// The same for an error that `text` tells better than its own words; `cause` is what it came from.
pub fn append_sources(mut text: String, mut cause: Option<&(dyn Error + 'static)>) -> String {
    while let Some(error) = cause {
        let words = error.to_string();
        if text.is_empty() {
            text = words;
        } else if !text.contains(&words) {
            text = format!("{text}: {words}");
        }
        cause = error.source();
    }
    text.replace('\n', " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct Told(&'static str, Option<Box<Told>>);

    impl std::fmt::Display for Told {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str(self.0)
        }
    }

    impl Error for Told {
        fn source(&self) -> Option<&(dyn Error + 'static)> {
            self.1.as_deref().map(|cause| cause as &(dyn Error + 'static))
        }
    }

    #[test]
    fn each_cause_is_told_once() {
        // (texts from the outermost to the innermost, the line)
        let rows: [(&[&'static str], &str); 5] = [
            (&["client error", "refused"], "client error: refused"),
            (&["client error: refused", "refused"], "client error: refused"),
            (&["client error", "connect: refused", "refused"], "client error: connect: refused"),
            (&["", "refused", ""], "refused"),
            (&["two\nlines"], "two lines"),
        ];
        for (texts, line) in rows {
            let error = texts.iter().rev().fold(None, |cause, text| Some(Box::new(Told(text, cause))));
            assert_eq!(error.map(|error| format_error_chain(&*error)).as_deref(), Some(line));
        }
    }
}

//! Failed requests as people read them.
//!
//! In: an error of `kube`, or one whose text has it. Out: one line, and whether anybody has to read it. Never: the whole Status as Rust
//! prints it, which `kube` puts behind the server's own words.

use std::{
    collections::VecDeque,
    fmt::Display,
    sync::{Mutex, PoisonError},
};

/// The server's words.
pub fn plain(error: &impl Display) -> String {
    let text = error.to_string();
    text.split(" (Status {").next().unwrap_or(&text).replace("ApiError: ", "")
}

/// Whether that is no more than a cache that is behind: the object had changed, or was gone, and the next try knows more. `line`: of
/// `plain`, which ends with the reason.
pub fn is_ordinary(line: &str) -> bool {
    line.ends_with(": Conflict") || line.ends_with(": NotFound")
}

/// Lines that are remembered; beyond that the oldest is news again.
const TOLD_LINES: usize = 100;

/// What was told lately: the same fault is told once, however often something is tried again.
#[derive(Default)]
pub struct Told(Mutex<VecDeque<String>>);

impl Told {
    pub const fn nothing() -> Self {
        Told(Mutex::new(VecDeque::new()))
    }

    /// Remembers the line. False: it was told already.
    pub fn is_news(&self, line: &str) -> bool {
        let mut lines = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if lines.iter().any(|told| told == line) {
            return false;
        }
        if lines.len() >= TOLD_LINES {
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
    fn only_the_words_of_the_server() {
        let refused = |code, reason| Outer(kube::Error::Api(Status::failure("no room", reason).with_code(code).boxed()));
        assert_eq!(plain(&refused(403, "Forbidden")), "create Pods: no room: Forbidden");
        assert_eq!(plain(&"something else"), "something else");
        for (reason, ordinary) in [("Conflict", true), ("NotFound", true), ("Forbidden", false)] {
            assert_eq!(is_ordinary(&plain(&refused(400, reason))), ordinary, "{reason}");
        }
        let told = Told::nothing();
        assert_eq!(["a", "a", "b", "a"].map(|line| told.is_news(line)), [true, false, true, false]);
    }
}

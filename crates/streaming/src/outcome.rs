//! The last word of a remote command: a `metav1.Status` on the error stream (spec/api.md 4.7).
//!
//! In: how the command ended. Out: the JSON that clients take exit codes from, and the reverse. Never: I/O.

use serde_json::Value;

use crate::error::ExitError;

/// How a remote command ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// It ran and ended with this code; an attached container counts as 0.
    Exited { code: i32, command: Vec<String> },
    /// It could not be run, or its end is not known.
    Failed(String),
}

impl Outcome {
    /// Content of the error stream, its fields in upstream's order.
    pub fn status(&self) -> Vec<u8> {
        let quoted = |text: &str| Value::from(text).to_string();
        let rest = match self {
            Outcome::Exited { code: 0, .. } => return br#"{"metadata":{},"status":"Success"}"#.to_vec(),
            Outcome::Exited { code, .. } => {
                format!(r#""reason":"NonZeroExitCode","details":{{"causes":[{{"reason":"ExitCode","message":"{code}"}}]}}"#)
            }
            Outcome::Failed(why) => {
                format!(r#""reason":"InternalError","details":{{"causes":[{{"message":{}}}]}},"code":500"#, quoted(why))
            }
        };
        format!(r#"{{"metadata":{{}},"status":"Failure","message":{},{rest}}}"#, quoted(&self.message())).into_bytes()
    }

    /// The same for protocols from before there was a Status.
    pub fn text(&self) -> Vec<u8> {
        self.message().into_bytes()
    }

    /// What went wrong; empty when nothing did.
    fn message(&self) -> String {
        match self {
            Outcome::Exited { code: 0, .. } => String::new(),
            Outcome::Exited { code, command } => {
                format!("command terminated with non-zero exit code: error executing command [{}], exit code {code}", command.join(" "))
            }
            Outcome::Failed(why) => format!("Internal error occurred: {why}"),
        }
    }
}

/// The exit code that another server's last word tells.
///
/// # Errors
/// Its message, when the command could not be run; what is odd, when it is no last word.
pub fn exit_code(last_word: &[u8]) -> Result<i32, ExitError> {
    let Ok(status) = serde_json::from_slice::<Value>(last_word) else {
        return Err(match last_word {
            [] => ExitError::Disconnected,
            text => ExitError::Remote(String::from_utf8_lossy(text).into_owned()),
        });
    };
    if status["status"] == "Success" {
        return Ok(0);
    }
    let causes = status["details"]["causes"].as_array().map(Vec::as_slice).unwrap_or_default();
    let told = causes.iter().find(|cause| cause["reason"] == "ExitCode").and_then(|cause| cause["message"].as_str()?.parse().ok());
    told.filter(|_| status["reason"] == "NonZeroExitCode")
        .ok_or_else(|| ExitError::Remote(status["message"].as_str().unwrap_or("it failed without a message").to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statuses() {
        let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
        let cases = [
            (Outcome::Exited { code: 0, command: words(&["x"]) }, r#"{"metadata":{},"status":"Success"}"#),
            (
                Outcome::Exited { code: 3, command: words(&["sh", "-c", "exit 3"]) },
                concat!(
                    r#"{"metadata":{},"status":"Failure","message":"command terminated with non-zero exit code: error executing command "#,
                    r#"[sh -c exit 3], exit code 3","reason":"NonZeroExitCode","details":{"causes":[{"reason":"ExitCode","message":"3"}]}}"#
                ),
            ),
            (
                Outcome::Failed("no".into()),
                concat!(
                    r#"{"metadata":{},"status":"Failure","message":"Internal error occurred: no","reason":"InternalError","#,
                    r#""details":{"causes":[{"message":"no"}]},"code":500}"#
                ),
            ),
        ];
        for (outcome, expected) in cases {
            assert_eq!(String::from_utf8_lossy(&outcome.status()), expected);
            let read = match &outcome {
                Outcome::Exited { code, .. } => Ok(*code),
                Outcome::Failed(why) => Err(ExitError::Remote(format!("Internal error occurred: {why}"))),
            };
            assert_eq!(exit_code(expected.as_bytes()), read);
        }
        assert_eq!(exit_code(b"no such container"), Err(ExitError::Remote("no such container".into())));
        assert!(exit_code(b"").is_err() && exit_code(b"{}").is_err());
    }
}

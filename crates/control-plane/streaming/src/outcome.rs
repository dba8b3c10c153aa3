//! Encodes and parses the final status of a remote command, a `metav1.Status` on the error stream
//! (spec/api.md 4.7).

use serde_json::Value;

use crate::error::ExitError;

/// The result of a remote command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommandOutcome {
    /// The command exited with this code. Attach always reports 0.
    Exited { code: i32, command: Vec<String> },
    /// The command could not be started, or its result is unknown.
    Failed(String),
}

impl CommandOutcome {
    /// Encodes the outcome as a `Status`, with the fields in upstream's order.
    pub fn to_status_json(&self) -> Vec<u8> {
        let quote = |text: &str| Value::from(text).to_string();
        let rest = match self {
            CommandOutcome::Exited { code: 0, .. } => {
                return br#"{"metadata":{},"status":"Success"}"#.to_vec();
            }
            CommandOutcome::Exited { code, .. } => {
                format!(
                    r#""reason":"NonZeroExitCode","details":{{"causes":[{{"reason":"ExitCode","message":"{code}"}}]}}"#
                )
            }
            CommandOutcome::Failed(reason) => {
                format!(
                    r#""reason":"InternalError","details":{{"causes":[{{"message":{}}}]}},"code":500"#,
                    quote(reason)
                )
            }
        };
        format!(
            r#"{{"metadata":{{}},"status":"Failure","message":{},{rest}}}"#,
            quote(&self.format_message())
        )
        .into_bytes()
    }

    /// Encodes the outcome for protocols before v4, which have no `Status`.
    pub fn to_plain_text(&self) -> Vec<u8> {
        self.format_message().into_bytes()
    }

    /// Returns the error message, which is empty on success.
    fn format_message(&self) -> String {
        match self {
            CommandOutcome::Exited { code: 0, .. } => String::new(),
            CommandOutcome::Exited { code, command } => {
                format!(
                    "command terminated with non-zero exit code: error executing command [{}], \
                     exit code {code}",
                    command.join(" ")
                )
            }
            CommandOutcome::Failed(reason) => format!("Internal error occurred: {reason}"),
        }
    }
}

/// Extracts the exit code from the contents of an error stream.
///
/// # Errors
///
/// Returns [`ExitError::Disconnected`] if the stream was empty, and [`ExitError::Remote`] with the
/// server's message if it has no exit code.
pub fn parse_exit_code(payload: &[u8]) -> Result<i32, ExitError> {
    let Ok(status) = serde_json::from_slice::<Value>(payload) else {
        return Err(match payload {
            [] => ExitError::Disconnected,
            text => ExitError::Remote(String::from_utf8_lossy(text).into_owned()),
        });
    };
    if status["status"] == "Success" {
        return Ok(0);
    }
    let causes = status["details"]["causes"].as_array().map(Vec::as_slice).unwrap_or_default();
    let code = causes
        .iter()
        .find(|cause| cause["reason"] == "ExitCode")
        .and_then(|cause| cause["message"].as_str()?.parse().ok());
    code.filter(|_| status["reason"] == "NonZeroExitCode").ok_or_else(|| {
        ExitError::Remote(
            status["message"].as_str().unwrap_or("the command failed without a message").to_owned(),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_round_trips() {
        let args = |args: &[&str]| args.iter().map(|arg| (*arg).to_owned()).collect();
        let cases = [
            (
                CommandOutcome::Exited { code: 0, command: args(&["x"]) },
                r#"{"metadata":{},"status":"Success"}"#,
            ),
            (
                CommandOutcome::Exited { code: 3, command: args(&["sh", "-c", "exit 3"]) },
                concat!(
                    r#"{"metadata":{},"status":"Failure","message":"command terminated with non-zero exit code: error executing command "#,
                    r#"[sh -c exit 3], exit code 3","reason":"NonZeroExitCode","details":{"causes":[{"reason":"ExitCode","message":"3"}]}}"#
                ),
            ),
            (
                CommandOutcome::Failed("no".into()),
                concat!(
                    r#"{"metadata":{},"status":"Failure","message":"Internal error occurred: no","reason":"InternalError","#,
                    r#""details":{"causes":[{"message":"no"}]},"code":500}"#
                ),
            ),
        ];
        for (outcome, expected) in cases {
            assert_eq!(String::from_utf8_lossy(&outcome.to_status_json()), expected);
            let expected_code = match &outcome {
                CommandOutcome::Exited { code, .. } => Ok(*code),
                CommandOutcome::Failed(reason) => {
                    Err(ExitError::Remote(format!("Internal error occurred: {reason}")))
                }
            };
            assert_eq!(parse_exit_code(expected.as_bytes()), expected_code);
        }
        assert_eq!(
            parse_exit_code(b"no such container"),
            Err(ExitError::Remote("no such container".into()))
        );
        assert!(parse_exit_code(b"").is_err() && parse_exit_code(b"{}").is_err());
    }
}

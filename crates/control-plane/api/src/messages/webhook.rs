//! The reasons for which an admission webhook stops a write. Events quote only their text.

use std::fmt;

const CALL_FAILED: &str = "failed calling webhook \"";
const WEBHOOK: &str = "admission webhook \"";
const DENIED: &str = "\" denied the request";

/// A write that did not pass an admission webhook.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WebhookRejection<'a> {
    /// The webhook gave no valid answer, and its `failurePolicy` is `Fail`.
    CallFailed { webhook: &'a str, reason: &'a str },
    /// The webhook refused the write. `reason` is empty if it gave none.
    Denied { webhook: &'a str, reason: &'a str },
}

impl<'a> WebhookRejection<'a> {
    /// Finds the first rejection in a message. Its reason extends to the end of the message.
    pub fn parse(message: &'a str) -> Option<Self> {
        let start =
            [CALL_FAILED, WEBHOOK].iter().filter_map(|marker| message.find(marker)).min()?;
        if let Some(rest) = message[start..].strip_prefix(CALL_FAILED) {
            let (webhook, reason) = rest.split_once("\": ")?;
            return Some(Self::CallFailed { webhook, reason });
        }
        let (webhook, rest) = message[start + WEBHOOK.len()..].split_once(DENIED)?;
        Some(Self::Denied { webhook, reason: rest.strip_prefix(": ").unwrap_or_default() })
    }
}

impl fmt::Display for WebhookRejection<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::CallFailed { webhook, reason } => {
                write!(formatter, "{CALL_FAILED}{webhook}\": {reason}")
            }
            Self::Denied { webhook, reason: "" } => {
                write!(formatter, "{WEBHOOK}{webhook}{DENIED} without explanation")
            }
            Self::Denied { webhook, reason } => {
                write!(formatter, "{WEBHOOK}{webhook}{DENIED}: {reason}")
            }
        }
    }
}

//! Prints the log events of a command's temporary server as ordinary messages.
//!
//! They have no timestamps and no internal IDs, so that a warning about each of many containers is
//! the same text, and is printed once. `-v` shows the log instead.

use std::fmt::{Debug, Write};

use piecework_explain::text::neutralize;
use tracing::{
    Event, Level, Subscriber,
    field::{Field, Visit},
};
use tracing_subscriber::{Layer, layer::Context};

use crate::client::{print_note, print_warning};

/// Fields whose values mean nothing outside the node.
const INTERNAL_FIELDS: [&str; 4] = ["container", "id", "sandbox", "uid"];

/// The layer that prints the messages.
pub(super) struct EventMessages;

impl<S: Subscriber> Layer<S> for EventMessages {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut parts = MessageParts::default();
        event.record(&mut parts);
        let MessageParts { message, details, cause } = parts;
        let text = neutralize(&format!("{message}{details}{cause}"));
        // A command reports the error that ends it by itself.
        match *event.metadata().level() {
            Level::ERROR | Level::WARN => print_warning(&text),
            _ => print_note(&text),
        }
    }
}

#[derive(Default)]
struct MessageParts {
    message: String,
    details: String,
    cause: String,
}

impl Visit for MessageParts {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let _ = match field.name() {
            "message" => write!(self.message, "{value:?}"),
            "error" | "reason" => write!(self.cause, ": {value:?}"),
            name if INTERNAL_FIELDS.contains(&name) || name.starts_with("log.") => Ok(()),
            name => write!(self.details, " ({name} {value:?})"),
        };
    }
}

//! Turns notes into writes: a create for a new Event, a patch of count and lastTimestamp for a repeat.
//!
//! In: notes, one at a time. Out: requests, retried a bounded number of times while the server may recover. Never: an unbounded wait for
//! one note.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::Api;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Event, EventSource};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use kube::{Client, Error};
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::aggregate::Similar;
use super::dedup::{Folds, Identity, Written, object_hash};
use super::{EventNote, MESSAGE_LIMIT};
use crate::backoff::RetryLimits;
use crate::metadata_only;
use crate::patch::{Patch, is_already_exists, is_not_found, is_transient};

/// How often one note is tried before it is dropped.
pub const EVENT_ATTEMPTS: u32 = 5;
/// Delays between the tries.
pub const EVENT_RETRY: RetryLimits = RetryLimits { base: Duration::from_millis(100), cap: Duration::from_secs(10) };
/// A try without an answer after this long has failed.
pub const EVENT_WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Events of objects without a namespace live here, as upstream's do.
const CLUSTER_SCOPED_NAMESPACE: &str = "default";
/// Length limit of object names.
const NAME_LIMIT: usize = 253;
/// A dot and sixteen hexadecimal digits.
const SUFFIX_LENGTH: usize = 17;

pub(super) struct Writer {
    client: Client,
    source: EventSource,
    dropped: Arc<AtomicU64>,
    /// Of these, by this writer since it last had a rest.
    given_up: u64,
    folds: Folds,
    similar: Similar,
    /// Microsecond of the newest name: no two names of this writer share one.
    last_named: u64,
}

impl Writer {
    pub(super) fn new(client: Client, source: EventSource, dropped: Arc<AtomicU64>) -> Self {
        Writer { client, source, dropped, given_up: 0, folds: Folds::default(), similar: Similar::default(), last_named: 0 }
    }

    /// Whether it has to forget an Event to remember another.
    pub(super) fn is_full(&self) -> bool {
        self.folds.is_full()
    }

    pub(super) fn rest(&mut self) {
        self.folds.keep_latest(super::REMEMBERED_AT_REST);
        self.similar.rest();
        self.given_up = 0;
    }

    fn component(&self) -> &str {
        self.source.component.as_deref().unwrap_or_default()
    }

    /// `now`: when it happened, however many tries it takes to write it.
    pub(super) async fn write(&mut self, mut note: EventNote, now: Timestamp) {
        let identity = self.similar.combine(&mut note, now);
        cut(&mut note.message, MESSAGE_LIMIT);
        // Kept over the tries: a create whose answer was lost is recognised by its name.
        let microsecond = u64::try_from(now.as_microsecond()).unwrap_or(0).max(self.last_named + 1);
        self.last_named = microsecond;
        for attempt in 0..EVENT_ATTEMPTS {
            let tried = timeout(EVENT_WRITE_TIMEOUT, self.try_write(&note, identity, microsecond, now, attempt > 0));
            let reason = match tried.await {
                Ok(Ok(written)) => return self.folds.insert(identity, now, written),
                Ok(Err(error)) if !is_transient(&error) => {
                    return self.give_up(&note, &error.to_string());
                }
                Ok(Err(error)) => error.to_string(),
                Err(_) => "no answer in time".to_owned(),
            };
            if attempt + 1 == EVENT_ATTEMPTS {
                return self.give_up(&note, &reason);
            }
            sleep(EVENT_RETRY.delay(attempt)).await;
        }
    }

    fn give_up(&mut self, note: &EventNote, cause: &str) {
        let dropped = self.dropped.fetch_add(1, Ordering::Relaxed) + 1;
        self.given_up += 1;
        // A full store refuses thousands: the first is told, the second, the fourth, and so on.
        if !self.given_up.is_power_of_two() {
            return;
        }
        tracing::warn!(
            component = self.component(),
            dropped,
            reason = note.reason,
            message = note.message,
            cause,
            "an Event was dropped: it could not be written"
        );
    }

    async fn try_write(
        &mut self,
        note: &EventNote,
        identity: Identity,
        microsecond: u64,
        now: Timestamp,
        is_retry: bool,
    ) -> Result<Written, Error> {
        let namespace = note.object.namespace.as_deref().filter(|namespace| !namespace.is_empty());
        let api: Api<Event> = Api::namespaced(self.client.clone(), namespace.unwrap_or(CLUSTER_SCOPED_NAMESPACE));
        if let Some((_, known)) = self.folds.get(identity) {
            let count = known.count.saturating_add(1);
            let repeat = Patch::Merge(json!({ "count": count, "lastTimestamp": Time(now), "message": note.message }));
            match metadata_only::patch(&api, &self.event_name(note, known.microsecond), self.component(), &repeat).await {
                Ok(_) => {
                    return Ok(Written { count, ..known });
                }
                // It expired on the server: this is the first of a new one.
                Err(error) if is_not_found(&error) => self.folds.remove(identity),
                Err(error) => return Err(error),
            }
        }
        let event = self.event(note, &self.event_name(note, microsecond), api_namespace(namespace), now);
        let written = Written { microsecond, count: 1 };
        match metadata_only::create(&api, self.component(), &event).await {
            Ok(_) => Ok(written),
            // The try before had come through, only its answer was lost.
            Err(error) if is_retry && is_already_exists(&error) => Ok(written),
            Err(error) => Err(error),
        }
    }

    fn event(&self, note: &EventNote, name: &str, namespace: &str, now: Timestamp) -> Event {
        Event {
            metadata: ObjectMeta { name: Some(name.to_owned()), namespace: Some(namespace.to_owned()), ..ObjectMeta::default() },
            involved_object: note.object.clone(),
            reason: Some(note.reason.clone()),
            message: Some(note.message.clone()),
            type_: Some(note.event_type.as_str().to_owned()),
            source: Some(self.source.clone()),
            reporting_component: self.source.component.clone(),
            reporting_instance: self.source.host.clone(),
            count: Some(1),
            first_timestamp: Some(Time(now)),
            last_timestamp: Some(Time(now)),
            ..Event::default()
        }
    }

    /// `<object name>.<16 hexadecimal digits>`: the time in microseconds, then digits that tell sources apart. Events of one object so sort
    /// by name in the order they happened: clients list by name, and times inside an Event have only whole seconds.
    fn event_name(&self, note: &EventNote, microsecond: u64) -> String {
        let object = &note.object;
        let mut hash = object_hash(object);
        hash.add_text(self.source.component.as_deref());
        hash.add_text(self.source.host.as_deref());
        let mut stem = object.name.clone().unwrap_or_default();
        cut(&mut stem, NAME_LIMIT - SUFFIX_LENGTH);
        // A label of a name may not end in these.
        stem.truncate(stem.trim_end_matches(['.', '-']).len());
        format!("{stem}.{microsecond:013x}{:03x}", hash.0 & 0xfff)
    }
}

fn api_namespace(namespace: Option<&str>) -> &str {
    namespace.unwrap_or(CLUSTER_SCOPED_NAMESPACE)
}

/// Cuts to at most `limit` bytes, at a character's end.
fn cut(text: &mut String, limit: usize) {
    let mut end = limit.min(text.len());
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text.truncate(end);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cuts_between_characters() {
        for (text, limit, expected) in [("abc", 5, "abc"), ("abc", 2, "ab"), ("aé", 2, "a")] {
            let mut text = text.to_owned();
            cut(&mut text, limit);
            assert_eq!(text, expected);
        }
    }
}

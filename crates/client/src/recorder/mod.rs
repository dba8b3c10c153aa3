//! Event recorder: writes core/v1 Events for an object, folding repeats into count and lastTimestamp (spec/jobs.md 5.1).
//!
//! In: notes, from anywhere, without waiting. Out: Events through the front door, from one background task, in the order of the notes.
//! Never: blocks or fails a sync; what cannot be written is dropped, counted and logged.

mod aggregate;
mod bounded_map;
mod dedup;
mod rate_limit;
#[cfg(test)]
mod tests;
mod writer;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{EventSource, ObjectReference};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

pub use aggregate::{SIMILAR_EVENT_SECONDS, SIMILAR_EVENTS, SIMILAR_KINDS};
pub use dedup::FOLDED_EVENTS;
pub use rate_limit::{EVENT_BURST, EVENTS_PER_SECOND, OBJECT_EVENT_BURST, OBJECT_EVENT_RESERVE, OBJECT_EVENT_SECONDS, PACED_OBJECTS};
pub use writer::{EVENT_ATTEMPTS, EVENT_RETRY, EVENT_WRITE_TIMEOUT};

use crate::clock::Clock;
use rate_limit::Pace;
use writer::Writer;

/// Notes that wait to be written; further ones are dropped.
pub const QUEUED_EVENTS: usize = 1024;
/// While so many wait, only Warnings are taken: a busy server writes Events more slowly than their pace allows.
pub const QUEUED_NORMAL_EVENTS: usize = 512;
/// After so long without a note a recorder is at rest. Longer than the five minutes after which Pods that wait are told so again.
pub const RECORDER_REST: Duration = Duration::from_secs(360);
/// The same while it remembers as many Events as it may. It is forgetting some anyway then, and most are of a flood that has passed.
pub const FULL_RECORDER_REST: Duration = Duration::from_secs(30);
/// Events, kinds of them and objects that it then still remembers.
pub const REMEMBERED_AT_REST: usize = 128;
/// Longer messages are cut, in bytes: the API refuses them.
pub const MESSAGE_LIMIT: usize = 1024;
/// How long whoever ends waits for its last Events. One that cannot be written takes seconds, and there may be a full queue of them.
pub const LAST_EVENTS_PATIENCE: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EventType {
    Normal,
    Warning,
}

impl EventType {
    pub fn as_str(self) -> &'static str {
        match self {
            EventType::Normal => "Normal",
            EventType::Warning => "Warning",
        }
    }
}

/// Something worth telling about an object.
#[derive(Debug, Clone, PartialEq)]
pub struct EventNote {
    /// See `owner::object_reference`; `field_path` may name a container.
    pub object: ObjectReference,
    pub event_type: EventType,
    /// Short, in CamelCase, for machines.
    pub reason: String,
    /// For people.
    pub message: String,
}

enum Item {
    /// With the time when it happened, however long it waits.
    Note(Box<EventNote>, Timestamp),
    Flush(oneshot::Sender<()>),
}

/// A handle to the background task; clones share it. The task ends when the last clone is gone and everything is written.
#[derive(Clone)]
pub struct Recorder {
    items: mpsc::Sender<Item>,
    clock: Arc<dyn Clock>,
    /// Asked first: most notes of a large Job go no further.
    pace: Arc<Mutex<Pace>>,
    dropped: Arc<AtomicU64>,
    component: Arc<str>,
}

impl std::fmt::Debug for Recorder {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Recorder").field("component", &self.component).field("dropped", &self.dropped()).finish()
    }
}

impl Recorder {
    /// Starts the background task on the present tokio runtime. `component` is the Events' source, as `job-controller`.
    pub fn new(client: kube::Client, component: &str, clock: Arc<dyn Clock>) -> Self {
        let source = EventSource { component: Some(component.to_owned()), host: None };
        Self::start(client, source, clock)
    }

    /// As `new`, for a component that runs on one node, which becomes the source's host.
    pub fn on_host(client: kube::Client, component: &str, host: &str, clock: Arc<dyn Clock>) -> Self {
        let source = EventSource { component: Some(component.to_owned()), host: Some(host.to_owned()) };
        Self::start(client, source, clock)
    }

    fn start(client: kube::Client, source: EventSource, clock: Arc<dyn Clock>) -> Self {
        let (items, inbox) = mpsc::channel(QUEUED_EVENTS);
        let dropped = Arc::new(AtomicU64::new(0));
        let component = source.component.as_deref().unwrap_or_default().into();
        let writer = Writer::new(client, source, Arc::clone(&dropped));
        let pace = Arc::default();
        tokio::spawn(run(inbox, writer, Arc::clone(&pace)));
        Recorder { items, clock, pace, dropped, component }
    }

    /// Hands the note over. Never waits; when there were too many, or the queue is full, the note is dropped and counted.
    pub fn publish(&self, note: EventNote) {
        let now = self.clock.now();
        let is_crowded = note.event_type == EventType::Normal && self.items.capacity() <= QUEUED_EVENTS - QUEUED_NORMAL_EVENTS;
        if is_crowded || !self.pace.lock().unwrap_or_else(PoisonError::into_inner).allows(&note, now) {
            self.dropped.fetch_add(1, Ordering::Relaxed);
            tracing::debug!(component = %self.component, reason = note.reason, message = note.message, "an Event is not written: too many");
            return;
        }
        if let Err(refused) = self.items.try_send(Item::Note(Box::new(note), now))
            && let Item::Note(note, _) = refused.into_inner()
        {
            let dropped = self.dropped.fetch_add(1, Ordering::Relaxed) + 1;
            // There may be thousands: the first is told, the second, the fourth, and so on.
            if dropped.is_power_of_two() {
                tracing::warn!(component = %self.component, dropped, reason = note.reason, message = note.message, "an Event was dropped: too many wait");
            }
        }
    }

    /// Resolves when all notes published before are written or dropped.
    pub async fn flush(&self) {
        let (done, all_done) = oneshot::channel();
        if self.items.send(Item::Flush(done)).await.is_ok() {
            // An error means that the task is gone, and with it all that waited.
            let _ = all_done.await;
        }
    }

    /// For whoever ends: the last notes are written if the server takes them, and nobody is held up if not.
    pub async fn finish(&self) {
        let _ = timeout(LAST_EVENTS_PATIENCE, self.flush()).await;
    }

    /// Notes that were not written: the queue was full, the object had said enough, or the server refused them.
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }
}

async fn run(mut inbox: mpsc::Receiver<Item>, mut writer: Writer, pace: Arc<Mutex<Pace>>) {
    loop {
        let rest = if writer.is_full() { FULL_RECORDER_REST } else { RECORDER_REST };
        let item = match timeout(rest, inbox.recv()).await {
            Ok(item) => item,
            Err(_) => {
                writer.rest();
                pace.lock().unwrap_or_else(PoisonError::into_inner).rest();
                inbox.recv().await
            }
        };
        match item {
            Some(Item::Note(note, at)) => writer.write(*note, at).await,
            // Whoever asked may have gone.
            Some(Item::Flush(done)) => drop(done.send(())),
            None => return,
        }
    }
}

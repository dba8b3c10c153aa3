//! The audit log: one JSON line per request (audit.k8s.io/v1 Event, level Metadata).
//!
//! In: finished requests. Out: lines in the file that has the log's name at the moment, in the order of their ends. Never: a body or a
//! token; a request that waits for the disk: what does not fit into the queue is dropped, and the log says how much.

use std::{
    fs::{self, File, Metadata, OpenOptions},
    io::{self, BufWriter, Write},
    iter,
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread::JoinHandle,
};

use http::{HeaderMap, Method, header::USER_AGENT};
use jiff::Timestamp;
use piecework_json::{Value, json};
use tokio::sync::mpsc;

use crate::{
    error::StartError,
    identity::Identity,
    request::{path::Target, verb::Verb},
};

/// Events that wait for the disk.
pub const AUDIT_QUEUE: usize = 10_000;
/// Longest part of a path or User-Agent that is written, in bytes.
pub const MAX_AUDIT_TEXT_BYTES: usize = 4096;

/// The open log.
pub struct AuditLog {
    /// None only while it is dropped.
    queue: Option<mpsc::Sender<Value>>,
    writer: Option<JoinHandle<()>>,
    dropped: Arc<AtomicU64>,
}

impl Drop for AuditLog {
    /// What is in the queue is written before the process ends.
    fn drop(&mut self) {
        self.queue = None;
        if let Some(writer) = self.writer.take() {
            let _ = writer.join();
        }
    }
}

/// One finished request.
pub(crate) struct Finished<'a> {
    pub(crate) id: &'a str,
    pub(crate) uri: &'a str,
    pub(crate) verb: &'a str,
    pub(crate) target: &'a Target,
    pub(crate) headers: &'a HeaderMap,
    pub(crate) address: Option<std::net::IpAddr>,
    /// As whom it was judged.
    pub(crate) caller: &'a Identity,
    pub(crate) impersonator: Option<&'a Identity>,
    /// Why it was allowed; None: it was not.
    pub(crate) reason: Option<&'a str>,
    pub(crate) code: u16,
    pub(crate) received: Timestamp,
    pub(crate) finished: Timestamp,
}

impl AuditLog {
    /// Appends to the file (0600), which is created when it is missing. Lines are written by a thread of their own.
    ///
    /// # Errors
    /// When the file cannot be opened, or no thread be started.
    pub fn open(path: &Path) -> Result<Self, StartError> {
        let failed = |source| StartError::AuditLog { path: path.to_owned(), source };
        let file = open(path).map_err(failed)?;
        let path = path.to_owned();
        let (queue, mut events) = mpsc::channel::<Value>(AUDIT_QUEUE);
        let dropped = Arc::new(AtomicU64::new(0));
        let lost = dropped.clone();
        let write = move || {
            let shown = path.display();
            let mut out = BufWriter::new(file);
            while let Some(event) = events.blocking_recv() {
                if was_moved(&path, out.get_ref()) {
                    match open(&path) {
                        Ok(file) => *out.get_mut() = file,
                        Err(error) => tracing::error!(%error, "opening the audit log {shown} again; the old file is written on"),
                    }
                }
                let mut outcome = Ok(());
                // The queue may never be empty.
                let waiting = iter::from_fn(|| events.try_recv().ok()).take(AUDIT_QUEUE);
                for event in iter::once(event).chain(waiting) {
                    outcome = outcome.and(writeln!(out, "{event}"));
                }
                if let Err(error) = outcome.and_then(|()| out.flush()) {
                    tracing::error!(%error, "writing the audit log {shown}");
                }
                let lost = lost.swap(0, Ordering::Relaxed);
                if lost > 0 {
                    tracing::error!("{lost} events are missing from the audit log {shown}: the disk is too slow");
                }
            }
        };
        let writer = std::thread::Builder::new().name("audit-log".to_owned()).spawn(write).map_err(failed)?;
        Ok(AuditLog { queue: Some(queue), writer: Some(writer), dropped })
    }

    pub(crate) fn record(&self, finished: &Finished<'_>) {
        if self.queue.as_ref().is_some_and(|queue| queue.try_send(event(finished)).is_err()) {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)
}

/// Whether the name belongs to another file by now, or to none: the log was rotated.
fn was_moved(path: &Path, file: &File) -> bool {
    let place = |metadata: Metadata| (metadata.dev(), metadata.ino());
    fs::metadata(path).map(place).ok() != file.metadata().map(place).ok()
}

fn event(finished: &Finished<'_>) -> Value {
    let agent = finished.headers.get(USER_AGENT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let mut event = json!({
        "kind": "Event", "apiVersion": "audit.k8s.io/v1", "level": "Metadata", "auditID": finished.id, "stage": "ResponseComplete",
        "requestURI": cut(finished.uri), "verb": finished.verb,
        "user": finished.impersonator.unwrap_or(finished.caller).user_info(),
        "sourceIPs": finished.address.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "userAgent": cut(agent),
        "responseStatus": {"metadata": {}, "code": finished.code},
        "requestReceivedTimestamp": microseconds(finished.received), "stageTimestamp": microseconds(finished.finished),
        "annotations": {
            "authorization.k8s.io/decision": if finished.reason.is_some() { "allow" } else { "forbid" },
            "authorization.k8s.io/reason": finished.reason.unwrap_or_default(),
        },
    });
    if finished.impersonator.is_some() {
        event["impersonatedUser"] = finished.caller.user_info();
    }
    if let Some(reference) = reference(finished.target) {
        event["objectRef"] = reference;
    }
    event
}

/// The verb as rules name it: of paths that are no resources the method.
pub(crate) fn verb(target: &Target, verb: Verb, method: &Method) -> &'static str {
    match (target, method) {
        (Target::Resource(_) | Target::CreateOnly { .. }, _) => verb.name(),
        (_, &Method::GET) => "get",
        (_, &Method::HEAD) => "head",
        (_, &Method::POST) => "post",
        (_, &Method::PUT) => "put",
        (_, &Method::PATCH) => "patch",
        (_, &Method::DELETE) => "delete",
        _ => "other",
    }
}

fn reference(target: &Target) -> Option<Value> {
    let fields = match target {
        Target::Resource(path) => [
            ("resource", path.kind.plural),
            ("namespace", path.namespace.as_deref().unwrap_or_default()),
            ("name", path.name.as_deref().unwrap_or_default()),
            ("apiGroup", path.kind.group),
            ("apiVersion", path.kind.version),
            ("subresource", path.subresource.as_deref().unwrap_or_default()),
        ],
        Target::CreateOnly { resource, namespace } => [
            ("resource", resource.plural),
            ("namespace", namespace.as_deref().unwrap_or_default()),
            ("name", ""),
            ("apiGroup", resource.group),
            ("apiVersion", resource.version),
            ("subresource", ""),
        ],
        _ => return None,
    };
    Some(Value::Object(fields.iter().filter(|(_, value)| !value.is_empty()).map(|(field, value)| (*field, json!(value))).collect()))
}

fn cut(text: &str) -> &str {
    piecework_api::text::cut(text, MAX_AUDIT_TEXT_BYTES)
}

fn microseconds(instant: Timestamp) -> String {
    instant.strftime("%Y-%m-%dT%H:%M:%S.%6fZ").to_string()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_log_that_was_moved_begins_again_under_its_name() {
        let directory = tempfile::tempdir().unwrap();
        let (path, old) = (directory.path().join("audit"), directory.path().join("audit.1"));
        let log = AuditLog::open(&path).unwrap();
        fs::rename(&path, &old).unwrap();
        log.queue.as_ref().unwrap().try_send(json!({"n": 1})).unwrap();
        drop(log);
        let text = |path: &Path| fs::read_to_string(path).unwrap();
        assert_eq!((text(&old).as_str(), text(&path).as_str()), ("", "{\"n\":1}\n"));
    }
}

//! Writes the audit log: one `audit.k8s.io/v1` Event per request, as a JSON line at level Metadata.
//!
//! Events are written in completion order and contain no bodies or tokens. The file is reopened
//! after rotation. Requests never wait for the disk: if the queue is full, events are dropped and
//! their number is logged.

use std::{
    collections::BTreeMap,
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
    request::{path::RequestTarget, verb::Verb},
};

/// Maximum audit events waiting to be written.
pub const AUDIT_QUEUE_CAPACITY: usize = 10_000;
/// Maximum logged length of a URI or User-Agent, in bytes.
pub const MAX_AUDIT_TEXT_BYTES: usize = 4096;

/// An open audit log.
pub struct AuditLog {
    /// `None` only during drop.
    queue: Option<mpsc::Sender<Value>>,
    writer: Option<JoinHandle<()>>,
    dropped: Arc<AtomicU64>,
}

impl Drop for AuditLog {
    /// Flushes the queued events.
    fn drop(&mut self) {
        self.queue = None;
        if let Some(writer) = self.writer.take() {
            let _ = writer.join();
        }
    }
}

/// One finished request.
pub(crate) struct AuditRecord<'a> {
    pub(crate) id: &'a str,
    pub(crate) uri: &'a str,
    pub(crate) verb: &'a str,
    pub(crate) target: &'a RequestTarget,
    pub(crate) headers: &'a HeaderMap,
    pub(crate) address: Option<std::net::IpAddr>,
    /// The effective identity, after impersonation.
    pub(crate) caller: &'a Identity,
    pub(crate) impersonator: Option<&'a Identity>,
    /// The authorizer's reason, or `None` if the request was not allowed.
    pub(crate) reason: Option<&'a str>,
    /// Those of webhooks.
    pub(crate) annotations: &'a BTreeMap<String, String>,
    pub(crate) code: u16,
    pub(crate) received_at: Timestamp,
    pub(crate) finished_at: Timestamp,
}

impl AuditLog {
    /// Opens `path` for appending, creating it with mode 0600, and starts the writer thread.
    ///
    /// # Errors
    ///
    /// Returns [`StartError::AuditLog`] if the file cannot be opened or the thread cannot be
    /// spawned.
    pub fn open(path: &Path) -> Result<Self, StartError> {
        let to_error = |source| StartError::AuditLog { path: path.to_owned(), source };
        let file = open_for_append(path).map_err(to_error)?;
        let path = path.to_owned();
        let (queue, mut events) = mpsc::channel::<Value>(AUDIT_QUEUE_CAPACITY);
        let dropped = Arc::new(AtomicU64::new(0));
        let lost = dropped.clone();
        let write = move || {
            let display_path = path.display();
            let mut out = BufWriter::new(file);
            while let Some(event) = events.blocking_recv() {
                if was_rotated(&path, out.get_ref()) {
                    match open_for_append(&path) {
                        Ok(file) => *out.get_mut() = file,
                        Err(error) => {
                            tracing::error!(%error, "failed to reopen the audit log {display_path}; \
                                 continuing with the old file")
                        }
                    }
                }
                let mut result = Ok(());
                // Bound the batch, because the queue might never drain.
                let waiting = iter::from_fn(|| events.try_recv().ok()).take(AUDIT_QUEUE_CAPACITY);
                for event in iter::once(event).chain(waiting) {
                    result = result.and(writeln!(out, "{event}"));
                }
                if let Err(error) = result.and_then(|()| out.flush()) {
                    tracing::error!(%error, "failed to write the audit log {display_path}");
                }
                let lost = lost.swap(0, Ordering::Relaxed);
                if lost > 0 {
                    tracing::error!(
                        "{lost} events are missing from the audit log {display_path}: the disk is \
                         too slow"
                    );
                }
            }
        };
        let writer = std::thread::Builder::new()
            .name("audit-log".to_owned())
            .spawn(write)
            .map_err(to_error)?;
        Ok(AuditLog { queue: Some(queue), writer: Some(writer), dropped })
    }

    pub(crate) fn record(&self, record: &AuditRecord<'_>) {
        if self.queue.as_ref().is_some_and(|queue| queue.try_send(build_event(record)).is_err()) {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

fn open_for_append(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)
}

/// Returns whether `path` no longer refers to `file`.
fn was_rotated(path: &Path, file: &File) -> bool {
    let file_id = |metadata: Metadata| (metadata.dev(), metadata.ino());
    fs::metadata(path).map(file_id).ok() != file.metadata().map(file_id).ok()
}

fn build_event(record: &AuditRecord<'_>) -> Value {
    let agent =
        record.headers.get(USER_AGENT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let mut event = json!({
        "kind": "Event",
        "apiVersion": "audit.k8s.io/v1",
        "level": "Metadata",
        "auditID": record.id,
        "stage": "ResponseComplete",
        "requestURI": truncate(record.uri),
        "verb": record.verb,
        "user": record.impersonator.unwrap_or(record.caller).to_user_info(),
        "sourceIPs": record.address.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "userAgent": truncate(agent),
        "responseStatus": {"metadata": {}, "code": record.code},
        "requestReceivedTimestamp": format_micros(record.received_at),
        "stageTimestamp": format_micros(record.finished_at),
        "annotations": {
            "authorization.k8s.io/decision": if record.reason.is_some() { "allow" } else { "forbid" },
            "authorization.k8s.io/reason": record.reason.unwrap_or_default(),
        },
    });
    for (key, value) in record.annotations {
        // A webhook cannot replace the authorizer's.
        if event["annotations"][key.as_str()].is_null() {
            event["annotations"][key.as_str()] = json!(value);
        }
    }
    if record.impersonator.is_some() {
        event["impersonatedUser"] = record.caller.to_user_info();
    }
    if let Some(reference) = build_object_reference(record.target) {
        event["objectRef"] = reference;
    }
    event
}

/// Returns the verb as RBAC names it. For non-resource paths that is the lowercase method.
pub(crate) fn resolve_verb(target: &RequestTarget, verb: Verb, method: &Method) -> &'static str {
    match (target, method) {
        (RequestTarget::Resource(_) | RequestTarget::CreateOnly { .. }, _) => verb.name(),
        (_, &Method::GET) => "get",
        (_, &Method::HEAD) => "head",
        (_, &Method::POST) => "post",
        (_, &Method::PUT) => "put",
        (_, &Method::PATCH) => "patch",
        (_, &Method::DELETE) => "delete",
        _ => "other",
    }
}

fn build_object_reference(target: &RequestTarget) -> Option<Value> {
    let fields = match target {
        RequestTarget::Resource(path) => [
            ("resource", &*path.kind.plural),
            ("namespace", path.namespace.as_deref().unwrap_or_default()),
            ("name", path.name.as_deref().unwrap_or_default()),
            ("apiGroup", &*path.kind.group),
            ("apiVersion", &*path.kind.version),
            ("subresource", path.subresource.as_deref().unwrap_or_default()),
        ],
        RequestTarget::CreateOnly { resource, namespace } => [
            ("resource", &*resource.plural),
            ("namespace", namespace.as_deref().unwrap_or_default()),
            ("name", ""),
            ("apiGroup", &*resource.group),
            ("apiVersion", &*resource.version),
            ("subresource", ""),
        ],
        _ => return None,
    };
    Some(Value::Object(
        fields
            .iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(field, value)| (*field, json!(value)))
            .collect(),
    ))
}

fn truncate(text: &str) -> &str {
    piecework_api::text::truncate(text, MAX_AUDIT_TEXT_BYTES)
}

fn format_micros(instant: Timestamp) -> String {
    instant.strftime("%Y-%m-%dT%H:%M:%S.%6fZ").to_string()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn reopens_log_after_rotation() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit");
        let old = directory.path().join("audit.1");
        let log = AuditLog::open(&path).unwrap();
        fs::rename(&path, &old).unwrap();
        log.queue.as_ref().unwrap().try_send(json!({"n": 1})).unwrap();
        drop(log);
        let text = |path: &Path| fs::read_to_string(path).unwrap();
        assert_eq!((text(&old).as_str(), text(&path).as_str()), ("", "{\"n\":1}\n"));
    }
}

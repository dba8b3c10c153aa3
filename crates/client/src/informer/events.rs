//! The events of a watch, from its bytes.
//!
//! In: a watch's request. Out: one event for each line of its answer. Never: decodes more of an object than an informer reads.
//!
//! kube's `WatchEvent` decodes whole objects also of deletions, and holds a second decoder for every kind, for events that name their type
//! last, which makes the program larger and its build longer.

use std::io::ErrorKind;
use std::pin::Pin;

use futures::{AsyncBufRead, AsyncBufReadExt};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Error;
use kube::api::WatchParams;
use kube::core::Status;
use serde::Deserialize;
use serde::de::Error as _;
use serde_json::value::RawValue;

use crate::api::raw::RawApi;
use crate::metadata_only::Written;

/// Bytes of room that a watch keeps for its next line.
const KEPT_LINE_BYTES: usize = 16 << 10;

#[derive(Debug, PartialEq)]
pub(super) enum Event<K> {
    /// Added or modified, with the decoder's result.
    Put(K),
    Deleted(Box<ObjectMeta>),
    /// The resource version that the watch has come to.
    Bookmark(Option<String>),
}

/// A watch that has begun.
pub(super) struct Events {
    answer: Pin<Box<dyn AsyncBufRead + Send>>,
    line: String,
}

impl Events {
    pub(super) async fn watch(api: &RawApi, parameters: &WatchParams, version: &str) -> Result<Self, Error> {
        let request = api.build_watch(parameters, version)?;
        Ok(Events { answer: Box::pin(api.client.request_stream(request).await?), line: String::new() })
    }

    /// None: the watch has ended, perhaps in the middle of a line. An event `ERROR` is `Error::Api`.
    pub(super) async fn next<K>(&mut self, mut decoder: impl FnMut(&str) -> serde_json::Result<K>) -> Result<Option<Event<K>>, Error> {
        while self.read_line().await? {
            match decode(self.line.trim_end(), &mut decoder) {
                // An empty line, or a last one that was cut off.
                Err(Error::SerdeError(_)) if self.line.trim().is_empty() || !self.line.ends_with('\n') => {}
                event => return event.map(Some),
            }
        }
        Ok(None)
    }

    async fn read_line(&mut self) -> Result<bool, Error> {
        self.line.clear();
        self.line.shrink_to(KEPT_LINE_BYTES);
        match self.answer.read_line(&mut self.line).await {
            Ok(bytes) => Ok(bytes > 0),
            // Proxies end a watch so.
            Err(error) if is_cut_off(&error) => Ok(false),
            Err(error) => Err(Error::ReadEvents(error)),
        }
    }
}

fn is_cut_off(error: &(dyn std::error::Error + 'static)) -> bool {
    std::iter::successors(Some(error), |error| error.source())
        .any(|cause| cause.downcast_ref::<std::io::Error>().is_some_and(|cause| cause.kind() == ErrorKind::UnexpectedEof))
}

fn decode<K>(line: &str, decoder: &mut impl FnMut(&str) -> serde_json::Result<K>) -> Result<Event<K>, Error> {
    // As servers write events: the object's end is known without reading it twice.
    let usual = || {
        let (r#type, rest) = line.strip_prefix(r#"{"type":""#)?.split_once('"')?;
        Some((r#type, rest.strip_prefix(r#","object":"#)?.strip_suffix('}')?))
    };
    match usual().map(|parts| event(parts, decoder)) {
        Some(Ok(event)) => Ok(event),
        _ => event(parts(line)?, decoder),
    }
}

fn event<K>((r#type, object): (&str, &str), decoder: &mut impl FnMut(&str) -> serde_json::Result<K>) -> Result<Event<K>, Error> {
    match r#type {
        "ADDED" | "MODIFIED" => decoder(object).map(Event::Put).map_err(Error::SerdeError),
        "DELETED" => Ok(Event::Deleted(Box::new(metadata(object)?))),
        "BOOKMARK" => Ok(Event::Bookmark(metadata(object)?.resource_version)),
        "ERROR" => Err(serde_json::from_str(object).map_or_else(Error::SerdeError, Error::Api)),
        other => Err(Error::SerdeError(serde_json::Error::custom(format!("an event of the unknown type {other:?}")))),
    }
}

/// The type, and the text of the object.
fn parts(line: &str) -> Result<(&str, &str), Error> {
    #[derive(Deserialize)]
    struct Parts<'a> {
        r#type: &'a str,
        #[serde(borrow)]
        object: &'a RawValue,
    }
    match serde_json::from_str::<Parts<'_>>(line) {
        Ok(parts) => Ok((parts.r#type, parts.object.get())),
        Err(error) => Err(match serde_json::from_str::<Box<Status>>(line) {
            Ok(status) if status.code != 0 => Error::Api(status),
            _ => Error::SerdeError(error),
        }),
    }
}

/// Name, namespace and version.
fn metadata(object: &str) -> Result<ObjectMeta, Error> {
    let Written { name, namespace, resource_version } = Written::of(object)?;
    Ok(ObjectMeta { name, namespace, resource_version, ..ObjectMeta::default() })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::{super::decoding::whole, *};

    fn events(text: &str) -> Events {
        Events { answer: Box::pin(futures::io::Cursor::new(text.to_owned())), line: String::new() }
    }

    #[tokio::test]
    async fn events_are_read_however_they_are_written() {
        let put = || Some(Event::Put(json!({"a": {}})));
        let named = Box::new(ObjectMeta { name: Some("p".into()), ..ObjectMeta::default() });
        let rows = [
            (r#"{"type":"ADDED","object":{"a":{}}}"#, put()),
            ("\n{ \"object\": {\"a\": {}}, \"type\": \"MODIFIED\" }\r\n", put()),
            (r#"{"type":"ADDED","object":{"a":{}},"more":{}}"#, put()),
            (r#"{"type":"DELETED","object":{"metadata":{"name":"p"},"spec":7}}"#, Some(Event::Deleted(named))),
            (r#"{"type":"BOOKMARK","object":{"metadata":{"resourceVersion":"9"}}}"#, Some(Event::Bookmark(Some("9".into())))),
            (r#"{"type":"ADDED","object":{"a":{}}"#, None),
            ("", None),
        ];
        for (text, event) in rows {
            assert_eq!(events(text).next::<Value>(whole).await.unwrap(), event, "{text}");
        }
    }

    #[tokio::test]
    async fn only_its_own_managed_fields_are_passed_over() {
        let owners = json!([{"manager": "a]", "fieldsV1": {"f:spec": {"k:{\"name\":\"é\"}": {}}}}]);
        let note = json!({"note": format!(r#","managedFields":{owners}"#)});
        let spec = json!({"template": {"metadata": {"annotations": {}, "managedFields": owners}}});
        let bare = json!({"metadata": {"annotations": note, "name": "j"}, "spec": spec});
        let owned = json!({"metadata": {"annotations": note, "managedFields": owners, "name": "j"}, "spec": spec});
        for sent in [&owned, &bare] {
            let line = format!(r#"{{"type":"ADDED","object":{sent}}}"#);
            assert_eq!(events(&line).next::<Value>(whole).await.unwrap(), Some(Event::Put(bare.clone())), "{line}");
        }
    }

    #[tokio::test]
    async fn what_is_no_change_is_an_error() {
        for text in [r#"{"type":"ERROR","object":{"code":410}}"#, r#"{"kind":"Status","code":410}"#] {
            assert!(matches!(events(text).next::<Value>(whole).await, Err(Error::Api(status)) if status.code == 410), "{text}");
        }
        for text in ["{\"type\":\"NEW\",\"object\":{}}\n", "{\"type\":\"ADDED\",\"object\":{\n", "{}\n"] {
            assert!(matches!(events(text).next::<Value>(whole).await, Err(Error::SerdeError(_))), "{text}");
        }
    }
}

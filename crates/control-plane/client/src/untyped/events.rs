//! Decodes a watch response, one event per line.
//!
//! kube's `WatchEvent` is not used because it fully decodes deleted objects and instantiates a
//! second decoder per kind (for events whose type comes last), which increases binary size and
//! build time.

use std::{io::ErrorKind, pin::Pin};

use futures::{AsyncBufRead, AsyncBufReadExt};
use kube::{Error, core::Status};
use serde::{Deserialize, de::Error as _};
use serde_json::value::RawValue;

use crate::metadata_only::StoredVersion;

/// Line buffer capacity retained between events.
const RETAINED_LINE_BYTES: usize = 16 << 10;

#[derive(Debug, PartialEq)]
pub(super) enum DecodedEvent<K> {
    /// An object was added, modified or deleted. Holds the decoder's result.
    Object(K),
    /// The resource version that the watch has reached.
    Bookmark(Option<String>),
}

/// An open watch.
pub(super) struct WatchReader {
    body: Pin<Box<dyn AsyncBufRead + Send>>,
    line: String,
}

impl WatchReader {
    pub(super) fn new(body: impl AsyncBufRead + Send + 'static) -> Self {
        WatchReader { body: Box::pin(body), line: String::new() }
    }

    /// Returns the next event, or `None` when the stream ends, even mid-line. An `ERROR` event
    /// becomes `Error::Api`. `decoder` gets the object's text and whether it was deleted.
    pub(super) async fn next<K>(
        &mut self,
        mut decoder: impl FnMut(&str, bool) -> serde_json::Result<K>,
    ) -> Result<Option<DecodedEvent<K>>, Error> {
        while self.read_line().await? {
            match decode(self.line.trim_end(), &mut decoder) {
                // Skip empty lines and a truncated last line.
                Err(Error::SerdeError(_))
                    if self.line.trim().is_empty() || !self.line.ends_with('\n') => {}
                event => return event.map(Some),
            }
        }
        Ok(None)
    }

    async fn read_line(&mut self) -> Result<bool, Error> {
        self.line.clear();
        self.line.shrink_to(RETAINED_LINE_BYTES);
        match self.body.read_line(&mut self.line).await {
            Ok(bytes) => Ok(bytes > 0),
            // Proxies often close watches abruptly.
            Err(error) if is_unexpected_eof(&error) => Ok(false),
            Err(error) => Err(Error::ReadEvents(error)),
        }
    }
}

fn is_unexpected_eof(error: &(dyn std::error::Error + 'static)) -> bool {
    std::iter::successors(Some(error), |error| error.source()).any(|cause| {
        cause
            .downcast_ref::<std::io::Error>()
            .is_some_and(|cause| cause.kind() == ErrorKind::UnexpectedEof)
    })
}

fn decode<K>(
    line: &str,
    decoder: &mut impl FnMut(&str, bool) -> serde_json::Result<K>,
) -> Result<DecodedEvent<K>, Error> {
    // Fast path for the usual field order, which avoids parsing the object twice.
    let split_fast = || {
        let (r#type, rest) = line.strip_prefix(r#"{"type":""#)?.split_once('"')?;
        Some((r#type, rest.strip_prefix(r#","object":"#)?.strip_suffix('}')?))
    };
    match split_fast().map(|parts| decode_event(parts, decoder)) {
        Some(Ok(event)) => Ok(event),
        _ => decode_event(split_event(line)?, decoder),
    }
}

fn decode_event<K>(
    (r#type, object): (&str, &str),
    decoder: &mut impl FnMut(&str, bool) -> serde_json::Result<K>,
) -> Result<DecodedEvent<K>, Error> {
    match r#type {
        "ADDED" | "MODIFIED" | "DELETED" => decoder(object, r#type == "DELETED")
            .map(DecodedEvent::Object)
            .map_err(Error::SerdeError),
        "BOOKMARK" => StoredVersion::from_json(object)
            .map(|stored| DecodedEvent::Bookmark(stored.resource_version))
            .map_err(Error::SerdeError),
        "ERROR" => Err(serde_json::from_str(object).map_or_else(Error::SerdeError, Error::Api)),
        other => Err(Error::SerdeError(serde_json::Error::custom(format!(
            "unknown watch event type {other:?}"
        )))),
    }
}

/// Splits an event into its type and raw object.
fn split_event(line: &str) -> Result<(&str, &str), Error> {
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;
    use crate::informer::decoding::decode_full;

    async fn read(text: &str) -> Result<Option<DecodedEvent<(Value, bool)>>, Error> {
        let mut reader = WatchReader::new(futures::io::Cursor::new(text.to_owned()));
        reader.next(|text, is_deleted| Ok((decode_full(text)?, is_deleted))).await
    }

    #[tokio::test]
    async fn decodes_events_in_any_layout() {
        let put = || Some(DecodedEvent::Object((json!({"a": {}}), false)));
        let deleted = json!({"metadata": {"name": "p"}, "spec": 7});
        let rows = [
            (r#"{"type":"ADDED","object":{"a":{}}}"#, put()),
            ("\n{ \"object\": {\"a\": {}}, \"type\": \"MODIFIED\" }\r\n", put()),
            (r#"{"type":"ADDED","object":{"a":{}},"more":{}}"#, put()),
            (
                r#"{"type":"DELETED","object":{"metadata":{"name":"p"},"spec":7}}"#,
                Some(DecodedEvent::Object((deleted, true))),
            ),
            (
                r#"{"type":"BOOKMARK","object":{"metadata":{"resourceVersion":"9"}}}"#,
                Some(DecodedEvent::Bookmark(Some("9".into()))),
            ),
            (r#"{"type":"ADDED","object":{"a":{}}"#, None),
            ("", None),
        ];
        for (text, event) in rows {
            assert_eq!(read(text).await.unwrap(), event, "{text}");
        }
    }

    #[tokio::test]
    async fn skips_only_top_level_managed_fields() {
        let managed_fields =
            json!([{"manager": "a]", "fieldsV1": {"f:spec": {"k:{\"name\":\"é\"}": {}}}}]);
        let note = json!({"note": format!(r#","managedFields":{managed_fields}"#)});
        let spec =
            json!({"template": {"metadata": {"annotations": {}, "managedFields": managed_fields}}});
        let bare = json!({"metadata": {"annotations": note, "name": "j"}, "spec": spec});
        let managed = json!({
            "metadata": {"annotations": note, "managedFields": managed_fields, "name": "j"},
            "spec": spec,
        });
        for sent in [&managed, &bare] {
            let line = format!(r#"{{"type":"ADDED","object":{sent}}}"#);
            assert_eq!(
                read(&line).await.unwrap(),
                Some(DecodedEvent::Object((bare.clone(), false))),
                "{line}"
            );
        }
    }

    #[tokio::test]
    async fn fails_on_error_and_malformed_events() {
        for text in [r#"{"type":"ERROR","object":{"code":410}}"#, r#"{"kind":"Status","code":410}"#]
        {
            assert!(
                matches!(
                    read(text).await,
                    Err(Error::Api(status)) if status.code == 410
                ),
                "{text}"
            );
        }
        for text in
            ["{\"type\":\"NEW\",\"object\":{}}\n", "{\"type\":\"ADDED\",\"object\":{\n", "{}\n"]
        {
            assert!(matches!(read(text).await, Err(Error::SerdeError(_))), "{text}");
        }
    }
}

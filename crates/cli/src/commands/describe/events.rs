//! The Events section of `describe`.

use jiff::Timestamp;
use piecework_client::path::escape;
use serde_json::Value;

use super::text::{Description, scalar};
use crate::{
    client::{Server, with_query},
    error::Failure,
    output::{align::align, table::age},
    watcher::list,
};

/// Lists the object's Events, oldest first. Matching on the UID excludes earlier objects of the
/// same name.
///
/// # Errors
///
/// Fails if the list request fails.
pub async fn list_for_object(server: &Server, object: &Value) -> Result<Vec<Value>, Failure> {
    let metadata = &object["metadata"];
    let namespace = metadata["namespace"].as_str().unwrap_or("default");
    let mut terms = vec![
        format!("involvedObject.kind={}", scalar(&object["kind"])),
        format!("involvedObject.name={}", scalar(&metadata["name"])),
        format!("involvedObject.uid={}", scalar(&metadata["uid"])),
    ];
    if metadata["namespace"].is_string() {
        terms.push(format!("involvedObject.namespace={namespace}"));
    }
    let path = with_query(
        &format!("/api/v1/namespaces/{}/events", escape(namespace)),
        &[("fieldSelector", &terms.join(","))],
    );
    let (mut events, _) = list(server, &path).await?;
    events.sort_by_key(|event| (last_seen(event).to_string(), scalar(&event["metadata"]["name"])));
    Ok(events)
}

fn last_seen(event: &Value) -> &str {
    ["lastTimestamp", "eventTime", "firstTimestamp"]
        .iter()
        .find_map(|field| event[*field].as_str())
        .unwrap_or_default()
}

/// Writes the Events as a table.
pub fn print(events: &[Value], now: Timestamp, out: &mut Description) {
    if events.is_empty() {
        return out.line(0, "Events", "<none>");
    }
    out.raw(0, "Events:");
    let mut table =
        String::from("Type\tReason\tAge\tFrom\tMessage\n----\t------\t----\t----\t-------\n");
    for event in events {
        let since = |field: &Value| age(field, now);
        let seen = match event["count"].as_i64() {
            Some(count) if count > 1 => format!(
                "{} (x{count} over {})",
                since(&last_seen(event).into()),
                since(&event["firstTimestamp"])
            ),
            _ => since(&last_seen(event).into()),
        };
        let source = Some(scalar(&event["source"]["component"]))
            .filter(|s| !s.is_empty())
            .unwrap_or_else(|| scalar(&event["reportingComponent"]));
        let message = scalar(&event["message"]).trim().replace(['\n', '\t'], " ");
        table.push_str(&format!(
            "{}\t{}\t{seen}\t{source}\t{message}\n",
            scalar(&event["type"]),
            scalar(&event["reason"])
        ));
    }
    for line in align(&table).lines() {
        out.raw(1, line);
    }
}

//! The Events section of `describe`.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Event;
use piecework_client::{
    path::namespace_path,
    untyped::{ApiClient, Failure, append_query, watcher::list},
};
use serde_json::Value;

use super::text::{Description, format_scalar};
use crate::output::{align::align, table::format_age};

/// Lists the object's Events, oldest first. Matching on the UID excludes earlier objects of the
/// same name.
pub async fn list_for_object(client: &ApiClient, object: &Value) -> Result<Vec<Value>, Failure> {
    let metadata = &object["metadata"];
    let namespace = metadata["namespace"].as_str().unwrap_or("default");
    let mut terms = vec![
        format!("involvedObject.kind={}", format_scalar(&object["kind"])),
        format!("involvedObject.name={}", format_scalar(&metadata["name"])),
        format!("involvedObject.uid={}", format_scalar(&metadata["uid"])),
    ];
    if metadata["namespace"].is_string() {
        terms.push(format!("involvedObject.namespace={namespace}"));
    }
    let path =
        append_query(&namespace_path::<Event>(namespace), &[("fieldSelector", &terms.join(","))]);
    let (mut events, _) = list(client, &path).await?;
    events.sort_by_key(|event| {
        (last_seen(event).to_string(), format_scalar(&event["metadata"]["name"]))
    });
    Ok(events)
}

fn last_seen(event: &Value) -> &str {
    ["lastTimestamp", "eventTime", "firstTimestamp"]
        .iter()
        .find_map(|field| event[*field].as_str())
        .unwrap_or_default()
}

/// Writes the Events as a table.
pub fn describe_events(events: &[Value], now: Timestamp, out: &mut Description) {
    if events.is_empty() {
        return out.write_field(0, "Events", "<none>");
    }
    out.write_line(0, "Events:");
    let mut table =
        String::from("Type\tReason\tAge\tFrom\tMessage\n----\t------\t----\t----\t-------\n");
    for event in events {
        let since = |field: &Value| format_age(field, now);
        let seen = match event["count"].as_i64() {
            Some(count) if count > 1 => format!(
                "{} (x{count} over {})",
                since(&last_seen(event).into()),
                since(&event["firstTimestamp"])
            ),
            _ => since(&last_seen(event).into()),
        };
        let source = Some(format_scalar(&event["source"]["component"]))
            .filter(|s| !s.is_empty())
            .unwrap_or_else(|| format_scalar(&event["reportingComponent"]));
        let message = format_scalar(&event["message"]).trim().replace(['\n', '\t'], " ");
        table.push_str(&format!(
            "{}\t{}\t{seen}\t{source}\t{message}\n",
            format_scalar(&event["type"]),
            format_scalar(&event["reason"])
        ));
    }
    for line in align(&table).lines() {
        out.write_line(1, line);
    }
}

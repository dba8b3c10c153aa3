//! Names the fields of a Job that Kubernetes accepts and then leaves out, as it does with those of
//! a disabled feature.

use piecework_client::untyped::ApiClient;
use piecework_explain::text::neutralize;
use serde_json::Value;

/// Warns about each field in the spec of the Job `sent` that the server's version lacks.
pub(super) fn report(client: &ApiClient, sent: &Value, returned: &Value) {
    let metadata = &sent["metadata"];
    let name = metadata["name"].as_str().or(metadata["generateName"].as_str()).unwrap_or_default();
    for field in find("spec", &sent["spec"], &returned["spec"]) {
        client.warn_once(&neutralize(&format!(
            "job/{name}: the server drops {field}, so the Job runs without it"
        )));
    }
}

fn find(path: &str, sent: &Value, returned: &Value) -> Vec<String> {
    let dropped = match sent {
        Value::Object(fields) => Vec::from_iter(
            (fields.iter())
                .flat_map(|(key, value)| find(&format!("{path}.{key}"), value, &returned[key])),
        ),
        Value::Array(items) => {
            let others = returned.as_array().map_or(&[][..], Vec::as_slice);
            let compare = |(index, item)| {
                let find_in = |other| find(&format!("{path}[{index}]"), item, other);
                if others.len() == items.len() {
                    return find_in(&others[index]);
                }
                // Admission has added or removed items, so the positions say nothing.
                others
                    .iter()
                    .chain([&Value::Null])
                    .map(find_in)
                    .min_by_key(Vec::len)
                    .unwrap_or_default()
            };
            Vec::from_iter(items.iter().enumerate().flat_map(compare))
        }
        // Servers omit most of these, which then mean the same.
        _ if sent.is_null() || *sent == false || *sent == 0 || *sent == "" => Vec::new(),
        _ => Vec::from_iter(returned.is_null().then(|| path.to_owned())),
    };
    if returned.is_null() && dropped.len() > 1 { vec![path.to_owned()] } else { dropped }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn dropped_fields_are_named() {
        let sent = json!({"c": [{"lifecycle": {"stopSignal": "SIGINT"}}], "d": {"e": 1, "f": 2}});
        let returned = json!({"c": [{"lifecycle": {}}]});
        assert_eq!(find("spec", &sent, &returned), ["spec.c[0].lifecycle.stopSignal", "spec.d"]);
    }

    #[test]
    fn omitted_defaults_and_other_changes_are_not_dropped_fields() {
        let sent = json!({"a": false, "b": "", "c": [], "cpu": "0.5", "env": [{"value": "x"}]});
        let returned = json!({"cpu": "500m", "new": 1, "env": [{"name": "A"}, {"value": "x"}]});
        assert_eq!(find("spec", &sent, &returned), [""; 0]);
    }
}

//! Fills in Pod status fields that patches may omit (API reference, PodStatus).
//!
//! It keeps `podIP` and `podIPs` consistent and adds the fields that Python clients require.

use piecework_json::{Value, json};

use super::fill_missing_fields;

pub(super) fn fill_missing(status: &mut Value) {
    sync_pod_ips(status);
    for list in ["initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses"] {
        for container in status.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            if ["image", "imageID", "ready", "restartCount", "state", "lastState"]
                .iter()
                .any(|field| container[*field].is_null())
            {
                fill_missing_fields(
                    container,
                    &json!({
                        "image": "",
                        "imageID": "",
                        "ready": false,
                        "restartCount": 0,
                        "state": {},
                        "lastState": {},
                    }),
                );
            }
            for state in ["state", "lastState"] {
                if container[state]["terminated"].is_object()
                    && container[state]["terminated"]["exitCode"].is_null()
                {
                    container[state]["terminated"]["exitCode"] = json!(0);
                }
            }
        }
    }
}

/// Keeps `podIP` equal to the first of `podIPs`. On a mismatch the older `podIP` wins.
fn sync_pod_ips(status: &mut Value) {
    let single = &status["podIP"];
    let first = &status["podIPs"][0]["ip"];
    if single.is_string() && single != first {
        status["podIPs"] = json!([{"ip": single.clone()}]);
    } else if single.is_null() && first.is_string() {
        status["podIP"] = first.clone();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fills_omitted_fields() {
        let both = json!({"podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.1"}]});
        let two_families =
            json!({"podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.1"}, {"ip": "fd::1"}]});
        let rows = [
            (json!({}), json!({})),
            (json!({"podIP": "10.0.0.1"}), both.clone()),
            (json!({"podIPs": [{"ip": "10.0.0.1"}]}), both.clone()),
            (json!({"podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.2"}]}), both),
            (two_families.clone(), two_families),
            (
                json!({
                    "containerStatuses": [{
                        "name": "c",
                        "ready": true,
                        "state": {"terminated": {}},
                    }],
                }),
                json!({
                    "containerStatuses": [{
                        "name": "c",
                        "image": "",
                        "imageID": "",
                        "ready": true,
                        "restartCount": 0,
                        "state": {"terminated": {"exitCode": 0}},
                        "lastState": {},
                    }],
                }),
            ),
        ];
        for (mut status, expected) in rows {
            fill_missing(&mut status);
            assert_eq!(status, expected);
        }
    }
}

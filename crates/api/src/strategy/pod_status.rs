//! What the status of a Pod has although its writer left it out, as patches do (API reference, PodStatus).
//!
//! In: a status as it was written. Out: the same with its address in both spellings, and with what clients in Python cannot read a Pod
//! without. Never: a change of a status that is whole.

use piecework_json::{Value, json};

use super::fill;

pub(super) fn complete(status: &mut Value) {
    address(status);
    for list in ["initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses"] {
        for container in status.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            if ["image", "imageID", "ready", "restartCount", "state", "lastState"].iter().any(|field| container[*field].is_null()) {
                fill(container, &json!({"image": "", "imageID": "", "ready": false, "restartCount": 0, "state": {}, "lastState": {}}));
            }
            for state in ["state", "lastState"] {
                if container[state]["terminated"].is_object() && container[state]["terminated"]["exitCode"].is_null() {
                    container[state]["terminated"]["exitCode"] = json!(0);
                }
            }
        }
    }
}

/// `podIP` is the first of `podIPs`; where they differ, the older field counts.
fn address(status: &mut Value) {
    let (single, first) = (&status["podIP"], &status["podIPs"][0]["ip"]);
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
    fn what_is_left_out_is_filled_in() {
        let both = json!({"podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.1"}]});
        let two_families = json!({"podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.1"}, {"ip": "fd::1"}]});
        let rows = [
            (json!({}), json!({})),
            (json!({"podIP": "10.0.0.1"}), both.clone()),
            (json!({"podIPs": [{"ip": "10.0.0.1"}]}), both.clone()),
            (json!({"podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.2"}]}), both),
            (two_families.clone(), two_families),
            (
                json!({"containerStatuses": [{"name": "c", "ready": true, "state": {"terminated": {}}}]}),
                json!({"containerStatuses": [{"name": "c", "image": "", "imageID": "", "ready": true, "restartCount": 0,
                    "state": {"terminated": {"exitCode": 0}}, "lastState": {}}]}),
            ),
        ];
        for (mut status, wanted) in rows {
            complete(&mut status);
            assert_eq!(status, wanted);
        }
    }
}

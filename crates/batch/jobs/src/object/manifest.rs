//! Typed access to a Job that is held as JSON.
//!
//! An edit changes only the fields that differ. Unknown fields stay, so that the server can reject
//! a misspelled one or honour one from a newer version of Kubernetes.

use k8s_openapi::api::batch::v1::Job;
use piecework_api::{
    decode::{FieldValidation, decode_object},
    kinds,
};
use piecework_client::untyped::Failure;
use serde_json::Value;

use crate::object::{
    fields::{encode, is_job},
    requests::decode,
};

/// Returns `None` if `object` is not a Job, or is so malformed that a server will reject it.
pub fn read_job(object: &Value) -> Option<Job> {
    if !is_job(object) {
        return None;
    }
    decode(object).ok().or_else(|| {
        // Servers accept more spellings than the types do, such as `cpu: 0.5`.
        let kind = kinds::by_kind("batch/v1", "Job")?;
        let normalized =
            decode_object(kind, object.clone().into(), Vec::new(), FieldValidation::Ignore).ok()?;
        piecework_codec::from_value(normalized.object).ok()
    })
}

/// Updates `object` so that [`read_job`] returns `job`.
pub fn write_job(object: &mut Value, job: &Job) -> Result<(), Failure> {
    let before = read_job(object).as_ref().map(encode).transpose()?.unwrap_or_default();
    apply_difference(object, &before, &encode(job)?);
    Ok(())
}

fn apply_difference(target: &mut Value, before: &Value, after: &Value) {
    match (target, before, after) {
        _ if before == after => {}
        (Value::Object(target), Value::Object(before), Value::Object(after)) => {
            target.retain(|key, _| after.contains_key(key) || !before.contains_key(key));
            for (key, new) in after {
                let old = before.get(key).unwrap_or(&Value::Null);
                if old != new {
                    apply_difference(target.entry(key).or_insert(Value::Null), old, new);
                }
            }
        }
        (Value::Array(target), Value::Array(before), Value::Array(after)) => {
            // Containers, variables and volumes are identified by name.
            let update = |new: &Value| {
                let found = target.iter().zip(before).find(|(_, old)| old["name"] == new["name"]);
                let Some((item, old)) = found else { return new.clone() };
                let mut item = item.clone();
                apply_difference(&mut item, old, new);
                item
            };
            *target = after.iter().map(update).collect();
        }
        (target, ..) => *target = after.clone(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_edit_keeps_unknown_fields_and_numeric_quantities() {
        let build = |image: &str| {
            let resources = json!({"limits": {"cpu": 0.5, "memory": 1000}});
            let container = json!({"name": "a", "image": image, "arg": 1, "resources": resources});
            let spec = json!({"paralelism": 2, "template": {"spec": {"containers": [container]}}});
            json!({"apiVersion": "batch/v1", "kind": "Job", "spec": spec})
        };
        let mut object = build("old");
        object["spec"]["suspend"] = true.into();
        let mut job = read_job(&object).unwrap();
        crate::object::access::main_container_mut(&mut job).image = Some("new".into());
        crate::object::access::job_spec_mut(&mut job).suspend = None;
        write_job(&mut object, &job).unwrap();
        assert_eq!(object, build("new"));
    }
}

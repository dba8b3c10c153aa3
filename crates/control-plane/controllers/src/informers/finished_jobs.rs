//! Reduces the memory used by cached Jobs that have finished.

use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{Container, PodSpec},
};
use piecework_reconcile::job::conditions::is_finished;

/// Drops the Pod template of a finished Job. It is the largest field, and only its references to
/// Secrets are still needed, to delete those with the variables of a command.
pub fn strip(job: &mut Job) {
    if is_finished(job)
        && let Some(spec) = &mut job.spec
    {
        let containers =
            std::mem::take(&mut spec.template).spec.into_iter().flat_map(|pod| pod.containers);
        let mut env = Vec::from_iter(containers.flat_map(|container| container.env).flatten());
        env.retain(|it| it.value_from.as_ref().is_some_and(|from| from.secret_key_ref.is_some()));
        spec.template.spec = (!env.is_empty()).then(|| PodSpec {
            containers: vec![Container { env: Some(env), ..Container::default() }],
            ..PodSpec::default()
        });
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    fn job(condition: &str, template: &Value) -> Job {
        let status = json!({"conditions": [{"type": condition, "status": "True"}]});
        piecework_codec::from_value(
            json!({"spec": {"ttlSecondsAfterFinished": 5, "template": template}, "status": status}),
        )
        .unwrap()
    }

    #[test]
    fn strips_template_only_when_finished() {
        let full = json!({"spec": {"containers": [{"name": "main"}]}});
        let empty = json!({});
        for (condition, expected) in [
            ("Complete", &empty),
            ("Failed", &empty),
            ("FailureTarget", &full),
            ("Suspended", &full),
        ] {
            let mut cached = job(condition, &full);
            strip(&mut cached);
            assert_eq!(cached, job(condition, expected), "{condition}");
        }
    }
}

//! What the caches keep of a Job that has finished. It stays until somebody deletes it, and its template is the largest part of it.
//!
//! In: a Job from the API server. Out: the same Job without what no controller reads of it. Never: a change to a Job that may yet create a
//! Pod.

use k8s_openapi::api::batch::v1::Job;
use piecework_reconcile::job::conditions::finished;

pub fn reduce(job: &mut Job) {
    if finished(job)
        && let Some(spec) = &mut job.spec
    {
        spec.template = Default::default();
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use serde_json::{Value, json};

    fn job(condition: &str, template: &Value) -> Job {
        let status = json!({"conditions": [{"type": condition, "status": "True"}]});
        piecework_codec::from_value(json!({"spec": {"ttlSecondsAfterFinished": 5, "template": template}, "status": status})).unwrap()
    }

    #[test]
    fn only_a_finished_job_loses_its_template() {
        let (whole, none) = (json!({"spec": {"containers": [{"name": "main"}]}}), json!({}));
        for (condition, left) in [("Complete", &none), ("Failed", &none), ("FailureTarget", &whole), ("Suspended", &whole)] {
            let mut cached = job(condition, &whole);
            reduce(&mut cached);
            assert_eq!(cached, job(condition, left), "{condition}");
        }
    }
}

//! Makes submitted items queue, by requesting one CPU for each. They may use more.

use k8s_openapi::{api::batch::v1::Job, apimachinery::pkg::api::resource::Quantity};

use super::spec::CommandSpec;
use crate::access::main_container_mut;

impl CommandSpec {
    /// Returns whether each item takes one CPU, because no option says how many run at once.
    pub fn takes_default_cpu(&self) -> bool {
        let execution = &self.execution;
        self.is_queued
            && execution.cpus.is_none()
            && execution.gpus.is_none()
            && execution.parallelism.is_none()
            && self.gang.is_none()
    }
}

/// Adds the default request, or removes that of an earlier run if `options` no longer need it.
pub(super) fn apply(job: &mut Job, options: &CommandSpec) {
    if options.takes_default_cpu() {
        let resources = main_container_mut(job).resources.get_or_insert_default();
        resources.requests.get_or_insert_default().insert("cpu".into(), Quantity("1".into()));
    } else if options.is_queued && options.execution.cpus.is_none() {
        remove(job);
    }
}

/// Removes the CPU request of a command.
pub(crate) fn remove(job: &mut Job) {
    let resources = main_container_mut(job).resources.as_mut();
    if let Some(requests) = resources.and_then(|resources| resources.requests.as_mut()) {
        requests.remove("cpu");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        access::{find_limit, main_container},
        build::{command::build, spec::ExecutionSpec},
        caller::Caller,
    };

    fn find_request(job: &Job) -> Option<&str> {
        Some(&main_container(job).resources.as_ref()?.requests.as_ref()?.get("cpu")?.0)
    }

    #[test]
    fn only_items_without_other_instructions_take_one_cpu() {
        let plain = CommandSpec { image: Some("a".into()), is_queued: true, ..Default::default() };
        let with = |execution| CommandSpec { execution, ..plain.clone() };
        let parallel = with(ExecutionSpec { parallelism: Some(8), ..Default::default() });
        let build_job =
            |options: &CommandSpec| build(options, None, &Caller::default(), [0; 5]).unwrap().1;
        for (options, request) in [
            (&plain, Some("1")),
            (&CommandSpec { is_queued: false, ..plain.clone() }, None),
            (&CommandSpec { gang: Some(4), ..plain.clone() }, None),
            (&parallel, None),
            (&with(ExecutionSpec { cpus: Some("2".into()), ..Default::default() }), Some("2")),
        ] {
            assert_eq!(find_request(&build_job(options)), request, "{options:?}");
        }
        let mut job = build_job(&plain);
        assert_eq!(find_limit(main_container(&job), "cpu"), None);
        apply(&mut job, &parallel);
        assert_eq!(find_request(&job), None);
    }
}

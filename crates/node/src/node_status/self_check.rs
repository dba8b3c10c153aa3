//! Finds faults of the machine that keep Pods from starting.
//!
//! The check involves no Pod and needs no space, memory or descriptor, so no workload can fail it.

use k8s_openapi::api::core::v1::Pod;
use piecework_api::{attempts::is_command, pod::phase};
use rustix::{
    fs::{Access, access},
    io::Errno,
};

use crate::{context::Context, pod::observed::PodEviction};

/// Describes a directory of the agent or the runtime that has become unwritable.
pub fn find_fault(context: &Context) -> Option<String> {
    let paths = &context.paths;
    let own = [
        paths.all_volumes(),
        paths.logs(),
        paths.records(),
        paths.device_allocations(),
        paths.uploads(),
    ];
    own.into_iter().chain(context.runtime.list_directories()).find_map(|path| {
        // A missing directory is created when it is needed.
        let error = access(&path, Access::WRITE_OK).err().filter(|error| *error != Errno::NOENT)?;
        Some(format!("cannot write to {}: {error}", path.display()))
    })
}

/// Interrupts a command that has failed to start if the node has a fault, so that another node can
/// run it. A temporary server has no other node, so there the command fails with the error.
pub fn interrupt_if_faulty(context: &Context, pod: &Pod) {
    if is_command(&pod.metadata)
        && phase(pod) != "Running"
        && let Some(fault) = find_fault(context)
    {
        let message = format!("node {} {fault}", context.facts.node_name);
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let by_pressure = !context.devices.config.is_temporary;
        context.evict(uid, PodEviction { message, by_pressure });
    }
}

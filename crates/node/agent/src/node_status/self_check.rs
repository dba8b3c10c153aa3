//! Finds faults of the machine that keep Pods from starting.
//!
//! Neither check depends on a Pod's spec or on free space, so a workload cannot close the node.

use std::path::Path;

use k8s_openapi::api::core::v1::Pod;
use piecework_api::pod::phase;
use piecework_batch_api::attempts::is_command;
use rustix::{
    fs::{Access, access},
    io::Errno,
};

use crate::{context::Context, host::disk, pod::observed::PodEviction};

/// Describes an unwritable directory of the agent or the runtime, or repeated failures of the
/// runtime itself. Waits while the disk stalls.
pub async fn find_fault(context: &Context) -> Option<String> {
    let paths = &context.paths;
    let mut directories = vec![
        paths.all_volumes(),
        paths.logs(),
        paths.records(),
        paths.device_allocations(),
        paths.uploads(),
    ];
    directories.extend(context.runtime.list_directories());
    let check = move || directories.iter().find_map(|path| describe_unwritable(path));
    let unwritable = disk::run_blocking(check).await.ok().flatten();
    unwritable.or_else(|| context.runtime.describe_start_failures())
}

fn describe_unwritable(path: &Path) -> Option<String> {
    match access(path, Access::WRITE_OK) {
        // A missing directory is created when it is needed, and the other errors pass.
        Ok(()) | Err(Errno::NOENT | Errno::NOMEM | Errno::INTR) => None,
        Err(error) => Some(format!("cannot write to {}: {error}", path.display())),
    }
}

/// Interrupts a command that has failed to start if the node has a fault, so that another node can
/// run it. A temporary server has no other node, so there the command fails with the error.
pub async fn interrupt_if_faulty(context: &Context, pod: &Pod) {
    if is_command(&pod.metadata)
        && phase(pod) != "Running"
        && let Some(fault) = find_fault(context).await
    {
        let message = format!("node {} {fault}", context.facts.node_name);
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let by_pressure = !context.is_only_node;
        context.evict(uid, PodEviction { message, by_pressure });
    }
}

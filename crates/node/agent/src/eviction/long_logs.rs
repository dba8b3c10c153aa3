//! Frees disk space by deleting the beginning of long container logs, which spares an eviction.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use piecework_runtime::log_rotation;

use crate::{
    context::{Context, events},
    host::disk,
    limits::{MAX_PREVIOUS_LOGS, TRIMMED_LOG_BYTES},
    pod::spec,
};

/// Trims logs until `needed_bytes` are freed, those of finished Pods first. Returns `true` if
/// anything was deleted.
pub async fn trim(context: &Context, mut pods: Vec<Arc<Pod>>, needed_bytes: u64) -> bool {
    pods.sort_by_key(|pod| !spec::has_terminated(pod));
    let mut freed = 0;
    for pod in pods {
        let mut logs = Vec::new();
        for (container, latest) in super::usage::list_latest_attempts(&pod) {
            let attempts = latest.saturating_sub(MAX_PREVIOUS_LOGS)..=latest;
            logs.extend(attempts.map(|attempt| context.paths.log(&pod, &container, attempt)));
        }
        // Containers that never started have no log.
        let trim_all = move || -> u64 {
            logs.iter().filter_map(|log| log_rotation::trim(log, TRIMMED_LOG_BYTES).ok()).sum()
        };
        let Ok(bytes @ 1..) = disk::run_blocking(trim_all).await else { continue };
        let message = "The node was low on resource: ephemeral-storage. The beginning of the \
                       Pod's logs was removed.";
        events::publish_warning(context, &pod, None, "LogsTruncated", message.to_owned());
        freed += bytes;
        if freed >= needed_bytes {
            break;
        }
    }
    freed > 0
}

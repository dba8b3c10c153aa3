//! The messages with which a node says why a Pod or container does not run.

use std::fmt::Display;

use jiff::SignedDuration;

use crate::duration;

/// Starts the `status.message` of a Pod that its node did not admit. The reasons vary.
pub const POD_REJECTED: &str = "Pod was rejected";
const HOST_PATH_MISMATCH: &str = "hostPath type check failed: ";

/// Formats the reason for a `hostPath` volume that is missing or is not what is `expected`.
pub fn format_host_path_mismatch(path: impl Display, expected: &str) -> String {
    format!("{HOST_PATH_MISMATCH}{path} is not {expected}")
}

/// Returns the path from a message that quotes [`format_host_path_mismatch`].
pub fn parse_mismatched_host_path(message: &str) -> Option<&str> {
    Some(message.split_once(HOST_PATH_MISMATCH)?.1.rsplit_once(" is not ")?.0)
}

/// Formats the message of a `FailedMount` Event. `step` is a stage such as `SetUp`.
pub fn format_mount_failure(step: &str, volume: &str, reason: &str) -> String {
    format!("MountVolume.{step} failed for volume {volume:?} : {reason}")
}

/// Returns the volume or claim that a `FailedMount` Event names.
pub fn parse_failed_volume(message: &str) -> Option<&str> {
    message.split('"').nth(1)
}

/// Formats the message of a container in `CrashLoopBackOff`. `delay` is a Go duration.
pub fn format_restart_delay(delay: &str, container: &str, pod: &str) -> String {
    format!("back-off {delay} restarting failed container={container} pod={pod}")
}

/// Returns the delay that [`format_restart_delay`] wrote.
pub fn parse_restart_delay(message: &str) -> Option<SignedDuration> {
    duration::parse(message.strip_prefix("back-off ")?.split(' ').next()?)
}

const IMAGE_PRESENT: &str = "already present on machine";

/// Formats the message of a `Pulled` Event for an image that needed no pull.
pub fn format_image_present(reference: &str) -> String {
    format!("Container image {reference:?} {IMAGE_PRESENT}")
}

/// Returns whether a node's Event accompanies every start of a container, and so adds nothing to
/// the Pod's status.
pub fn is_routine_event(reason: &str, message: &str) -> bool {
    matches!(reason, "Created" | "Started")
        || (reason == "Pulled" && message.contains(IMAGE_PRESENT))
}

//! How reservations appear in the message of a Pod's `PodScheduled` condition.
//!
//! Messages contain no shares, times or names of other Pods, so they rarely need rewriting and
//! reveal nothing about other namespaces.

/// The reason for rejecting a node that has room for the Pod, but keeps it for another one.
pub const RESERVED_FOR_ANOTHER_POD: &str = "node(s) were reserved for a pod ahead in the queue";

/// Starts the last sentence in the message of a Pod that holds a reservation. The node follows.
pub const RESERVATION_PREFIX: &str = " reservation: waiting for running pods to end on node ";

/// Returns whether the Pod would fit without another Pod's reservation.
pub fn is_behind_reservation(message: &str) -> bool {
    message.contains(RESERVED_FOR_ANOTHER_POD)
}

/// Returns the node that is reserved for the Pod, if any.
pub fn parse_reserved_node(message: &str) -> Option<&str> {
    message.rsplit_once(RESERVATION_PREFIX)?.1.strip_suffix('.')
}

pub(crate) fn append_reserved_node(message: &mut String, node: &str) {
    message.extend([RESERVATION_PREFIX, node, "."]);
}

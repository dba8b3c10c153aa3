//! Serves exec, attach and port-forward at the kubelet's paths (spec/api.md 9). Requests are
//! validated before the connection is upgraded.

mod port_forward;
mod query;
mod relay;
mod routes;

pub use routes::build_router;

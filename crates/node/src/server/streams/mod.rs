//! exec, attach and port-forward for Pods of this node, under the kubelet's paths (spec/api.md 9).
//!
//! In: upgrade requests of the API server. Out: streams between its client and a container.
//! Never: a program in a container that the request did not name; a refusal after the upgrade that was known before.

mod port_forward;
mod query;
mod relay;
mod routes;

pub use routes::router;

//! The objects of the Kubernetes API as values: kinds, schema, decoding, defaults, validation, patches, selectors, tables.
//!
//! In: bytes or `piecework_json::Value` objects, and the current time as an argument. Out: values, warnings, `Status` errors.
//! Never: I/O, a clock, randomness, logging, a network or file-system type. An object is a `piecework_json::Value` whose shape was
//! checked against the schema when it was decoded; typed views (`k8s_openapi`) are deserialised from it where rules need them.

pub mod admission;
pub mod affinity;
pub mod backoff_curve;
pub mod bootstrap_token;
pub mod certificates;
pub mod cluster_ip;
pub mod cron;
pub mod decode;
pub mod defaults;
pub mod duration;
pub mod events;
pub mod host_port;
pub mod kinds;
pub mod label_selector;
pub mod managed_fields;
pub mod meta;
pub mod names;
pub mod node_labels;
pub mod node_lease;
pub mod node_port;
pub mod openapi;
pub mod patch;
pub mod pod;
pub mod protobuf;
pub mod quality_of_service;
pub mod quantity;
pub mod rbac;
pub mod schema;
pub mod selector;
pub mod status;
pub mod strategy;
pub mod supported;
pub mod table;
pub mod text;
pub mod time;
pub mod toleration;
pub mod validation;
pub mod version;
pub mod volume_binding;

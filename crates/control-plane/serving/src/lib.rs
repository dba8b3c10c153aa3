//! The pure parts of the Kubernetes API that only the server needs.
//!
//! They are separate from [`piecework_api`], so that clients, controllers and agents do not wait
//! for them to compile.
//!
//! | Area | Modules |
//! |---|---|
//! | Patches and server-side apply | [`patch`], [`managed_fields`] |
//! | Representations | [`protobuf`], [`table`], [`openapi`] |
//! | Admission reviews | [`webhook`] |

mod descriptions;
pub mod managed_fields;
pub mod openapi;
pub mod patch;
pub mod protobuf;
pub mod table;
pub mod webhook;

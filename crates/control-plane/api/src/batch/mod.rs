//! What the batch product adds to the Kubernetes API: its annotations and its own resources.
//!
//! | Area | Modules |
//! |---|---|
//! | Policies of a Job | [`extensions`], [`image_pin`], [`host_process`] |
//! | Items and their results | [`items`], [`attempts`], [`sweep`], [`history`], [`statistics`] |
//! | Uploaded and collected files | [`files`] |
//! | Commands on Kubernetes | [`launcher`], [`transfer`] |
//! | Team servers | [`team`], [`usage`] |

pub mod attempts;
pub mod extensions;
pub mod files;
pub mod history;
pub mod host_process;
pub mod image_pin;
pub mod items;
pub mod launcher;
pub mod statistics;
pub mod sweep;
pub mod team;
pub mod transfer;
pub mod usage;

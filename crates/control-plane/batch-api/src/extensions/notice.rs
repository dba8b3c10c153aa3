//! The command that runs when a Job fails (spec/extensions.md).

use k8s_openapi::api::batch::v1::Job;
use piecework_api::{InvalidValue, names};
use serde::{Deserialize, Serialize};

use super::ON_FAILURE_ANNOTATION;

/// The value of [`ON_FAILURE_ANNOTATION`], which describes a host command.
///
/// A controller creates that Job, so no field may have an effect that depends on who asks for it,
/// as a system priority class would.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Notice {
    /// A script for [`crate::host_process::BASH`].
    pub command: String,
    /// An absolute path.
    pub directory: String,
    /// The hostname label of the node.
    pub node: String,
    pub uid: u32,
    pub gid: u32,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<u32>,
    pub umask: u32,
    /// The Secret with the caller's environment, as for
    /// [`crate::host_process::CALLER_VARIABLE`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
}

impl Notice {
    /// Returns the Job's notice, if it has a valid one.
    pub fn from_job(job: &Job) -> Option<Self> {
        Self::parse(job.metadata.annotations.as_ref()?.get(ON_FAILURE_ANNOTATION)?).ok()
    }

    /// Parses the value of the annotation.
    ///
    /// # Errors
    ///
    /// Returns a message that names the invalid field.
    pub fn parse(text: &str) -> Result<Self, InvalidValue> {
        let notice: Self = serde_json::from_str(text).map_err(|error| {
            InvalidValue::new(format!("must be JSON as --on-failure writes it: {error}"))
        })?;
        let is_name = |name: &String| names::validate_dns_subdomain(name).is_empty();
        let problems = [
            (notice.command.trim().is_empty(), "the command must not be empty"),
            (!notice.directory.starts_with('/'), "the directory must be an absolute path"),
            (notice.umask > 0o777, "the umask must be at most 511"),
            (!notice.secret.iter().all(is_name), "the secret must be the name of a Secret"),
        ];
        match problems.into_iter().find(|(applies, _)| *applies) {
            Some((_, problem)) => Err(InvalidValue::new(problem)),
            None => Ok(notice),
        }
    }

    /// Returns the value of the annotation.
    pub fn encode(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }
}

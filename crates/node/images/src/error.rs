//! The crate's error type.

use crate::{
    engine::Engine,
    host,
    problem::{ENGINE_FLAG, HOST_IMAGE_FLAG, HOST_PROCESS_FLAG, NOT_SERVED},
};

/// A failed image operation.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The reference (first field) is malformed, for the reason in the second field.
    #[error("invalid image reference {0:?}: {1}")]
    InvalidReference(String, String),
    /// The image is not in the local store.
    #[error("no image {0} in the local store")]
    NotFound(String),
    /// The download failed.
    #[error("pull {reference}: {message}")]
    Pull { reference: String, message: String },
    /// The registry rejected the credentials or denied access.
    #[error("pull {reference}: {message}")]
    Denied { reference: String, message: String },
    /// An image that was imported into the server is gone, or not for this Pod or node.
    #[error("{reference} {NOT_SERVED}: {reason}")]
    NotServed { reference: String, reason: &'static str },
    /// Docker or Podman failed, or is needed but may not be used.
    #[error("{ENGINE_FLAG} {engine}: {message}")]
    Engine { engine: Engine, message: String },
    /// The host image was requested but is not enabled.
    #[error("the image {name} exposes the host's root filesystem and is disabled; \
         enable it with {HOST_IMAGE_FLAG}", name = host::NAME)]
    HostImage,
    /// A host process was requested but is not allowed.
    #[error("this node does not run host processes; allow them with {HOST_PROCESS_FLAG}")]
    HostProcess,
    /// The image or archive is malformed or unsupported.
    #[error("{0}")]
    Invalid(String),
    /// The server's content store failed or refused.
    #[error(transparent)]
    Server(#[from] piecework_content::Error),
    /// An I/O operation failed.
    #[error("{context}: {source}")]
    Io {
        context: String,
        #[source]
        source: std::io::Error,
    },
}

impl Error {
    pub(crate) fn io(context: impl Into<String>, source: std::io::Error) -> Self {
        Self::Io { context: context.into(), source }
    }

    /// Copies the error for each caller that waited on the same pull.
    pub(crate) fn duplicate(&self) -> Self {
        match self {
            Self::InvalidReference(text, reason) => {
                Self::InvalidReference(text.clone(), reason.clone())
            }
            Self::NotFound(name) => Self::NotFound(name.clone()),
            Self::Pull { reference, message } => {
                Self::Pull { reference: reference.clone(), message: message.clone() }
            }
            Self::Denied { reference, message } => {
                Self::Denied { reference: reference.clone(), message: message.clone() }
            }
            Self::NotServed { reference, reason } => {
                Self::NotServed { reference: reference.clone(), reason }
            }
            Self::Engine { engine, message } => engine.fail(message.clone()),
            Self::HostImage => Self::HostImage,
            Self::HostProcess => Self::HostProcess,
            Self::Invalid(message) => Self::Invalid(message.clone()),
            Self::Server(error) => Self::Invalid(error.to_string()),
            Self::Io { context, source } => Self::Io {
                context: context.clone(),
                source: std::io::Error::new(source.kind(), source.to_string()),
            },
        }
    }
}

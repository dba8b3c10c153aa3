//! The crate's error type.

use crate::host;

/// Why an image could not be had, in words for the user.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("invalid image reference {0:?}: {1}")]
    InvalidReference(String, String),
    #[error("no image {0} in the local store")]
    NotFound(String),
    #[error("pull {reference}: {message}")]
    Pull { reference: String, message: String },
    /// The registry does not know the caller, or does not let it.
    #[error("pull {reference}: {message}")]
    Denied { reference: String, message: String },
    #[error("the image {name} is this machine's own root filesystem, which the server gives to nobody unless it is started with --allow-host-image", name = host::NAME)]
    HostImage,
    #[error("{0}")]
    Invalid(String),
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

    /// The same error once more, for everyone who waited for one pull.
    pub(crate) fn repeat(&self) -> Self {
        match self {
            Self::InvalidReference(text, why) => Self::InvalidReference(text.clone(), why.clone()),
            Self::NotFound(name) => Self::NotFound(name.clone()),
            Self::Pull { reference, message } => Self::Pull { reference: reference.clone(), message: message.clone() },
            Self::Denied { reference, message } => Self::Denied { reference: reference.clone(), message: message.clone() },
            Self::HostImage => Self::HostImage,
            Self::Invalid(message) => Self::Invalid(message.clone()),
            Self::Io { context, source } => {
                Self::Io { context: context.clone(), source: std::io::Error::new(source.kind(), source.to_string()) }
            }
        }
    }
}

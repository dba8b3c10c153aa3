//! Classifies an image error from its text, which is all that a Pod's status has.

use crate::engine::Engine;

pub(crate) const NOT_FOUND: &str = "not found in the registry";
pub(crate) const NOT_SERVED: &str = "cannot be fetched from the server";
pub(crate) const DENIED: &str = "access is denied";
pub(crate) const ENGINE_FLAG: &str = "--images-from";
pub(crate) const HOST_IMAGE_FLAG: &str = "--allow-host-image";
pub(crate) const HOST_PROCESS_FLAG: &str = "--allow-host-processes";

/// Why a container waits for its image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImageProblem {
    /// The image does not exist, has an invalid name, is not allowed on the node, or depends on
    /// Docker or Podman.
    Unavailable,
    /// The registry needs other credentials.
    Denied,
    /// Another component, such as a CRI runtime, reports a denial in its own words.
    PossiblyDenied,
    /// A pull is in progress after a failed one. The status then names no error.
    PullingAgain,
    /// Any other error.
    Transient,
}

impl ImageProblem {
    /// Classifies `REASON: MESSAGE` from the waiting state that an agent or a kubelet wrote.
    pub fn parse(text: &str) -> Self {
        let unavailable = [
            "ErrImageNeverPull",
            "InvalidImageName",
            NOT_FOUND,
            NOT_SERVED,
            HOST_IMAGE_FLAG,
            HOST_PROCESS_FLAG,
        ];
        // Advice to use the option comes with other errors, and has no colon.
        let is_from_engine =
            Engine::ALL.iter().any(|engine| text.contains(&format!("{ENGINE_FLAG} {engine}:")));
        if text.starts_with("ImagePullBackOff") && !text.contains("ErrImagePull") {
            Self::PullingAgain
        } else if text.contains(DENIED) {
            Self::Denied
        } else if is_from_engine || unavailable.iter().any(|part| text.contains(part)) {
            Self::Unavailable
        } else if text.contains("denied") {
            Self::PossiblyDenied
        } else {
            Self::Transient
        }
    }

    /// Returns whether a retry alone cannot succeed.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Unavailable | Self::Denied)
    }

    /// Returns whether an image pull Secret may help.
    pub fn needs_credentials(self) -> bool {
        matches!(self, Self::Denied | Self::PossiblyDenied)
    }
}

#[cfg(test)]
mod tests {
    use reqwest::StatusCode;

    use super::ImageProblem::{self, *};
    use crate::{Error, engine::Engine, registry::error::RegistryError};

    #[test]
    fn classifies_own_and_upstream_errors() {
        let url = "https://example.com".parse().unwrap();
        let explain = |status| {
            RegistryError::from_response(&url, status, &Default::default(), b"")
                .explain("example.com")
        };
        let back_off = "ImagePullBackOff: Back-off pulling image \"a\"";
        assert_eq!(ImageProblem::parse(back_off), PullingAgain);
        for (error, expected) in [
            (explain(StatusCode::NOT_FOUND), Unavailable),
            (explain(StatusCode::UNAUTHORIZED), Denied),
            (explain(StatusCode::BAD_GATEWAY), Transient),
            (Error::NotServed { reference: "a".into(), reason: "b" }.to_string(), Unavailable),
            (Engine::Docker.fail("permission denied".into()).to_string(), Unavailable),
            ("add --images-from docker to `run`. timed out".into(), Transient),
            (Error::HostImage.to_string(), Unavailable),
            (Error::HostProcess.to_string(), Unavailable),
            ("pull access denied, repository does not exist".into(), PossiblyDenied),
        ] {
            let text = format!("{back_off}: ErrImagePull: {error}");
            assert_eq!(ImageProblem::parse(&text), expected, "{text}");
        }
    }
}

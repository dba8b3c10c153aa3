//! Manages images through the CRI image service.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::{CriRuntime, proto};
use crate::Error;

/// An image stored by the container runtime.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RuntimeImage {
    /// `sha256:…` of the image's configuration.
    pub id: String,
    /// The image's tags and repository digests.
    pub references: Vec<String>,
    pub size_bytes: u64,
    pub entrypoint: Vec<String>,
    pub cmd: Vec<String>,
    /// `NAME=value`.
    pub env: Vec<String>,
    pub working_dir: String,
    pub user: String,
    pub stop_signal: Option<String>,
    /// Whether it can be garbage collected: it was pulled from a registry and is not pinned.
    pub is_collectable: bool,
}

/// Access to a container runtime's own image store.
#[async_trait::async_trait]
pub trait RuntimeImages: Send + Sync {
    /// Looks up an image by reference or ID.
    async fn find_image(&self, reference: &str) -> Result<Option<RuntimeImage>, Error>;
    /// Pulls an image, trying each `(user, password)` in order and then anonymous access.
    ///
    /// # Errors
    ///
    /// Returns the first attempt's error if all attempts fail.
    async fn pull_image(
        &self,
        reference: &str,
        credentials: &[(String, String)],
    ) -> Result<RuntimeImage, Error>;
    /// Lists all images.
    async fn list_images(&self) -> Result<Vec<RuntimeImage>, Error>;
    /// Removes an image if it exists.
    async fn remove_image(&self, id: &str) -> Result<(), Error>;
}

/// The relevant part of a verbose `ImageStatus` response.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ImageInfo {
    image_spec: OciImageSpec,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct OciImageSpec {
    config: OciImageConfig,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct OciImageConfig {
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    env: Option<Vec<String>>,
    working_dir: String,
    user: String,
    stop_signal: Option<String>,
}

fn parse_image(
    image: proto::Image,
    info: &BTreeMap<String, String>,
) -> Result<RuntimeImage, Error> {
    let unreadable = |error: serde_json::Error| {
        Error::Failed(format!("the configuration of image {} cannot be read: {error}", image.id))
    };
    let info: ImageInfo = info
        .get("info")
        .map(|text| serde_json::from_str(text))
        .transpose()
        .map_err(unreadable)?
        .unwrap_or_default();
    let config = info.image_spec.config;
    Ok(RuntimeImage {
        is_collectable: !image.pinned && !image.repo_digests.is_empty(),
        references: image.repo_tags.into_iter().chain(image.repo_digests).collect(),
        id: image.id,
        size_bytes: image.size,
        entrypoint: config.entrypoint.unwrap_or_default(),
        cmd: config.cmd.unwrap_or_default(),
        env: config.env.unwrap_or_default(),
        working_dir: config.working_dir,
        user: config.user,
        stop_signal: config.stop_signal,
    })
}

fn build_image_spec(image: &str) -> Option<proto::ImageSpec> {
    Some(proto::ImageSpec { image: image.to_owned() })
}

#[async_trait::async_trait]
impl RuntimeImages for CriRuntime {
    async fn find_image(&self, reference: &str) -> Result<Option<RuntimeImage>, Error> {
        let request =
            proto::ImageStatusRequest { image: build_image_spec(reference), verbose: true };
        let response: proto::ImageStatusResponse =
            self.client.call_images("ImageStatus", request).await?;
        response.image.map(|image| parse_image(image, &response.info)).transpose()
    }

    async fn pull_image(
        &self,
        reference: &str,
        credentials: &[(String, String)],
    ) -> Result<RuntimeImage, Error> {
        // An empty user marks an OAuth 2 refresh token.
        let attempts =
            credentials.iter().cloned().map(|(username, secret)| match username.is_empty() {
                true => Some(proto::AuthConfig { identity_token: secret, ..Default::default() }),
                false => {
                    Some(proto::AuthConfig { username, password: secret, ..Default::default() })
                }
            });
        let mut first_error = None;
        for auth in attempts.chain([None]) {
            let request = proto::PullImageRequest { image: build_image_spec(reference), auth };
            match self
                .client
                .without_timeout()
                .call_images::<_, proto::PullImageResponse>("PullImage", request)
                .await
            {
                Ok(pulled) => {
                    let id = pulled.image_ref;
                    return self.find_image(&id).await?.ok_or_else(|| {
                        Error::Failed(format!("image {id} disappeared after it was pulled"))
                    });
                }
                // `NotFound` is reserved for sandboxes and containers.
                Err(Error::NotFound(reason)) => {
                    first_error.get_or_insert(Error::Failed(reason));
                }
                Err(error) => {
                    first_error.get_or_insert(error);
                }
            }
        }
        Err(first_error.unwrap_or_else(|| Error::NotFound(reference.to_owned())))
    }

    async fn list_images(&self) -> Result<Vec<RuntimeImage>, Error> {
        let response: proto::ListImagesResponse =
            self.client.call_images("ListImages", proto::Empty {}).await?;
        response.images.into_iter().map(|image| parse_image(image, &BTreeMap::new())).collect()
    }

    async fn remove_image(&self, id: &str) -> Result<(), Error> {
        self.client
            .call_images::<_, proto::Empty>(
                "RemoveImage",
                proto::RemoveImageRequest { image: build_image_spec(id) },
            )
            .await
            .map(drop)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn parses_image_status() {
        let text = r#"{"chainID":"sha256:2","imageSpec":{"architecture":"amd64","config":{"Env":["PATH=/bin"],"Cmd":["sh"],"User":"app","StopSignal":"SIGINT"}}}"#;
        let image = proto::Image {
            id: "sha256:1".into(),
            repo_tags: vec!["docker.io/library/a:1".into()],
            size: 7,
            ..proto::Image::default()
        };
        let parsed =
            parse_image(image.clone(), &BTreeMap::from([("info".to_owned(), text.to_owned())]))
                .unwrap();
        assert_eq!(
            (parsed.id.as_str(), parsed.cmd, parsed.env, parsed.user.as_str()),
            ("sha256:1", vec!["sh".to_owned()], vec!["PATH=/bin".to_owned()], "app")
        );
        assert_eq!(
            (parsed.stop_signal.as_deref(), parsed.entrypoint.len(), parsed.references.len()),
            (Some("SIGINT"), 0, 1)
        );
        assert_eq!(parse_image(image.clone(), &BTreeMap::new()).unwrap().cmd.len(), 0);
        assert!(
            parse_image(image, &BTreeMap::from([("info".to_owned(), "{".to_owned())])).is_err()
        );
    }
}

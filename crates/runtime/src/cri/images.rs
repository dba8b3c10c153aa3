//! The images of a container runtime.
//!
//! In: references, credentials. Out: what a container needs to know of an image. Never: unpacks anything (the runtime does).

use std::collections::BTreeMap;

use serde::Deserialize;

use super::{CriRuntime, proto};
use crate::Error;

/// An image that the container runtime has.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RuntimeImage {
    /// `sha256:…` of the image's configuration.
    pub id: String,
    pub references: Vec<String>,
    pub size_bytes: u64,
    pub entrypoint: Vec<String>,
    pub cmd: Vec<String>,
    /// `NAME=value`.
    pub env: Vec<String>,
    pub working_dir: String,
    pub user: String,
    pub stop_signal: Option<String>,
    /// It came from a registry, and the runtime does not need it itself.
    pub dispensable: bool,
}

/// Images that the container runtime keeps itself.
#[async_trait::async_trait]
pub trait RuntimeImages: Send + Sync {
    /// By reference or id; `None`: it is not there.
    async fn image(&self, reference: &str) -> Result<Option<RuntimeImage>, Error>;
    /// From its registry. Each user and password is tried, in this order, then none.
    async fn pull_image(&self, reference: &str, credentials: &[(String, String)]) -> Result<RuntimeImage, Error>;
    /// All of them.
    async fn list_images(&self) -> Result<Vec<RuntimeImage>, Error>;
    /// One that is not there is fine.
    async fn remove_image(&self, id: &str) -> Result<(), Error>;
}

/// The part of `ImageStatus`' verbose answer that matters.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Info {
    image_spec: Specification,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Specification {
    config: Configuration,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Configuration {
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    env: Option<Vec<String>>,
    working_dir: String,
    user: String,
    stop_signal: Option<String>,
}

fn described(image: proto::Image, info: &BTreeMap<String, String>) -> Result<RuntimeImage, Error> {
    let unreadable = |error: serde_json::Error| Error::Failed(format!("the configuration of image {} cannot be read: {error}", image.id));
    let info: Info = info.get("info").map(|text| serde_json::from_str(text)).transpose().map_err(unreadable)?.unwrap_or_default();
    let config = info.image_spec.config;
    Ok(RuntimeImage {
        dispensable: !image.pinned && !image.repo_digests.is_empty(),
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

fn named(image: &str) -> Option<proto::ImageSpec> {
    Some(proto::ImageSpec { image: image.to_owned() })
}

#[async_trait::async_trait]
impl RuntimeImages for CriRuntime {
    async fn image(&self, reference: &str) -> Result<Option<RuntimeImage>, Error> {
        let request = proto::ImageStatusRequest { image: named(reference), verbose: true };
        let answer: proto::ImageStatusResponse = self.client.images("ImageStatus", request).await?;
        answer.image.map(|image| described(image, &answer.info)).transpose()
    }

    async fn pull_image(&self, reference: &str, credentials: &[(String, String)]) -> Result<RuntimeImage, Error> {
        // An empty user marks an OAuth 2 refresh token.
        let tries = credentials.iter().cloned().map(|(username, secret)| match username.is_empty() {
            true => Some(proto::AuthConfig { identity_token: secret, ..Default::default() }),
            false => Some(proto::AuthConfig { username, password: secret, ..Default::default() }),
        });
        let mut refused = None;
        for auth in tries.chain([None]) {
            let request = proto::PullImageRequest { image: named(reference), auth };
            match self.client.patient().images::<_, proto::PullImageResponse>("PullImage", request).await {
                Ok(pulled) => {
                    let id = pulled.image_ref;
                    return self.image(&id).await?.ok_or_else(|| Error::Failed(format!("image {id} is gone again")));
                }
                // Of the image, not of a sandbox or a container.
                Err(Error::NotFound(why)) => drop(refused.get_or_insert(Error::Failed(why))),
                Err(error) => drop(refused.get_or_insert(error)),
            }
        }
        Err(refused.unwrap_or_else(|| Error::NotFound(reference.to_owned())))
    }

    async fn list_images(&self) -> Result<Vec<RuntimeImage>, Error> {
        let answer: proto::ListImagesResponse = self.client.images("ListImages", proto::Empty {}).await?;
        answer.images.into_iter().map(|image| described(image, &BTreeMap::new())).collect()
    }

    async fn remove_image(&self, id: &str) -> Result<(), Error> {
        self.client.images::<_, proto::Empty>("RemoveImage", proto::RemoveImageRequest { image: named(id) }).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn what_the_runtime_tells_of_an_image() {
        let text = r#"{"chainID":"sha256:2","imageSpec":{"architecture":"amd64","config":{"Env":["PATH=/bin"],"Cmd":["sh"],"User":"app","StopSignal":"SIGINT"}}}"#;
        let image =
            proto::Image { id: "sha256:1".into(), repo_tags: vec!["docker.io/library/a:1".into()], size: 7, ..proto::Image::default() };
        let found = described(image.clone(), &BTreeMap::from([("info".to_owned(), text.to_owned())])).unwrap();
        assert_eq!(
            (found.id.as_str(), found.cmd, found.env, found.user.as_str()),
            ("sha256:1", vec!["sh".to_owned()], vec!["PATH=/bin".to_owned()], "app")
        );
        assert_eq!((found.stop_signal.as_deref(), found.entrypoint.len(), found.references.len()), (Some("SIGINT"), 0, 1));
        assert_eq!(described(image.clone(), &BTreeMap::new()).unwrap().cmd.len(), 0);
        assert!(described(image, &BTreeMap::from([("info".to_owned(), "{".to_owned())])).is_err());
    }
}

//! Takes images from the store of Docker or Podman, through their command-line tools.
//!
//! A copy is stored under the engine's image ID and never under a tag. A tag therefore cannot
//! select an outdated copy, and an image whose ID is unchanged is not copied again.

use std::{fmt, fs::File, io, str::FromStr};

use piecework_runtime::host_command::HostCommand;
use serde::Deserialize;
use tokio::time::timeout;

use crate::{
    Error, PullSource,
    limits::{ENGINE_HINT_TIMEOUT, ENGINE_TIMEOUT},
    oci::digest,
    problem::ENGINE_FLAG,
    reference::{Reference, Version},
};

/// The Node label that names the engine from which the node takes images. It is empty without one.
pub const NODE_LABEL: &str = "piecework.dev/images-from";
const PREFIX: &str = "piecework.dev/";
/// How Docker and Podman say that they lack an image. Their exit codes are those of any failure.
/// Either program can stand in for the other, so both phrases apply to both.
const ABSENT_PHRASES: [&str; 2] = ["no such image", "image not known"];

/// A container engine on this host. It displays as the name of its program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Engine {
    Docker,
    Podman,
}

/// What a node does with the engines on its host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum EngineUse {
    /// It never runs them.
    #[default]
    Never,
    /// It asks them only to explain why an image is missing.
    Suggest,
    /// It takes every image that this engine has.
    Take(Engine),
}

/// One version of an image in an engine's store, written as `piecework.dev/ENGINE@ID`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EngineImage {
    pub engine: Engine,
    /// `sha256:HEX`. Depending on the engine, it is the digest of a configuration or of an index.
    pub id: String,
}

/// An element of the output of `image inspect`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct InspectedImage {
    id: String,
    repo_tags: Option<Vec<String>>,
}

impl fmt::Display for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Docker => "docker",
            Self::Podman => "podman",
        })
    }
}

impl FromStr for Engine {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let found = Self::ALL.into_iter().find(|engine| engine.to_string() == text);
        found.ok_or_else(|| Error::Invalid("expected docker or podman".into()))
    }
}

impl Engine {
    pub(crate) const ALL: [Self; 2] = [Self::Docker, Self::Podman];

    /// Returns the version that the engine has under this name now.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Engine`] unless the engine answers with the image, or that it has none.
    pub async fn find(self, reference: &str) -> Result<Option<EngineImage>, Error> {
        // A name that piecework has made up must not depend on the engine.
        let names = Reference::list_spellings(reference);
        let Some(names) = names.ok().filter(|_| !reference.starts_with(PREFIX)) else {
            return Ok(None);
        };
        // An engine would take a bare name such as `db` for the start of an ID.
        let has_version = reference.rsplit('/').next().is_some_and(|end| end.contains(':'));
        let query = if has_version { reference.to_owned() } else { format!("{reference}:latest") };
        let inspect = async {
            let command = HostCommand::new(&self.to_string(), &["image", "inspect", &query]);
            parse_id(&self.run(command).await?, &names)
        };
        let late = || io::Error::other(format!("no answer in {} s", ENGINE_TIMEOUT.as_secs()));
        match timeout(ENGINE_TIMEOUT, inspect).await.unwrap_or_else(|_| Err(late())) {
            Ok(id) => Ok(id.map(|id| EngineImage { engine: self, id })),
            Err(error) if is_absence(&error.to_string()) => Ok(None),
            Err(error) => Err(self.fail(format!("cannot look up {reference}: {error}"))),
        }
    }

    /// Returns the advice to use the option, if an installed engine has the image.
    pub async fn suggest(reference: &str) -> Option<String> {
        for engine in Self::ALL {
            if let Ok(Ok(Some(_))) = timeout(ENGINE_HINT_TIMEOUT, engine.find(reference)).await {
                return Some(format!(
                    "{engine} has {reference}; to use it, add {ENGINE_FLAG} {engine} to `run`, \
                     `with` or `server`"
                ));
            }
        }
        None
    }

    /// Returns the stdout of the engine's program. An error quotes its messages on one line.
    async fn run(self, command: HostCommand) -> io::Result<String> {
        let output = command.output().await;
        let output = output.map_err(|e| io::Error::other(format!("cannot run {self}: {e}")))?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let stderr = String::from_utf8_lossy(&output.stderr);
        let messages = Vec::from_iter(stderr.split_whitespace()).join(" ");
        Err(io::Error::other(format!("{messages} ({})", output.status)))
    }

    pub(crate) fn fail(self, message: String) -> Error {
        Error::Engine { engine: self, message }
    }
}

impl fmt::Display for EngineImage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}@{}", self.engine, self.id)
    }
}

impl EngineImage {
    /// Returns `None` for any other kind of reference.
    pub fn parse(reference: &str) -> Option<Self> {
        let reference = Reference::parse(reference).ok()?;
        let engine = reference.name().strip_prefix(PREFIX)?.parse().ok()?;
        let Version::Digest(id) = reference.version else { return None };
        Some(Self { engine, id })
    }

    /// Returns where to pull the image from.
    ///
    /// # Errors
    ///
    /// Fails unless `engines` takes images from its engine. Anyone can write such a name in a Pod.
    pub fn into_source(self, engines: EngineUse) -> Result<PullSource, Error> {
        if engines != EngineUse::Take(self.engine) {
            return Err(self.engine.fail(format!("this node needs that option to get {self}")));
        }
        Ok(PullSource::Engine(self))
    }

    /// Writes the image to `archive`. Naming it by ID keeps a concurrent build from replacing it.
    pub(crate) async fn save(&self, archive: &File) -> Result<(), Error> {
        let fail = |error| self.engine.fail(format!("cannot copy {}: {error}", self.id));
        let command = HostCommand::new(&self.engine.to_string(), &["save", &self.id]);
        let command = command.with_stdout(archive.try_clone().map_err(fail)?);
        self.engine.run(command).await.map(drop).map_err(fail)
    }
}

/// Returns the ID in the output of `image inspect`, if the image has one of `names`. Podman also
/// answers with an image from another registry whose name merely ends in the same way.
fn parse_id(output: &str, names: &[Reference]) -> io::Result<Option<String>> {
    let [image]: [InspectedImage; 1] = serde_json::from_str(output)?;
    let mut tags = image.repo_tags.iter().flatten().filter_map(|tag| Reference::parse(tag).ok());
    let is_named = names.iter().any(|name| matches!(name.version, Version::Digest(_)))
        || tags.any(|tag| names.contains(&tag));
    let id = format!("sha256:{}", digest::strip_algorithm(&image.id));
    digest::parse(&id).ok_or_else(|| io::Error::other(format!("invalid ID {:?}", image.id)))?;
    Ok(is_named.then_some(id))
}

fn is_absence(message: &str) -> bool {
    ABSENT_PHRASES.iter().any(|phrase| message.to_lowercase().contains(phrase))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn accepts_only_an_image_that_has_the_name() {
        let hex = "a".repeat(64);
        let id = format!("sha256:{hex}");
        for (reference, reported_id, tags, is_found) in [
            ("app:1", &hex, json!(["localhost/app:1"]), true),
            ("app", &id, json!(["other:2", "app:latest"]), true),
            ("app:1", &hex, json!(["quay.io/team/app:1"]), false),
            ("docker.io/library/app:1", &hex, json!(["localhost/app:1"]), false),
            (&format!("app@{id}"), &id, json!(null), true),
        ] {
            let output = json!([{"Id": reported_id, "RepoTags": tags}]).to_string();
            let found = parse_id(&output, &Reference::list_spellings(reference).unwrap()).unwrap();
            assert_eq!(found.as_ref(), is_found.then_some(&id), "{reference} {tags}");
        }
    }

    #[test]
    fn unexpected_output_is_an_error() {
        for output in ["", "[]", r#"[{"Id": "--help", "RepoTags": ["app:1"]}]"#] {
            let names = Reference::list_spellings("app:1").unwrap();
            assert!(parse_id(output, &names).is_err(), "{output}");
        }
    }

    #[test]
    fn tells_a_missing_image_from_a_failure() {
        for (message, expected) in [
            ("Error: inspecting object: app:1: image not known", true),
            ("Error response from daemon: No such image: app:1", true),
            ("Cannot connect to the Docker daemon at unix:///var/run/docker.sock.", false),
            ("cannot run podman: No such file or directory (os error 2)", false),
            ("Error: layer not known", false),
        ] {
            assert_eq!(is_absence(message), expected, "{message}");
        }
    }

    #[test]
    fn the_name_of_a_copy_gives_no_access_to_an_engine() {
        let image = EngineImage { engine: Engine::Podman, id: String::new() };
        for engines in [EngineUse::Never, EngineUse::Suggest, EngineUse::Take(Engine::Docker)] {
            assert!(image.clone().into_source(engines).is_err(), "{engines:?}");
        }
        assert!(image.into_source(EngineUse::Take(Engine::Podman)).is_ok());
    }

    #[test]
    fn parses_only_the_name_of_a_copy() {
        let id = format!("sha256:{}", "a".repeat(64));
        let image = EngineImage { engine: Engine::Podman, id: id.clone() };
        assert_eq!(EngineImage::parse(&image.to_string()), Some(image));
        for other in ["piecework.dev/podman:1".to_owned(), format!("podman@{id}")] {
            assert_eq!(EngineImage::parse(&other), None, "{other}");
        }
    }
}

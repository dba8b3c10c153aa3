//! Registry credentials from image pull Secrets and from the logins of Podman and Docker.
//!
//! Only the node's own files can name credential helpers; a Secret never runs a program. Secrets are
//! not logged or printed.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::{Path, PathBuf},
};

use base64::Engine;
use serde::Deserialize;

use super::credential_helper;
use crate::{
    limits::MAX_CREDENTIALS,
    oci::{go_json, reference::canonicalize_registry},
};

const FIELDS: &[&str] =
    &["auths", "credHelpers", "credsStore", "auth", "username", "password", "identitytoken"];

#[derive(Deserialize, Default)]
struct DockerConfig {
    #[serde(default)]
    auths: BTreeMap<String, Auth>,
}

/// An `auth.json` or `config.json` of the user that this process runs as.
#[derive(Deserialize, Default)]
#[serde(default, rename_all = "camelCase")]
struct NodeConfig {
    auths: BTreeMap<String, Auth>,
    cred_helpers: BTreeMap<String, String>,
    creds_store: String,
}

impl NodeConfig {
    /// Returns the files in the order of containers-auth.json(5).
    fn list_paths() -> impl Iterator<Item = PathBuf> {
        let read = |name| std::env::var_os(name).filter(|it| !it.is_empty()).map(PathBuf::from);
        // Not only `$HOME`: system services have none.
        let in_home = |name| Some(std::env::home_dir()?.join(name));
        let podman = |directory: PathBuf| directory.join("containers/auth.json");
        let without_session = || {
            let uid = rustix::process::getuid().as_raw();
            // Only root may be able to enter this directory.
            Some(PathBuf::from(format!("/run/containers/{uid}/auth.json"))).filter(|it| it.exists())
        };
        let paths = [
            read("REGISTRY_AUTH_FILE")
                .or_else(|| read("XDG_RUNTIME_DIR").map(podman))
                .or_else(without_session),
            read("XDG_CONFIG_HOME").or_else(|| in_home(".config")).map(podman),
            read("DOCKER_CONFIG").or_else(|| in_home(".docker")).map(|it| it.join("config.json")),
        ];
        paths.into_iter().flatten()
    }

    fn load(path: &Path) -> Result<Self, String> {
        match piecework_text::read(path) {
            // The decoder's message may quote a secret.
            Ok(bytes) if !bytes.trim_ascii().is_empty() => go_json::decode(&bytes, FIELDS)
                .map_err(|_| format!("{} is malformed", path.display())),
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(format!("cannot read {}: {error}", path.display()))
            }
            _ => Ok(Self::default()),
        }
    }

    /// Returns the helper program for `registry`. An empty `credHelpers` entry turns `credsStore`
    /// off.
    fn find_helper(&self, registry: &str) -> Option<String> {
        let name = self
            .cred_helpers
            .iter()
            .find(|(key, _)| parse_key(key).0 == registry)
            .map_or(&self.creds_store, |(_, name)| name);
        (!name.is_empty()).then(|| format!("docker-credential-{name}"))
    }
}

/// The credentials to try for one image.
pub struct ResolvedCredentials {
    /// Users and passwords, in order. An empty user marks an OAuth 2 refresh token.
    pub credentials: Vec<(String, String)>,
    /// Why some of the node's credentials are missing. The image may be public, so it is no error.
    pub warning: Option<String>,
}

#[derive(Deserialize, Default)]
struct Auth {
    /// `user:password` in base64.
    #[serde(default)]
    auth: String,
    #[serde(default)]
    username: String,
    #[serde(default)]
    password: String,
    /// A refresh token that `docker login` stores instead of the password for some registries
    /// (Azure).
    #[serde(default)]
    identitytoken: String,
}

/// Credentials from any number of documents, in the order in which they were added.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Keyring {
    entries: Vec<KeyringEntry>,
}

#[derive(Clone, PartialEq, Eq)]
struct KeyringEntry {
    /// Each DNS label may contain `*` wildcards.
    host: String,
    /// A repository path prefix. Empty matches the whole registry.
    path: String,
    user: String,
    password: String,
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Keyring({} entries)", self.entries.len())
    }
}

impl Keyring {
    /// Returns this keyring's credentials for an image, then the helper's and the `auths` of each of
    /// the node's files. Nothing is cached, so a helper can renew short-lived credentials.
    pub async fn resolve(&self, registry: &str, repository: &str) -> ResolvedCredentials {
        let mut credentials = self.find_candidates(registry, repository);
        let mut warning = None;
        for path in NodeConfig::list_paths() {
            let config = NodeConfig::load(&path).unwrap_or_else(|problem| {
                warning = Some(problem);
                NodeConfig::default()
            });
            if let Some(program) = config.find_helper(registry) {
                match credential_helper::fetch_credential(&program, registry).await {
                    Ok(credential) => credentials.extend(credential),
                    Err(error) => {
                        warning = Some(format!("the credential helper {program} {error}"))
                    }
                }
            }
            let mut stored = Keyring::default();
            stored.add(config.auths);
            credentials.extend(stored.find_candidates(registry, repository));
        }
        let mut seen = BTreeSet::new();
        credentials.retain(|credential| seen.insert(credential.clone()));
        ResolvedCredentials { credentials, warning }
    }

    /// Adds the `.dockerconfigjson` (`{"auths": {…}}`) of a `kubernetes.io/dockerconfigjson`
    /// Secret.
    pub fn add_config(&mut self, bytes: &[u8]) -> Result<(), serde_json::Error> {
        let config: DockerConfig = go_json::decode(bytes, FIELDS)?;
        self.add(config.auths);
        Ok(())
    }

    /// Adds the `.dockercfg` of a `kubernetes.io/dockercfg` Secret, which has no `auths` wrapper.
    pub fn add_legacy(&mut self, bytes: &[u8]) -> Result<(), serde_json::Error> {
        let auths = go_json::decode(bytes, FIELDS)?;
        self.add(auths);
        Ok(())
    }

    fn add(&mut self, auths: BTreeMap<String, Auth>) {
        for (key, auth) in auths {
            let refresh_token = (!auth.identitytoken.is_empty())
                .then(|| (String::new(), auth.identitytoken.clone()));
            for (user, password) in auth.into_credential().into_iter().chain(refresh_token) {
                let (host, path) = parse_key(&key);
                self.entries.push(KeyringEntry { host, path, user, password });
            }
        }
    }

    /// Returns up to [`MAX_CREDENTIALS`] distinct `(user, password)` pairs for an image, most
    /// specific first.
    pub fn find_candidates(&self, registry: &str, repository: &str) -> Vec<(String, String)> {
        let mut matching: Vec<&KeyringEntry> =
            self.entries.iter().filter(|entry| entry.matches(registry, repository)).collect();
        // The stable sort keeps document order for ties.
        matching
            .sort_by_key(|entry| (entry.host.contains('*'), std::cmp::Reverse(entry.path.len())));
        let mut pairs = Vec::new();
        for entry in matching {
            let pair = (entry.user.clone(), entry.password.clone());
            if pairs.len() < MAX_CREDENTIALS && !pairs.contains(&pair) {
                pairs.push(pair);
            }
        }
        pairs
    }

    /// Returns a hash that identifies the keyring without revealing its secrets.
    pub(crate) fn fingerprint(&self) -> String {
        let mut digest = piecework_content::Hasher::new();
        for entry in &self.entries {
            for text in [&entry.host, &entry.path, &entry.user, &entry.password] {
                digest.update(&(text.len() as u64).to_be_bytes());
                digest.update(text.as_bytes());
            }
        }
        digest.finish().hex()
    }
}

impl Auth {
    fn into_credential(self) -> Option<(String, String)> {
        if self.auth.is_empty() {
            return (!self.username.is_empty()).then_some((self.username, self.password));
        }
        // Like upstream, tolerate line breaks and missing padding.
        let text: String = self.auth.split_ascii_whitespace().collect();
        let decoded = base64::engine::general_purpose::STANDARD_NO_PAD
            .decode(text.trim_end_matches('='))
            .ok()?;
        let (user, password) = std::str::from_utf8(&decoded).ok()?.split_once(':')?;
        let password = password.trim_end_matches('\0');
        Some((
            user.to_string(),
            if password.is_empty() { self.identitytoken } else { password.to_string() },
        ))
    }
}

impl KeyringEntry {
    fn matches(&self, registry: &str, repository: &str) -> bool {
        let path_matches = self.path.is_empty()
            || repository
                .strip_prefix(self.path.as_str())
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
        let (patterns, labels): (Vec<&str>, Vec<&str>) =
            (self.host.split('.').collect(), registry.split('.').collect());
        path_matches
            && patterns.len() == labels.len()
            && patterns.iter().zip(labels).all(|(pattern, part)| label_matches(pattern, part))
    }
}

/// Matches one DNS label against a pattern with `*` wildcards.
fn label_matches(pattern: &str, text: &str) -> bool {
    let Some((first, others)) = pattern.split_once('*') else { return pattern == text };
    let (between, last) = others.rsplit_once('*').unwrap_or(("", others));
    let inner = text.strip_prefix(first).and_then(|rest| rest.strip_suffix(last));
    // Taking the earliest match of each piece makes backtracking unnecessary.
    inner
        .and_then(|inner| {
            between.split('*').try_fold(inner, |rest, piece| Some(rest.split_once(piece)?.1))
        })
        .is_some()
}

/// Splits an `auths` key into host and path, dropping any scheme and API version.
fn parse_key(key: &str) -> (String, String) {
    let key = key.strip_prefix("https://").or_else(|| key.strip_prefix("http://")).unwrap_or(key);
    let (host, path) = key.split_once('/').unwrap_or((key, ""));
    let path = path.trim_matches('/');
    let strip_version = |version: &str| {
        path.strip_prefix(version).filter(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let path =
        strip_version("v1").or_else(|| strip_version("v2")).unwrap_or(path).trim_matches('/');
    // Docker Hub keeps its credentials under its old address.
    (canonicalize_registry(host).to_string(), path.to_string())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn wildcards_match_any_text() {
        let stars = "*".repeat(500_000);
        let almost = "a*".repeat(40) + "b*";
        for (pattern, text, expected) in [
            ("*", "", true),
            ("eu-*", "eu-west", true),
            ("*-west", "eu-east", false),
            ("a*a", "a", false),
            ("a*b*c*d", "acbcd", true),
            ("a*b*c*d", "acbd", false),
            (&stars, "docker", true),
            (&almost, &"a".repeat(60), false),
        ] {
            assert_eq!(label_matches(pattern, text), expected, "{pattern:.20} {text}");
        }
    }

    #[test]
    fn the_most_specific_is_tried_first() {
        let mut keyring = Keyring::default();
        keyring
            .add_config(
                br#"{"auths":{"https://index.docker.io/v1/":{"auth":"YTpi"},"r.example:5000":{"auth":"YzpkOmU="},"empty.example":{},
                "*.corp.example":{"username":"wide","password":"w"},"eu.corp.example/team":{"username":"team","password":"t"},
                "eu.corp.example":{"username":"all","password":"a"}}}"#,
            )
            .unwrap();
        keyring
            .add_legacy(
                br#"{"old.example":{"Username":"o","Password":"p","auth":null},"r.example:5000":{"auth":"YzpkOmU="},
                "bare.example":{"auth":"Yzpk\nOmU"},"token.example":{"auth":"MDAwMDo=","identitytoken":"eyJ"},
                "https://api.example/v2/":{"auth":"YTpi"},"api.example/v2ray":{"auth":"YzpkOmU="}}"#,
            )
            .unwrap();
        let users = |registry: &str, repository: &str| -> Vec<String> {
            keyring
                .find_candidates(registry, repository)
                .into_iter()
                .map(|(user, password)| format!("{user}/{password}"))
                .collect()
        };
        for (registry, repository, expected) in [
            ("docker.io", "library/perl", &["a/b"][..]),
            ("r.example:5000", "x", &["c/d:e"]),
            ("r.example", "x", &[]),
            ("empty.example", "x", &[]),
            ("old.example", "x", &["o/p"]),
            ("bare.example", "x", &["c/d:e"]),
            ("token.example", "x", &["0000/eyJ", "/eyJ"]),
            ("api.example", "v2ray/app", &["c/d:e", "a/b"]),
            ("api.example", "ray/app", &["a/b"]),
            ("eu.corp.example", "team/app", &["team/t", "all/a", "wide/w"]),
            ("eu.corp.example", "teams/app", &["all/a", "wide/w"]),
            ("us.corp.example", "team", &["wide/w"]),
            ("a.b.corp.example", "team", &[]),
        ] {
            assert_eq!(users(registry, repository), expected, "{registry}/{repository}");
        }
        assert!(Keyring::default().add_config(b"not json").is_err());
        assert!(!format!("{keyring:?}").contains("wide"));
        assert_ne!(keyring.fingerprint(), Keyring::default().fingerprint());
    }
}

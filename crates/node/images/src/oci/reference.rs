//! Parses image references and normalizes them to the form under which images are stored.
//!
//! `oci_spec::distribution::Reference` is not used: it rejects IPv6 registries (test
//! `parses_and_normalizes_references`) and accepts invalid ports (`rejects_invalid_references`).

use std::fmt;

use crate::Error;

/// The registry used when a reference names none.
pub const DEFAULT_REGISTRY: &str = "docker.io";
/// The tag used when a reference has neither tag nor digest.
pub const DEFAULT_TAG: &str = "latest";

/// A parsed, fully qualified reference. A digest takes precedence over a tag.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reference {
    /// Host and optional port, e.g. `docker.io` or `127.0.0.1:5000`.
    pub registry: String,
    /// Path in the registry, e.g. `library/perl`.
    pub repository: String,
    /// The tag or digest.
    pub version: Version,
}

/// The last part of a reference.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// A mutable tag.
    Tag(String),
    /// The digest of a manifest or an index, as `ALGORITHM:HEX`.
    Digest(String),
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.version {
            Version::Tag(tag) => write!(f, "{}/{}:{tag}", self.registry, self.repository),
            Version::Digest(digest) => write!(f, "{}/{}@{digest}", self.registry, self.repository),
        }
    }
}

impl Reference {
    /// Parses and qualifies a reference using Docker's rules. The first component is a registry if
    /// it contains `.` or `:`, or is `localhost`.
    ///
    /// # Errors
    ///
    /// Returns [`Error::InvalidReference`] if any part is malformed.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let invalid = |reason: &str| Error::InvalidReference(text.to_string(), reason.to_string());
        if text.is_empty() {
            return Err(invalid("it is empty"));
        }
        if text.len() > 512 {
            return Err(invalid("it is longer than 512 bytes"));
        }
        let (name, digest) = match text.split_once('@') {
            Some((name, digest)) => (name, Some(digest)),
            None => (text, None),
        };
        // A colon after the last slash starts the tag; one before it belongs to a port.
        let tag_index = name.rfind(':').filter(|index| !name[*index..].contains('/'));
        let (path, tag) = match tag_index {
            // As in Docker, a bare `localhost:5000` is a repository and a tag.
            Some(index) => (&name[..index], Some(&name[index + 1..])),
            None => (name, None),
        };
        let (registry, repository) = match path.split_once('/') {
            Some((first, rest)) if names_registry(first) => (first.to_string(), rest.to_string()),
            Some(_) => (DEFAULT_REGISTRY.to_string(), path.to_string()),
            None => (DEFAULT_REGISTRY.to_string(), format!("library/{path}")),
        };
        let registry = canonicalize_registry(&registry).to_owned();
        let repository = if registry == DEFAULT_REGISTRY && !repository.contains('/') {
            format!("library/{repository}")
        } else {
            repository
        };
        if !is_valid_registry(&registry) {
            return Err(invalid("the registry is not a host name with an optional port"));
        }
        for part in repository.split('/') {
            validate_component(part).map_err(invalid)?;
        }
        let version = match (digest, tag) {
            (Some(digest), _) => Version::Digest(validate_digest(digest).ok_or_else(|| {
                invalid("the digest must be `sha256:` followed by 64 hex digits")
            })?),
            (None, Some(tag)) => {
                let mut letters = tag.chars();
                let first_ok =
                    letters.next().is_some_and(|c| c.is_ascii_alphanumeric() || c == '_');
                if !first_ok
                    || tag.len() > 128
                    || !letters.all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
                {
                    return Err(invalid(
                        "the tag must have at most 128 letters, digits, '_', '.' or '-', and must \
                         not start with '.' or '-'",
                    ));
                }
                Version::Tag(tag.to_string())
            }
            (None, None) => Version::Tag(DEFAULT_TAG.to_string()),
        };
        // A tag beside a digest must still be well formed, though it is dropped.
        if matches!(version, Version::Digest(_)) && tag.is_some_and(str::is_empty) {
            return Err(invalid("the tag is empty"));
        }
        Ok(Self { registry, repository, version })
    }

    /// Returns the names under which an image called `text` may have been built or imported. The
    /// first is that of [`Self::parse`]. Podman and Buildah put a tag that names no registry under
    /// `localhost`, so such a tag has a second one.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::parse`].
    pub fn list_spellings(text: &str) -> Result<Vec<Self>, Error> {
        let mut names = vec![Self::parse(text)?];
        let has_registry = text.split_once('/').is_some_and(|(first, _)| names_registry(first));
        if !has_registry && !text.contains('@') {
            names.extend(Self::parse(&format!("localhost/{text}")).ok());
        }
        Ok(names)
    }

    /// Returns the registry and repository, without the tag or digest.
    pub fn name(&self) -> String {
        format!("{}/{}", self.registry, self.repository)
    }

    /// Returns whether the registry is on loopback, where Docker allows plain HTTP.
    pub fn is_loopback(&self) -> bool {
        is_loopback(&self.registry)
    }
}

/// Returns whether the first component of a path is a registry, and not a part of the repository.
fn names_registry(component: &str) -> bool {
    component.contains(['.', ':']) || component == "localhost" || component.starts_with('[')
}

/// Returns whether `host` or `host:port` is `localhost` or a loopback address.
pub fn is_loopback(registry: &str) -> bool {
    let host = match registry.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => registry.split(':').next().unwrap_or_default(),
    };
    host == "localhost"
        || host.ends_with(".localhost")
        || host.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Returns the digest if it is a well-formed SHA-256, SHA-384 or SHA-512 digest.
pub fn validate_digest(digest: &str) -> Option<String> {
    super::digest::parse(digest).map(|_| digest.to_string())
}

/// Maps Docker Hub's addresses to its name in references.
pub(crate) fn canonicalize_registry(host: &str) -> &str {
    if matches!(host, "index.docker.io" | "registry-1.docker.io") { DEFAULT_REGISTRY } else { host }
}

pub(crate) fn is_valid_registry(registry: &str) -> bool {
    let (host, port) = match registry.strip_prefix('[') {
        Some(rest) => match rest.split_once(']') {
            Some((ip, "")) => return ip.parse::<std::net::Ipv6Addr>().is_ok(),
            Some((ip, port)) if ip.parse::<std::net::Ipv6Addr>().is_ok() => {
                ("ipv6", port.strip_prefix(':').or(Some("")))
            }
            _ => return false,
        },
        None => match registry.split_once(':') {
            Some((host, port)) => (host, Some(port)),
            None => (registry, None),
        },
    };
    let port_ok = port.is_none_or(|p| p.parse::<u16>().is_ok_and(|n| n > 0));
    let label_ok = |label: &str| {
        !label.is_empty()
            && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    port_ok && host.split('.').all(label_ok)
}

fn validate_component(part: &str) -> Result<(), &'static str> {
    if part.is_empty() {
        return Err("the name has an empty component");
    }
    if part.chars().any(|c| c.is_ascii_uppercase()) {
        return Err("the repository must be lower case");
    }
    let alnum = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    if !part.chars().all(|c| alnum(c) || "._-".contains(c)) {
        return Err("the repository has a character other than a-z, 0-9, '.', '_', '-' and '/'");
    }
    if !part.starts_with(alnum) || !part.ends_with(alnum) {
        return Err("a component of the name starts or ends with a separator");
    }
    if part.contains("..") || part.contains("___") {
        return Err("a component of the name has two separators in a row");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEX: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

    #[test]
    #[allow(clippy::unwrap_used)]
    fn parses_and_normalizes_references() {
        let digest = format!("@sha256:{HEX}");
        let cases = [
            ("perl", "docker.io/library/perl:latest".to_string()),
            ("perl:5.34.0", "docker.io/library/perl:5.34.0".to_string()),
            ("bitnami/kubectl", "docker.io/bitnami/kubectl:latest".to_string()),
            ("docker.io/perl", "docker.io/library/perl:latest".to_string()),
            ("index.docker.io/library/perl:x", "docker.io/library/perl:x".to_string()),
            ("localhost/a", "localhost/a:latest".to_string()),
            ("localhost:5000/a/b:1", "localhost:5000/a/b:1".to_string()),
            ("127.0.0.1:5000/a", "127.0.0.1:5000/a:latest".to_string()),
            ("[::1]:5000/a", "[::1]:5000/a:latest".to_string()),
            ("registry.k8s.io/pause:3.9", "registry.k8s.io/pause:3.9".to_string()),
            ("a__b/c-d.e", "docker.io/a__b/c-d.e:latest".to_string()),
            (&format!("perl{digest}"), format!("docker.io/library/perl{digest}")),
            (&format!("perl:5{digest}"), format!("docker.io/library/perl{digest}")),
        ];
        for (input, expected) in cases {
            let parsed = Reference::parse(input).unwrap();
            assert_eq!(parsed.to_string(), expected, "{input}");
            assert_eq!(
                Reference::parse(&expected).unwrap(),
                parsed,
                "normalising twice changes {expected}"
            );
        }
    }

    #[test]
    fn rejects_invalid_references() {
        for input in [
            "",
            "Perl",
            "a b",
            "a//b",
            "/a",
            "a/",
            ":x",
            "a:",
            "a:-x",
            "a@sha256:12",
            "a@md5:x",
            "-a",
            "a-",
            "a..b",
            "../x",
            "host.:5000/a",
            "localhost:99999/a",
            "a/B:1",
            "x:y:z/a",
            "[::g]/a",
        ] {
            let result = Reference::parse(input);
            assert!(
                matches!(result, Err(Error::InvalidReference(ref text, _)) if text == input),
                "{input:?} gave {result:?}"
            );
        }
    }

    #[test]
    #[allow(clippy::unwrap_used)]
    fn plain_http_only_on_loopback() {
        for (input, expected) in [
            ("localhost:5000/a", true),
            ("127.0.0.1/a", true),
            ("[::1]:5000/a", true),
            ("10.0.0.1:5000/a", false),
            ("perl", false),
        ] {
            assert_eq!(Reference::parse(input).unwrap().is_loopback(), expected, "{input}");
        }
    }
}

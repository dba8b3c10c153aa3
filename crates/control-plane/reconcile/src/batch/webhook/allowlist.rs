//! The destinations to which the operator allows webhooks.

use std::str::FromStr;

use piecework_api::InvalidValue;
use url::Url;

/// An origin and a leading part of the path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UrlPrefix(Url);

impl FromStr for UrlPrefix {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        let url = parse_url(text).map_err(InvalidValue::new)?;
        if url.query().is_some() || url.fragment().is_some() || text.contains('*') {
            return Err(InvalidValue::new(
                "a URL prefix cannot have a query, a fragment or wildcards",
            ));
        }
        Ok(UrlPrefix(url))
    }
}

/// Why a Job's webhook is not sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WebhookRefusal {
    /// The URL is malformed.
    #[error("{0}")]
    InvalidUrl(String),
    /// No prefix allows the URL, which has this origin. Its path may contain a token.
    #[error(
        "this webhook URL at {0} is not allowed; the operator can allow it with \
         --webhook-allow URL-PREFIX"
    )]
    NotAllowed(String),
    /// Neither the Job nor the server has a key.
    #[error(
        "the webhook has no signing key; name a Secret in the annotation \
         piecework.dev/webhook-secret, or start piecework with --webhook-secret-file"
    )]
    NoSigningKey,
}

impl UrlPrefix {
    fn contains(&self, url: &Url) -> bool {
        let prefix = self.0.path().trim_end_matches('/');
        let Some(rest) = url.path().strip_prefix(prefix) else { return false };
        // A server that decodes these before it resolves `..` would leave the prefix.
        let rest = rest.to_ascii_lowercase();
        let is_ambiguous = ["%2f", "%5c", "%25", ";"].iter().any(|part| rest.contains(part));
        url.origin() == self.0.origin()
            && (rest.is_empty() || rest.starts_with('/'))
            && (prefix.is_empty() || !is_ambiguous)
    }
}

/// A URL that matched the allowlist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Destination {
    pub url: Url,
    /// The position of the first matching prefix.
    pub prefix: usize,
}

/// Matches a URL against the allowed prefixes.
///
/// # Errors
///
/// Returns a message for the Job's author if the URL is invalid or not allowed.
pub fn check_destination(allowed: &[UrlPrefix], url: &str) -> Result<Destination, WebhookRefusal> {
    let url = parse_url(url).map_err(WebhookRefusal::InvalidUrl)?;
    match allowed.iter().position(|prefix| prefix.contains(&url)) {
        Some(prefix) => Ok(Destination { url, prefix }),
        None => Err(WebhookRefusal::NotAllowed(url.origin().ascii_serialization())),
    }
}

fn parse_url(text: &str) -> Result<Url, String> {
    let url = Url::parse(text).map_err(|error| format!("invalid webhook URL: {error}"))?;
    if !matches!(url.scheme(), "http" | "https") {
        return Err("a webhook URL must start with https:// or http://".into());
    }
    if !url.username().is_empty() || url.password().is_some() {
        return Err("a webhook URL cannot have a user name or password".into());
    }
    Ok(url)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compares_origins_and_whole_path_segments() {
        let allowed = ["https://ci.example/hooks".parse().unwrap()];
        for (url, expected) in [
            ("https://ci.example/hooks", true),
            ("https://CI.example:443/hooks/a?b=c", true),
            ("http://ci.example/hooks", false),
            ("https://ci.example:8443/hooks", false),
            ("https://ci.example.test/hooks", false),
            ("https://user@ci.example/hooks", false),
            ("https://ci.example/hooks2", false),
            ("https://ci.example/hooks/../other", false),
            ("https://ci.example/hooks/a%2Fb", false),
        ] {
            assert_eq!(check_destination(&allowed, url).is_ok(), expected, "{url}");
            assert!(check_destination(&[], url).is_err());
        }
    }
}

//! Chooses an HTTP or SOCKS proxy, and connects through it.
//!
//! The variables mean what they do to Go programs such as kubectl, containerd and skopeo. A proxy's
//! credentials are never formatted.

mod bypass;
mod connector;

use std::fmt;

pub use connector::ProxyConnector;
use url::Url;

const SOCKS_PORT: u16 = 1080;
/// SOCKS 5 with names resolved by the proxy.
const SOCKS_SCHEME: &str = "socks5h";
/// Nothing can listen on port 0.
const UNREACHABLE_PROXY: &str = "http://127.0.0.1:0";

/// A proxy setting. It displays as `the proxy SCHEME://HOST:PORT from SETTING`.
#[derive(Clone)]
pub struct Proxy {
    /// `None` if the setting is invalid, which fails only the requests that it applies to.
    url: Option<Url>,
    setting: &'static str,
    is_from_environment: bool,
}

impl Proxy {
    /// Reads `[SCHEME://][USER:PASSWORD@]HOST[:PORT]`, the value of `setting`.
    pub fn new(value: &str, setting: &'static str) -> Self {
        Self { url: parse_url(value.trim()), setting, is_from_environment: false }
    }

    /// Returns the proxy that the environment selects for `target`.
    pub fn find(target: &Url) -> Option<Self> {
        let (setting, value) = read_variable(match target.scheme() {
            "https" => ["HTTPS_PROXY", "https_proxy"],
            _ => ["HTTP_PROXY", "http_proxy"],
        })?;
        let (_, exceptions) = read_variable(["NO_PROXY", "no_proxy"]).unwrap_or_default();
        (!bypass::is_direct(target, &exceptions))
            .then(|| Self { is_from_environment: true, ..Self::new(&value, setting) })
    }

    /// Like [`Self::find`], but a server at any address of this host is reached directly.
    pub fn find_for_api_server(url: &str) -> Option<Self> {
        let url = Url::parse(url).ok()?;
        Self::find(&url).filter(|_| !bypass::is_own_address(&url))
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let setting = self.setting;
        let Some(url) = &self.url else {
            return write!(
                f,
                "the invalid proxy from {setting} (expected an http, https or socks5 URL, with any \
                 password percent-encoded)"
            );
        };
        let scheme = if url.scheme() == SOCKS_SCHEME { "socks5" } else { url.scheme() };
        write!(f, "the proxy {scheme}://{} from {setting}", get_address(url))
    }
}

/// Returns a builder whose client uses the proxy from [`Proxy::find`] for each request.
pub fn create_client_builder() -> reqwest::ClientBuilder {
    reqwest::Client::builder().proxy(reqwest::Proxy::custom(|target| {
        // reqwest would connect directly if it were given the invalid URL.
        Proxy::find(target)?.url.or_else(|| Url::parse(UNREACHABLE_PROXY).ok())
    }))
}

/// Returns the name and value of the first variable that is not empty.
fn read_variable(names: [&'static str; 2]) -> Option<(&'static str, String)> {
    names.into_iter().find_map(|name| {
        let value = std::env::var_os(name).filter(|value| !value.is_empty())?;
        Some((name, value.to_string_lossy().into_owned()))
    })
}

fn parse_url(value: &str) -> Option<Url> {
    let (scheme, rest) = value.split_once("://").unwrap_or(("http", value));
    let scheme = match scheme.to_ascii_lowercase().as_str() {
        "http" => "http",
        "https" => "https",
        "socks5" | SOCKS_SCHEME => SOCKS_SCHEME,
        _ => return None,
    };
    let mut url = Url::parse(&format!("{scheme}://{rest}")).ok()?;
    url.set_port(url.port_or_known_default().or(Some(SOCKS_PORT))).ok()?;
    // After an unescaped `/` or `#`, the start of the credentials would pass for the address.
    let has_split_credentials = url[url::Position::BeforePath..].contains('@');
    (!has_split_credentials && url.as_str().parse::<http::Uri>().is_ok()).then_some(url)
}

/// Returns `HOST[:PORT]`.
fn get_address(url: &Url) -> &str {
    &url[url::Position::BeforeHost..url::Position::AfterPort]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn describes_a_proxy_without_its_credentials() {
        for (value, expected) in [
            ("ann:777@p:3128", "the proxy http://p:3128 from X"),
            ("HTTPS://ann:7@77@p/", "the proxy https://p from X"),
            ("socks5://ann:777@[::1]", "the proxy socks5://[::1]:1080 from X"),
            ("http://ann:777/a@p", "the invalid proxy from X"),
            ("http://ann:777#a@p", "the invalid proxy from X"),
            ("ftp://ann:777@p", "the invalid proxy from X"),
        ] {
            let text = Proxy::new(value, "X").to_string();
            assert!(text.starts_with(expected) && !text.contains('7'), "{value}: {text}");
        }
    }
}

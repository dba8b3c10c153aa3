//! Values whose types CEL does not define, such as URLs.

use std::{any::Any, fmt::Debug};

use cel::common::{
    types::{DYN_TYPE, Type},
    value::{StaticVal, Val},
};

use crate::string_formats::is_uri;

/// The parts of an absolute URL or path as written. `url::Url` would drop a default port.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Url {
    pub(super) scheme: String,
    pub(super) host: String,
    path: String,
    pub(super) query: String,
}

impl Url {
    pub(super) fn parse(text: &str) -> Option<Self> {
        if !is_uri(text) {
            return None;
        }
        let (scheme, rest) =
            text.split_once(':').filter(|_| !text.starts_with('/')).unwrap_or(("", text));
        let rest = rest.split('#').next().unwrap_or_default();
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = match rest.strip_prefix("//") {
            Some(rest) => rest.split_at(rest.find('/').unwrap_or(rest.len())),
            None => ("", if rest.starts_with('/') { rest } else { "" }),
        };
        let host = authority.rsplit('@').next().unwrap_or_default().into();
        Some(Self { scheme: scheme.to_lowercase(), host, path: path.into(), query: query.into() })
    }

    /// Returns the host name and the port.
    pub(super) fn split_host(&self) -> (&str, &str) {
        let parts = self.host.rsplit_once(':').filter(|(_, port)| !port.contains(']'));
        let (name, port) = parts.unwrap_or((&self.host, ""));
        (name.trim_matches(['[', ']']), port)
    }

    pub(super) fn escape_path(&self) -> String {
        let is_plain = |byte: u8| byte.is_ascii_graphic() && !br#""<>\^`{|}"#.contains(&byte);
        let escape =
            |byte| if is_plain(byte) { char::from(byte).into() } else { format!("%{byte:02X}") };
        self.path.bytes().map(escape).collect()
    }
}

/// Returns the length of a URL, and otherwise 0.
pub(super) fn count_url_bytes(value: &dyn Val) -> usize {
    let Some(Opaque(url, _)) = value.downcast_ref::<Opaque<Url>>() else { return 0 };
    url.scheme.len() + url.host.len() + url.path.len() + url.query.len()
}

/// A Rust value and its type in CEL.
#[derive(Debug, Clone)]
pub(super) struct Opaque<T>(pub(super) T, pub(super) &'static Type);

impl<T: Any + Clone + Debug + PartialEq + Send + Sync> StaticVal for Opaque<T> {}

impl<T: Any + Clone + Debug + PartialEq + Send + Sync> Val for Opaque<T> {
    fn get_type(&self) -> &Type {
        self.1
    }

    fn cel_type() -> &'static Type {
        &DYN_TYPE
    }

    fn equals(&self, other: &dyn Val) -> bool {
        other.downcast_ref::<Self>().is_some_and(|other| self.0 == other.0)
    }

    fn clone_as_boxed<'v>(&self) -> Box<dyn Val + 'v>
    where
        Self: 'v,
    {
        Box::new(self.clone())
    }

    fn as_any(&self) -> Option<&dyn Any> {
        Some(self)
    }
}

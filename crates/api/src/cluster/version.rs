//! The version that server and nodes tell: clients compare them with each other and with their own.
//!
//! In: nothing. Out: a text. Never: a version that is not semver with a leading v; clients parse it.

/// The Kubernetes release whose API is implemented. Helm checks a chart's `kubeVersion` against it.
pub const GIT_VERSION: &str = concat!("v1.37.0+piecework.", env!("CARGO_PKG_VERSION"));

/// Its major and its minor number.
pub fn release() -> (u32, u32) {
    let mut numbers = GIT_VERSION.trim_start_matches('v').split('.').map(|number| number.parse().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_that_of_the_schema() {
        assert_eq!(GIT_VERSION.split('+').next(), Some(crate::openapi::SCHEMA_VERSION));
    }

    #[test]
    fn the_text_begins_with_the_release() {
        let (major, minor) = release();
        assert!(major > 0 && minor > 0 && GIT_VERSION.starts_with(&format!("v{major}.{minor}.")));
    }
}

//! The version reported by the server and nodes. Clients parse it as semver with a leading `v`.

/// The Kubernetes release whose API is implemented. Helm checks a chart's `kubeVersion` against it.
pub const GIT_VERSION: &str = concat!("v1.37.0+piecework.", env!("CARGO_PKG_VERSION"));

/// Returns whether a server that reports `git_version` is piecework.
pub fn is_piecework(git_version: &str) -> bool {
    git_version.contains("+piecework")
}

/// Returns the major and minor version.
pub fn release() -> (u32, u32) {
    let mut numbers =
        GIT_VERSION.trim_start_matches('v').split('.').map(|number| number.parse().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_starts_with_release() {
        let (major, minor) = release();
        assert!(major > 0 && minor > 0 && GIT_VERSION.starts_with(&format!("v{major}.{minor}.")));
    }
}

//! Finds the host's network tools.

const SBIN_PATH: &str = "/usr/sbin:/sbin";

/// Returns the `PATH` for network tools.
///
/// Omits directories that this user cannot search, which would turn "not found" into "permission
/// denied".
pub fn search_path() -> String {
    let path = format!("{}:{SBIN_PATH}", std::env::var("PATH").unwrap_or_default());
    let is_searchable = |directory: &&str| std::fs::metadata(format!("{directory}/.")).is_ok();
    Vec::from_iter(path.split(':').filter(is_searchable)).join(":")
}

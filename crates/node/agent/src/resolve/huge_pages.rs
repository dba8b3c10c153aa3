//! Selects the page size of an `emptyDir` that is backed by huge pages.

use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, PodSpec};
use piecework_api::huge_pages::parse_page_size;
use piecework_runtime::host::features::Unavailable;

use crate::pod::resources::compute_pod_huge_pages;

/// Returns the volume's page size in bytes, or `None` if it has another medium.
///
/// # Errors
///
/// Fails unless the medium matches exactly one of the sizes that the Pod requests.
pub fn select_page_size(
    spec: &PodSpec,
    source: &EmptyDirVolumeSource,
) -> Result<Option<u64>, Unavailable> {
    let medium = source.medium.as_deref().unwrap_or_default();
    let Some(suffix) = medium.strip_prefix("HugePages") else { return Ok(None) };
    let named = parse_page_size(&format!("hugepages{suffix}"));
    let mut sizes = compute_pod_huge_pages(spec)
        .into_keys()
        .filter(|size| suffix.is_empty() || named == Some(*size));
    match (sizes.next(), sizes.next()) {
        (Some(size), None) => Ok(Some(size)),
        (None, _) => Err(Unavailable {
            cause: format!("no container requests huge pages for the emptyDir medium {medium}"),
            remedy: "add a limit for that page size, such as hugepages-2Mi",
        }),
        _ => Err(Unavailable {
            cause: format!("the emptyDir medium {medium} matches several requested page sizes"),
            remedy: "name the size, as in HugePages-2Mi",
        }),
    }
}

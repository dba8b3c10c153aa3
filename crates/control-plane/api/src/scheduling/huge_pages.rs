//! Names of huge page resources, such as `hugepages-2Mi`.

use crate::quantity::{Quantity, format_bytes};

/// The prefix of a huge page resource, which is followed by the page size.
pub const RESOURCE_PREFIX: &str = "hugepages-";

/// Returns the page size of a resource in bytes, or `None` if it names no valid huge page size.
pub fn parse_page_size(resource: &str) -> Option<u64> {
    let size = Quantity::parse(resource.strip_prefix(RESOURCE_PREFIX)?).ok()?;
    let is_whole = size == Quantity::from_value(size.value());
    u64::try_from(size.value()).ok().filter(|bytes| is_whole && *bytes > 0)
}

/// Returns the resource name for pages of `page_bytes`.
pub fn format_resource_name(page_bytes: u64) -> String {
    format!("{RESOURCE_PREFIX}{}", format_bytes(page_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_between_names_and_page_sizes() {
        for (name, bytes) in [("hugepages-64Ki", 64 << 10), ("hugepages-1Gi", 1 << 30)] {
            assert_eq!(parse_page_size(name), Some(bytes));
            assert_eq!(format_resource_name(bytes), name);
        }
        for name in ["memory", "hugepages-", "hugepages-0", "hugepages-1500m"] {
            assert_eq!(parse_page_size(name), None, "{name}");
        }
    }
}

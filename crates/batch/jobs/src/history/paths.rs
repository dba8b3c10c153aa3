//! The paths of the history API.

use piecework_batch_api::history::{GROUP, JobRecord, RESOURCE, VERSION};
use piecework_client::{path::escape, untyped::append_query};

pub(super) fn build_collection_path(namespace: Option<&str>) -> String {
    let scope = namespace.map(|name| format!("/namespaces/{}", escape(name))).unwrap_or_default();
    format!("/apis/{GROUP}/{VERSION}{scope}/{RESOURCE}")
}

pub(super) fn build_record_path(namespace: &str, reference: &str) -> String {
    format!("{}/{}", build_collection_path(Some(namespace)), escape(reference))
}

pub(super) fn build_subresource_path(
    record: &JobRecord,
    subresource: &str,
    query: &[(&str, &str)],
) -> String {
    let path = build_record_path(&record.metadata.namespace, &record.metadata.uid);
    append_query(&format!("{path}/{subresource}"), query)
}

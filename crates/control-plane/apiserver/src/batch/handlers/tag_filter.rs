//! Remembers which image tags a namespace may have, so that an outage of the bucket stops only the
//! Pods that might use an imported image.
//!
//! A tag's ID is added to an annotation of its Namespace before the tag is written, and is never
//! removed. All servers therefore agree, also after a restart.

use std::time::Duration;

use piecework_api::{kinds, status::Status};
use piecework_content::{Digest, Repository, Tag};
use piecework_json::Value;

use crate::{
    error::{ApiError, ApiResult},
    handlers::Exchange,
    identity::Identity,
    registry::update::{self, WriteRequest},
    request::subresource::ObjectPart,
    storage::lookup,
};

/// The first digits of each ID, separated by spaces.
const ANNOTATION: &str = "piecework.dev/tag-filter";
/// Limits the annotation to 16 KiB.
const DIGITS: usize = 3;
/// How long to wait for the bucket if the tag may exist.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for the bucket if the filter lacks the tag. It is still asked, because a filter
/// that was restored from a backup can be outdated.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// Reads a tag. An unreadable bucket is an error only if the filter says that the tag may exist.
pub(crate) async fn find_tag(
    exchange: &Exchange<'_>,
    repository: &Repository,
    namespace: &str,
    id: &Digest,
) -> ApiResult<Option<Tag>> {
    let kind = kinds::by_kind("v1", "Namespace").ok_or(ApiError::PageNotFound)?;
    let stored = lookup::get_object(&exchange.state.storage, kind, None, namespace).await?;
    let may_exist = read_filter(&stored.object).contains(&shorten(id));
    let limit = if may_exist { READ_TIMEOUT } else { CONFIRM_TIMEOUT };
    let cause = match tokio::time::timeout(limit, repository.get_tag(id)).await {
        Ok(Ok(tag)) => {
            if tag.is_some() && !may_exist {
                insert(exchange, namespace, id).await?;
            }
            return Ok(tag);
        }
        _ if !may_exist => return Ok(None),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "it does not respond".to_owned(),
    };
    let message = format!(
        "the name may be that of an image imported into namespace {namespace}, and the server \
         cannot read the bucket of its --content-store: {cause}"
    );
    Err(Status::unavailable(message).into())
}

/// Records that the namespace may have this tag.
pub(crate) async fn insert(exchange: &Exchange<'_>, name: &str, id: &Digest) -> ApiResult<()> {
    let kind = kinds::by_kind("v1", "Namespace").ok_or(ApiError::PageNotFound)?;
    let caller = &Identity::server();
    let part = ObjectPart::Main;
    let entry = shorten(id);
    let write =
        WriteRequest { kind, namespace: None, name, part, dry_run: false, origin: None, caller };
    let extend = |old: &Value| -> ApiResult<(Value, Vec<String>)> {
        let mut new = old.clone();
        let filter = read_filter(old);
        if !filter.contains(&entry) {
            let filter = format!("{filter} {entry}").trim_start().to_owned();
            new["metadata"]["annotations"][ANNOTATION] = Value::from(filter);
        }
        Ok((new, Vec::new()))
    };
    update::apply(&exchange.state.registry, &write, extend).await?;
    Ok(())
}

fn read_filter(namespace: &Value) -> &str {
    namespace["metadata"]["annotations"][ANNOTATION].as_str().unwrap_or_default()
}

fn shorten(id: &Digest) -> String {
    id.hex().chars().take(DIGITS).collect()
}

//! The records of an archive that this process has opened. Reading them starts no thread.

use std::collections::HashMap;

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream};
use piecework_api::selector::LabelSelector;
use piecework_batch_api::history::JobRecord;
use piecework_client::untyped::Failure;
use piecework_history::{Archive, PageRequest, RecordQuery, Scope};

use super::{Listing, Records};

/// Most readers need only the first few records of a list.
const PAGE_RECORDS: usize = 100;

#[async_trait]
impl Records for Archive {
    async fn get(&self, namespace: &str, reference: &str) -> Result<JobRecord, Failure> {
        let scope = Scope { namespace: Some(namespace.into()), ..Scope::ALL };
        let record = self.find_record(&scope, reference).map_err(describe)?;
        record.ok_or_else(|| Failure::NotFound(format!("job/{reference} was not found")))
    }

    fn list(&self, namespace: Option<&str>, labels: &str, fields: &str) -> Listing<JobRecord> {
        let scope = Scope { namespace: namespace.map(str::to_owned), ..Scope::ALL };
        let (archive, labels, query) = (self.clone(), labels.to_owned(), parse_fields(fields));
        let read = move |continue_token| {
            let labels = LabelSelector::parse(&labels).map_err(|error| describe(error.message))?;
            let has_labels = |record: &JobRecord| {
                let find = |key: &str| record.metadata.labels.get(key).map(String::as_str);
                labels.requirements.iter().all(|required| required.matches(find(&required.key)))
            };
            let page = PageRequest { limit: PAGE_RECORDS, continue_token };
            let query = RecordQuery { page, ..query.clone() };
            archive.list_records(&scope, &query, has_labels).map_err(describe)
        };
        // The outer option is empty after the last page.
        let mut next = Some(None);
        let pages = std::iter::from_fn(move || {
            let page = read(next.take()?);
            next =
                page.as_ref().ok().and_then(|page| page.metadata.continue_token.clone()).map(Some);
            Some(page)
        });
        stream::iter(pages).map_ok(|page| stream::iter(page.items).map(Ok)).try_flatten().boxed()
    }
}

/// Supports the field selectors `metadata.name`, `rerunOf` and `cronJob`.
pub(super) fn parse_fields(selector: &str) -> RecordQuery {
    let terms: HashMap<_, _> = selector.split(',').filter_map(|one| one.split_once('=')).collect();
    let [name, rerun_of, cron_job] = ["metadata.name", "rerunOf", "cronJob"]
        .map(|field| terms.get(field).map(|value| (*value).to_owned()));
    RecordQuery { name, rerun_of, cron_job, ..RecordQuery::default() }
}

fn describe(error: impl std::fmt::Display) -> Failure {
    Failure::usage(error.to_string())
}

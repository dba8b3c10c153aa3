//! Lists and renders records, and serves their inputs.

use axum::body::Body;
use http::{Response, StatusCode};
use piecework_api::{
    duration::format_human,
    selector::{FieldSelector, LabelSelector},
    status::Status,
};
use piecework_batch_api::{
    history::{JobRecord, Page},
    kinds::JOB_RECORD,
};
use piecework_history::{Archive, PageRequest, RecordQuery, Scope};
use piecework_json::{Value, json};

use super::HistoryRequest;
use crate::{
    batch::history::executor::Pool,
    codec::{
        negotiation::{self, Representation, ResponseShape},
        render::{self, IncludeObject},
        response::{self, ApiResponse},
    },
    error::ApiResult,
};

/// The name, type, format and priority of each table column.
const COLUMNS: [(&str, &str, &str, u32); 7] = [
    ("Name", "string", "name", 0),
    ("Outcome", "string", "", 0),
    ("Completions", "string", "", 0),
    ("Attempts", "integer", "", 0),
    ("Failed", "integer", "", 0),
    ("Age", "string", "", 0),
    ("UID", "string", "", 1),
];

/// The selectors of a list or collection delete.
#[derive(Clone)]
pub(super) struct RecordSelector {
    labels: LabelSelector,
    pub(super) fields: FieldSelector,
}

impl RecordSelector {
    pub(super) fn parse(request: &HistoryRequest<'_>) -> ApiResult<Self> {
        let get = |name| request.get_parameter(name).unwrap_or_default();
        let mut fields = FieldSelector::parse(&JOB_RECORD, &get("fieldSelector"))?;
        // These fields can also be given as parameters.
        for (field, _) in JOB_RECORD.field_labels {
            let term = request.get_parameter(field).map(|value| ((*field).to_owned(), true, value));
            fields.terms.extend(term);
        }
        Ok(RecordSelector { labels: LabelSelector::parse(&get("labelSelector"))?, fields })
    }

    /// Returns whether the selector uses nothing but the name. Only such a selector can match
    /// dropped records, of which nothing else is kept.
    pub(super) fn selects_by_name_only(&self) -> bool {
        self.labels.is_empty()
            && self.fields.terms.len() == usize::from(self.fields.name().is_some())
    }

    fn find_required(&self, field: &str) -> Option<String> {
        let term = self.fields.terms.iter().find(|(name, equals, _)| name == field && *equals);
        term.map(|(_, _, value)| value.clone())
    }

    fn matches(&self, record: &JobRecord) -> bool {
        self.selects_by_name_only() || {
            let object = to_object(record);
            self.labels.matches(object["metadata"]["labels"].as_object())
                && self.fields.matches(&JOB_RECORD, &object)
        }
    }

    pub(super) async fn list(
        &self,
        request: &HistoryRequest<'_>,
        scope: &Scope,
        page: PageRequest,
    ) -> ApiResult<Page<JobRecord>> {
        if page.continue_token.is_none() {
            // A full archive must stay readable. The response warns about the failure.
            let _ = request.history.prepare_list().await;
        }
        let outcome = self.find_required("outcome").map(|name| serde_json::from_value(name.into()));
        let query = RecordQuery {
            name: self.find_required("metadata.name"),
            rerun_of: self.find_required("rerunOf").filter(|uid| !uid.is_empty()),
            cron_job: self.find_required("cronJob").filter(|name| !name.is_empty()),
            outcome: outcome
                .transpose()
                .map_err(|error| Status::bad_request(format!("invalid outcome: {error}")))?,
            page,
        };
        let selector = self.clone();
        let scope = scope.clone();
        let list = move |archive: &Archive| {
            archive.list_records(&scope, &query, |record| selector.matches(record))
        };
        request.history.executor.run(Pool::Read, list).await
    }
}

pub(super) async fn list(request: &HistoryRequest<'_>) -> ApiResult<Response<Body>> {
    request.exchange.throttle.acquire_read_seat().await?;
    let selector = RecordSelector::parse(request)?;
    let scope = request.resolve_scope().await?;
    let page = selector.list(request, &scope, request.parse_page()?).await?;
    let reference = selector.find_required("metadata.name").or(selector.find_required("rerunOf"));
    let warnings = if request.get_parameter("continue").is_none() {
        let mut gaps = request.describe_gaps(&scope, reference.as_deref()).await?;
        // Every reader looks up the reruns of its Job, which is no reason to warn it.
        if reference.is_none() {
            gaps.extend(request.history.executor.describe_failure(jiff::Timestamp::MIN));
        }
        gaps
    } else {
        let read = move |archive: &Archive| Ok(archive.skip_notice(&scope, reference.as_deref()));
        Vec::from_iter(request.history.executor.run(Pool::Read, read).await?)
    };
    render_list(request, &page, warnings)
}

pub(super) fn render_list(
    request: &HistoryRequest<'_>,
    page: &Page<JobRecord>,
    warnings: Vec<String>,
) -> ApiResult<Response<Body>> {
    let headers = &request.exchange.request.headers;
    let objects = page.items.iter().map(to_object);
    let mut list = match negotiation::select_representation(headers, ResponseShape::List)? {
        Representation::Object => {
            let items: Value = objects.collect();
            json!({"kind": "JobRecordList", "apiVersion": JOB_RECORD.api_version(), "items": items})
        }
        Representation::Metadata { version } => {
            let items: Value =
                objects.map(|object| render::to_partial_metadata(&object, version)).collect();
            let version = format!("meta.k8s.io/{version}");
            json!({"kind": "PartialObjectMetadataList", "apiVersion": version, "items": items})
        }
        Representation::Table { version } => build_table(request, &page.items, version)?,
    };
    list["metadata"] = piecework_json::to_value(&page.metadata).unwrap_or_default();
    Ok(ApiResponse::ok(list).with_warnings(warnings).into_response(headers))
}

pub(super) fn render_record(
    request: &HistoryRequest<'_>,
    record: &JobRecord,
) -> ApiResult<Response<Body>> {
    let headers = &request.exchange.request.headers;
    let object = match negotiation::select_representation(headers, ResponseShape::Single)? {
        Representation::Object => to_object(record),
        Representation::Metadata { version } => {
            render::to_partial_metadata(&to_object(record), version)
        }
        Representation::Table { version } => {
            build_table(request, std::slice::from_ref(record), version)?
        }
    };
    Ok(ApiResponse::ok(object).into_response(headers))
}

pub(super) async fn get_input(
    request: &HistoryRequest<'_>,
    uid: String,
) -> ApiResult<Response<Body>> {
    let chunk = request.parse_number("chunk")?.unwrap_or_default();
    let message = format!("input chunk {chunk} of Job {uid} is not in the history");
    let read = move |archive: &Archive| archive.read_input(&uid, chunk);
    let json = request.history.executor.run(Pool::Read, read).await?;
    let json = json.ok_or_else(|| Status::failure(404, "NotFound", message))?;
    Ok(response::from_bytes(StatusCode::OK, "application/json", json.into()))
}

fn to_object(record: &JobRecord) -> Value {
    let mut object = piecework_json::to_value(record).unwrap_or_default();
    object["apiVersion"] = JOB_RECORD.api_version().into();
    object["kind"] = Value::from(&*JOB_RECORD.kind);
    object
}

fn build_table(
    request: &HistoryRequest<'_>,
    records: &[JobRecord],
    version: &'static str,
) -> ApiResult<Value> {
    let query = &request.exchange.request.query;
    let include = render::parse_include(Representation::Table { version }, query)?;
    let now = request.exchange.state.storage.now();
    let build_row = |record: &JobRecord| {
        let (JobRecord { metadata, totals, .. }, object) = (record, to_object(record));
        let cells = json!([
            metadata.name,
            object["outcome"],
            format!("{}/{}", totals.succeeded_items, totals.items.unwrap_or(1)),
            totals.attempts,
            totals.failed_attempts,
            format_human(now.duration_since(metadata.creation_timestamp).as_secs()),
            metadata.uid,
        ]);
        let object = match include {
            IncludeObject::Metadata => render::to_partial_metadata(&object, version),
            IncludeObject::Object => object,
            IncludeObject::None => Value::Null,
        };
        json!({"cells": cells, "object": object})
    };
    let columns = COLUMNS.map(|(name, type_, format, priority)| {
        json!({
            "name": name, "type": type_, "format": format, "description": "", "priority": priority,
        })
    });
    let rows: Value = records.iter().map(build_row).collect();
    Ok(json!({
        "kind": "Table",
        "apiVersion": format!("meta.k8s.io/{version}"),
        "metadata": {},
        "columnDefinitions": columns,
        "rows": rows,
    }))
}

//! Parses and validates the ListOptions of lists and watches (spec/api.md 6.3, 6.4, 6.5).

use std::collections::BTreeSet;

use piecework_api::{
    kinds::Kind,
    selector::{FieldSelector, LabelSelector},
    status::{FieldError, Status},
};
use piecework_json::{Value, iter_raw_fields};
use piecework_store::Revision;

use super::{continue_token::ContinueToken, prefilter::Prefilter, revisions};
use crate::{error::ApiResult, request::query::Query};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListMode {
    List,
    Watch,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VersionMatch {
    NotOlderThan,
    Exact,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct ListOptions {
    pub(crate) labels: LabelSelector,
    pub(crate) fields: FieldSelector,
    pub(crate) prefilter: Prefilter,
    /// `None` if absent or empty.
    pub(crate) revision: Option<Revision>,
    pub(crate) version_match: Option<VersionMatch>,
    /// The maximum number of items, or 0 for no limit.
    pub(crate) limit: usize,
    pub(crate) token: Option<ContinueToken>,
    pub(crate) timeout_seconds: Option<u64>,
    pub(crate) bookmarks: bool,
    pub(crate) send_initial_events: Option<bool>,
}

impl ListOptions {
    pub(crate) fn selects_all(&self) -> bool {
        self.labels.requirements.is_empty() && self.fields.terms.is_empty()
    }

    pub(crate) fn matches(&self, kind: &Kind, object: &Value) -> bool {
        self.labels.matches(object["metadata"]["labels"].as_object())
            && self.fields.matches(kind, object)
    }

    /// Like `matches`, but decodes only the fields that the selectors read. `text` must be a fully
    /// defaulted object other than an Event.
    pub(crate) fn matches_raw(&self, kind: &Kind, text: &[u8]) -> Option<bool> {
        let labels = (!self.labels.requirements.is_empty()).then_some("/metadata/labels");
        let pointers: BTreeSet<&str> = self.fields.pointers(kind).chain(labels).collect();
        let text = str::from_utf8(text).ok()?;
        let mut parts = Value::Null;
        for pointer in pointers {
            let names = || pointer.split('/').skip(1);
            let field = |object, name| {
                iter_raw_fields(object).find(|(key, _)| *key == name).map(|(_, value)| value)
            };
            if let Some(part) = names().try_fold(text, field) {
                *names().fold(&mut parts, |parent, name| &mut parent[name]) =
                    piecework_json::from_slice(part.as_bytes()).ok()?;
            }
        }
        Some(self.matches(kind, &parts))
    }
}

pub(crate) fn parse(query: &Query, kind: &Kind, mode: ListMode) -> ApiResult<ListOptions> {
    let mut options = ListOptions {
        bookmarks: query.is_enabled("allowWatchBookmarks"),
        ..ListOptions::default()
    };
    if let Some(text) = query.get_non_empty("labelSelector") {
        options.labels = LabelSelector::parse(text)?;
    }
    if let Some(text) = query.get_non_empty("fieldSelector") {
        options.fields = FieldSelector::parse(kind, text)?;
    }
    options.prefilter = Prefilter::for_kind(kind, &options.labels, &options.fields);
    if let Some(text) = query.get_non_empty("resourceVersion") {
        options.revision = Some(revisions::parse(text)?);
    }
    options.limit =
        query.parse_integer("limit")?.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(0);
    options.timeout_seconds = query
        .parse_integer("timeoutSeconds")?
        .and_then(|seconds| u64::try_from(seconds).ok())
        .filter(|seconds| *seconds > 0);
    options.send_initial_events = query.parse_bool("sendInitialEvents");
    let version_match = query.get_non_empty("resourceVersionMatch");
    options.version_match = match version_match {
        Some("NotOlderThan") => Some(VersionMatch::NotOlderThan),
        Some("Exact") => Some(VersionMatch::Exact),
        _ => None,
    };
    let token = query.get_non_empty("continue");
    let mut errors = Vec::new();
    match mode {
        ListMode::List => check_list(&options, version_match, token.is_some(), &mut errors),
        ListMode::Watch => check_watch(&options, version_match, token.is_some(), &mut errors),
    }
    if !errors.is_empty() {
        return Err(Status::invalid_options("ListOptions", errors).into());
    }
    if let Some(token) = token.filter(|_| mode == ListMode::List) {
        if options.revision.is_some_and(|revision| revision > 0) {
            return Err(Status::bad_request(
                "specifying resource version is not allowed when using continue",
            )
            .into());
        }
        options.token = Some(ContinueToken::decode(token)?);
    }
    Ok(options)
}

const MATCH: &str = "resourceVersionMatch";

fn check_list(
    options: &ListOptions,
    version_match: Option<&str>,
    continued: bool,
    errors: &mut Vec<FieldError>,
) {
    if let Some(text) = version_match {
        if options.revision.is_none() {
            errors.push(FieldError::forbidden(
                MATCH,
                "resourceVersionMatch is forbidden unless resourceVersion is provided",
            ));
        }
        if continued {
            errors.push(FieldError::forbidden(
                MATCH,
                "resourceVersionMatch is forbidden when continue is provided",
            ));
        }
        if options.version_match.is_none() {
            errors.push(FieldError::not_supported(MATCH, text, &["Exact", "NotOlderThan", ""]));
        }
        if options.version_match == Some(VersionMatch::Exact) && options.revision == Some(0) {
            errors.push(FieldError::forbidden(
                MATCH,
                "resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"",
            ));
        }
    }
    if options.send_initial_events.is_some() {
        errors.push(FieldError::forbidden(
            "sendInitialEvents",
            "sendInitialEvents is forbidden for list",
        ));
    }
}

fn check_watch(
    options: &ListOptions,
    version_match: Option<&str>,
    continued: bool,
    errors: &mut Vec<FieldError>,
) {
    let not_older = options.version_match == Some(VersionMatch::NotOlderThan);
    if options.send_initial_events.is_some() && !not_older {
        errors.push(FieldError::forbidden(
            MATCH,
            "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan",
        ));
    }
    let Some(text) = version_match else { return };
    if options.send_initial_events.is_none() {
        errors.push(FieldError::forbidden(
            MATCH,
            "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided",
        ));
    }
    if !not_older {
        errors.push(FieldError::not_supported(MATCH, text, &["NotOlderThan"]));
    }
    if continued {
        errors.push(FieldError::forbidden(
            MATCH,
            "resourceVersionMatch is forbidden when continue is provided",
        ));
    }
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    #[test]
    fn raw_and_decoded_matching_agree() {
        let kind = piecework_api::kinds::by_kind("v1", "Pod").unwrap();
        let pod = json!({
            "metadata": {
                "annotations": {"status": "\"phase\":\"Failed\""},
                "labels": {"phase": "Failed"},
                "name": "p",
            },
            "spec": {"containers": [{"name": "}"}], "hostNetwork": true},
            "status": {"phase": "Running", "podIPs": [{"ip": "10.0.0.1"}]},
        });
        for (query, expected) in [
            ("fieldSelector=status.phase!=Succeeded,status.phase!=Failed", true),
            ("fieldSelector=status.phase=Failed", false),
            (
                "fieldSelector=spec.nodeName=,spec.hostNetwork=true,status.podIPs=10.0.0.1,metadata.name=p",
                true,
            ),
            ("fieldSelector=spec.nodeName!=", false),
            ("labelSelector=phase,!app&fieldSelector=metadata.name!=q", true),
            ("labelSelector=phase!=Failed", false),
        ] {
            let options = parse(&Query::parse(Some(query)), kind, ListMode::List).unwrap();
            let raw_result = options.matches_raw(kind, &crate::storage::keys::encode(&pod));
            assert_eq!(
                (raw_result, options.matches(kind, &pod)),
                (Some(expected), expected),
                "{query}"
            );
        }
    }
}

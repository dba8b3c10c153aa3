//! ListOptions of lists and watches (spec/api.md 6.3, 6.4, 6.5).
//!
//! In: the query. Out: checked options with parsed selectors. Never: an invalid combination let through.

use std::collections::BTreeSet;

use piecework_api::{
    kinds::Kind,
    selector::{FieldSelector, LabelSelector},
    status::{FieldError, Status},
};
use piecework_json::{Value, fields_of};
use piecework_store::Revision;

use super::{continue_token::ContinueToken, prefilter::Prefilter, revisions};
use crate::{error::Outcome, request::query::Query};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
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
    /// None: not given (or empty).
    pub(crate) revision: Option<Revision>,
    pub(crate) version_match: Option<VersionMatch>,
    /// 0: no limit.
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
        self.labels.matches(object["metadata"]["labels"].as_object()) && self.fields.matches(kind, object)
    }

    /// The same from the text of an object that has all its defaults and is no Event. Only what the selectors read is decoded.
    pub(crate) fn matches_text(&self, kind: &Kind, text: &[u8]) -> Option<bool> {
        let labels = Some("/metadata/labels").filter(|_| !self.labels.requirements.is_empty());
        let pointers: BTreeSet<&str> = self.fields.pointers(kind).chain(labels).collect();
        let (text, mut parts) = (str::from_utf8(text).ok()?, Value::Null);
        for pointer in pointers {
            let names = || pointer.split('/').skip(1);
            let field = |object, name| fields_of(object).find(|(found, _)| *found == name).map(|(_, value)| value);
            if let Some(part) = names().try_fold(text, field) {
                *names().fold(&mut parts, |place, name| &mut place[name]) = piecework_json::from_slice(part.as_bytes()).ok()?;
            }
        }
        Some(self.matches(kind, &parts))
    }
}

pub(crate) fn read(query: &Query, kind: &Kind, purpose: Purpose) -> Outcome<ListOptions> {
    let mut options = ListOptions { bookmarks: query.flag("allowWatchBookmarks"), ..ListOptions::default() };
    if let Some(text) = query.text("labelSelector") {
        options.labels = LabelSelector::parse(text)?;
    }
    if let Some(text) = query.text("fieldSelector") {
        options.fields = FieldSelector::parse(kind, text)?;
    }
    options.prefilter = Prefilter::new(&options.labels, &options.fields);
    if let Some(text) = query.text("resourceVersion") {
        options.revision = Some(revisions::parse(text)?);
    }
    options.limit = query.integer("limit")?.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(0);
    options.timeout_seconds =
        query.integer("timeoutSeconds")?.and_then(|seconds| u64::try_from(seconds).ok()).filter(|seconds| *seconds > 0);
    options.send_initial_events = query.boolean("sendInitialEvents");
    let version_match = query.text("resourceVersionMatch");
    options.version_match = match version_match {
        Some("NotOlderThan") => Some(VersionMatch::NotOlderThan),
        Some("Exact") => Some(VersionMatch::Exact),
        _ => None,
    };
    let token = query.text("continue");
    let mut errors = Vec::new();
    match purpose {
        Purpose::List => check_list(&options, version_match, token.is_some(), &mut errors),
        Purpose::Watch => check_watch(&options, version_match, token.is_some(), &mut errors),
    }
    if !errors.is_empty() {
        return Err(Status::invalid_options("ListOptions", errors).into());
    }
    if let Some(token) = token.filter(|_| purpose == Purpose::List) {
        if options.revision.is_some_and(|revision| revision > 0) {
            return Err(Status::bad_request("specifying resource version is not allowed when using continue").into());
        }
        options.token = Some(ContinueToken::decode(token)?);
    }
    Ok(options)
}

const MATCH: &str = "resourceVersionMatch";

fn check_list(options: &ListOptions, version_match: Option<&str>, continued: bool, errors: &mut Vec<FieldError>) {
    if let Some(text) = version_match {
        if options.revision.is_none() {
            errors.push(FieldError::forbidden(MATCH, "resourceVersionMatch is forbidden unless resourceVersion is provided"));
        }
        if continued {
            errors.push(FieldError::forbidden(MATCH, "resourceVersionMatch is forbidden when continue is provided"));
        }
        if options.version_match.is_none() {
            errors.push(FieldError::not_supported(MATCH, text, &["Exact", "NotOlderThan", ""]));
        }
        if options.version_match == Some(VersionMatch::Exact) && options.revision == Some(0) {
            errors.push(FieldError::forbidden(MATCH, "resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\""));
        }
    }
    if options.send_initial_events.is_some() {
        errors.push(FieldError::forbidden("sendInitialEvents", "sendInitialEvents is forbidden for list"));
    }
}

fn check_watch(options: &ListOptions, version_match: Option<&str>, continued: bool, errors: &mut Vec<FieldError>) {
    let not_older = options.version_match == Some(VersionMatch::NotOlderThan);
    if options.send_initial_events.is_some() && !not_older {
        errors.push(FieldError::forbidden(MATCH, "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan"));
    }
    let Some(text) = version_match else { return };
    if options.send_initial_events.is_none() {
        errors.push(FieldError::forbidden(MATCH, "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided"));
    }
    if !not_older {
        errors.push(FieldError::not_supported(MATCH, text, &["NotOlderThan"]));
    }
    if continued {
        errors.push(FieldError::forbidden(MATCH, "resourceVersionMatch is forbidden when continue is provided"));
    }
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    #[test]
    fn the_text_of_an_object_matches_as_the_object_does() {
        let kind = piecework_api::kinds::by_kind("v1", "Pod").unwrap();
        let pod = json!({
            "metadata": {"annotations": {"status": "\"phase\":\"Failed\""}, "labels": {"phase": "Failed"}, "name": "p"},
            "spec": {"containers": [{"name": "}"}], "hostNetwork": true},
            "status": {"phase": "Running", "podIPs": [{"ip": "10.0.0.1"}]},
        });
        for (query, expected) in [
            ("fieldSelector=status.phase!=Succeeded,status.phase!=Failed", true),
            ("fieldSelector=status.phase=Failed", false),
            ("fieldSelector=spec.nodeName=,spec.hostNetwork=true,status.podIPs=10.0.0.1,metadata.name=p", true),
            ("fieldSelector=spec.nodeName!=", false),
            ("labelSelector=phase,!app&fieldSelector=metadata.name!=q", true),
            ("labelSelector=phase!=Failed", false),
        ] {
            let options = read(&Query::parse(Some(query)), kind, Purpose::List).unwrap();
            let of_text = options.matches_text(kind, &crate::storage::keys::encode(&pod));
            assert_eq!((of_text, options.matches(kind, &pod)), (Some(expected), expected), "{query}");
        }
    }
}

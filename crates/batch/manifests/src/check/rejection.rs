//! Creates the objects of a manifest, and turns the API's rejections into blockers.

use piecework_api::{
    decode::{parse_mistyped_field, parse_unknown_fields},
    kinds,
    messages::rejection::RejectionReason,
};
use piecework_client::untyped::{ApiClient, Failure, append_query, discovery::Resources};
use piecework_explain::{
    Argument, Blocker, Cause, spelling,
    text::{neutralize, quote},
};
use piecework_jobs::object::fields::is_job;
use serde_json::Value;

use super::{mistyped::find_mistyped, providers::find_kind};
use crate::{
    adapt::versions::find_current_version,
    apply::{apply_one, remove_resource_version},
    definitions,
    document::Document,
    foreign::{may_be_defined_work, may_be_work, may_start_operator},
};

/// Sends objects to a server in the way that `run` does.
pub struct Creator<'a> {
    pub client: &'a ApiClient,
    pub resources: Resources,
    pub namespace: &'a str,
    /// The whole manifest, which may define kinds.
    pub documents: &'a [Document],
}

impl Creator<'_> {
    /// Returns the stored object, if it is valid apart from unknown fields, and its blockers. A dry
    /// run ignores the rejections that depend on other objects, and skips an object whose
    /// definition has yet to be applied.
    pub async fn create(
        &self,
        document: &Document,
        is_dry_run: bool,
    ) -> Result<(Option<Value>, Vec<Blocker>), Failure> {
        let resource = self.resources.find_for_object(&document.object);
        if let Some(definition) = definitions::find(self.documents, &document.object) {
            let defined = Resources(definitions::list_resources(definition));
            if let Some(blocker) = find_unserved_version(document, &defined) {
                return Ok((None, vec![blocker]));
            }
            if is_dry_run {
                let note = "it is validated only after its definition has been applied";
                self.client.report(&neutralize(&document.format_message("", note)));
            }
            // A definition that was rejected has its own blocker.
            if (is_dry_run || resource.is_err()) && !defined.0.is_empty() {
                return Ok((None, Vec::new()));
            }
        } else if let Some(blocker) = find_unserved_version(document, &self.resources) {
            return Ok((None, vec![blocker]));
        }
        if !resource.is_ok_and(|resource| resource.verbs.iter().any(|verb| verb == "create")) {
            return Ok((None, vec![describe_kind(document)]));
        }
        let mut result = self.send(document, "Strict", is_dry_run).await;
        let mut blockers = match &result {
            Err(failure) if failure.code() == 400 => {
                find_unknown_fields(document, self.documents, failure)
            }
            _ => Vec::new(),
        };
        if !blockers.is_empty() {
            result = self.send(document, "Ignore", is_dry_run).await;
        }
        match result {
            Ok(stored) => return Ok((Some(stored), blockers)),
            Err(failure) if failure.is_retryable() || failure.code() == 401 => return Err(failure),
            Err(failure) if failure.code() == 405 => blockers = vec![describe_kind(document)],
            Err(failure) if is_dry_run && matches!(failure.code(), 403 | 404 | 409) => {}
            Err(failure) if failure.code() == 409 && is_job(&document.object) => {
                let message = "another Job of this run has the same name";
                blockers.push(Blocker::new(Cause::RepeatedJobName, "metadata.name", message));
            }
            Err(failure) => {
                let mut others = describe_rejection(&document.object, &failure);
                others.retain(|other| !blockers.iter().any(|typo| follows_from(other, typo)));
                blockers.extend(others);
            }
        }
        Ok((None, blockers))
    }

    /// Returns a blocker if `document` is of a defined kind, and may be work for an operator.
    /// Unless the server `is_empty` before the run, any of its clients may be that operator.
    pub fn find_operator_work(&self, document: &Document, is_empty: bool) -> Option<Blocker> {
        let object = &document.object;
        if !definitions::is_custom(object) || !may_be_work(object) {
            return None;
        }
        let is_work = match definitions::find(self.documents, object) {
            Some(_) if !is_empty || may_start_operator(self.documents) => true,
            Some(definition) => may_be_defined_work(object, definition),
            None => self.resources.find_for_object(object).is_ok(),
        };
        let message = "it may be work for an operator, which `run` cannot follow to its end";
        is_work.then(|| describe_work(document, message.into()))
    }

    /// Creates or applies one object with the given `fieldValidation`.
    pub async fn send(
        &self,
        document: &Document,
        validation: &str,
        is_dry_run: bool,
    ) -> Result<Value, Failure> {
        let namespace = document.namespace().unwrap_or(self.namespace);
        let dry_run = if is_dry_run { "All" } else { "" };
        let mut object = document.object.clone();
        if !is_job(&object) && object["metadata"]["name"].is_string() {
            let applied = apply_one(
                self.client,
                &self.resources,
                Some(namespace),
                object,
                validation,
                dry_run,
            );
            return Ok(applied.await?.2);
        }
        remove_resource_version(&mut object);
        let path = self.resources.find_for_object(&object)?.collection_path(Some(namespace));
        let query = [("fieldValidation", validation), ("dryRun", dry_run)];
        self.client.post(&append_query(&path, &query), &object).await
    }
}

/// Returns a blocker if `resources` has the custom kind of `document` only in other versions.
fn find_unserved_version(document: &Document, resources: &Resources) -> Option<Blocker> {
    let message = resources.explain_unserved_version(&document.object)?;
    definitions::is_custom(&document.object)
        .then(|| Blocker::new(Cause::Rejected, "apiVersion", message))
}

fn describe_work(document: &Document, message: String) -> Blocker {
    let version = document.object["apiVersion"].as_str().unwrap_or_default();
    // The group tells it from a built-in object of the same kind and name.
    let title = match find_kind(document.kind()).and(version.split_once('/')) {
        Some((group, _)) => document.title().replacen('/', &format!(".{group}/"), 1),
        None => document.title(),
    };
    let blocker = Blocker::new(Cause::UnsupportedWork, "kind", message);
    let help =
        format!("{}, or leave it out with --skip {}", blocker.suggest_remedy(), quote(&title));
    blocker.with_remedy(help, [Argument::Value("--skip", title)])
}

fn describe_kind(document: &Document) -> Blocker {
    let version = document.object["apiVersion"].as_str().unwrap_or_default();
    let kind = document.kind();
    let (message, suggestion) = kinds::diagnose_unsupported(version, kind)
        .unwrap_or_else(|| (format!("the server has no kind {kind} in {version}"), None));
    match suggestion.map(str::to_owned) {
        suggestion @ Some(_) => Blocker::new(Cause::Misspelled { suggestion }, "kind", message),
        None if find_current_version(&document.object).is_some() => {
            Blocker::new(Cause::NeedsConversion, "apiVersion", message)
                .with_remedy("change it, or convert the object with --adapt", [Argument::ADAPT])
        }
        None if may_be_work(&document.object) => {
            describe_work(document, format!("its work cannot run here: {message}"))
        }
        // The work itself cannot be skipped.
        None if matches!(kind, "Job" | "CronJob") => {
            Blocker::new(Cause::Rejected, "apiVersion", message)
        }
        None => Blocker::new(Cause::UnsupportedKind, "kind", message),
    }
}

fn find_unknown_fields(
    document: &Document,
    documents: &[Document],
    failure: &Failure,
) -> Vec<Blocker> {
    let version = document.object["apiVersion"].as_str().unwrap_or_default();
    let message = read_message(failure);
    parse_unknown_fields(&message)
        .map(|path| {
            let suggestion = spelling::suggest_field(version, document.kind(), path)
                .or_else(|| definitions::suggest_field(documents, &document.object, path));
            Blocker::new(Cause::Misspelled { suggestion }, path, format!("unknown field {path:?}"))
        })
        .collect()
}

/// Returns whether `error` is about the field that `typo` was meant to set.
fn follows_from(error: &Blocker, typo: &Blocker) -> bool {
    let Cause::Misspelled { suggestion: Some(name) } = &typo.cause else { return false };
    let intended = match typo.field.rsplit_once('.') {
        Some((parent, _)) if !name.contains('.') => format!("{parent}.{name}"),
        _ => name.clone(),
    };
    error.field.starts_with(&intended)
}

/// Returns the message of a failure without a prefix.
pub fn read_message(failure: &Failure) -> String {
    match failure {
        Failure::Status(status) => status["message"].as_str().unwrap_or_default().to_owned(),
        Failure::Usage(message) => message.clone(),
        other => other.to_string(),
    }
}

/// Returns a blocker for each field of `object` that `failure` names, or else one for the object.
pub fn describe_rejection(object: &Value, failure: &Failure) -> Vec<Blocker> {
    let message = read_message(failure);
    let field = parse_mistyped_field(&message);
    let mistyped = if field.is_empty() { Vec::new() } else { find_mistyped(object) };
    let causes = failure.causes();
    if !mistyped.is_empty() {
        return mistyped;
    } else if causes.is_empty() {
        return vec![Blocker::from_message(Cause::Rejected, field, &message)];
    }
    let describe = |message: &String| {
        let field = message.split_once(": ").map_or("", |(field, _)| field);
        let field = find_written_field(object, field);
        let volume = find_volume_name(object, field)
            .filter(|_| RejectionReason::parse(message) == Some(RejectionReason::Unimplemented));
        let cause = volume.map_or(Cause::Rejected, |name| Cause::UnusableVolume { name });
        Blocker::new(cause, field, message)
    };
    causes.iter().map(describe).collect()
}

/// Returns the field that the server has copied into `field`, or else `field` itself.
fn find_written_field<'a>(object: &Value, field: &'a str) -> &'a str {
    match field {
        "spec.clusterIPs" | "spec.clusterIPs[0]" if object["spec"]["clusterIPs"].is_null() => {
            "spec.clusterIP"
        }
        "metadata.labels" if object["metadata"]["labels"].is_null() => {
            "spec.template.metadata.labels"
        }
        // Validation omits `metadata` from these paths.
        "spec.template.labels" => "spec.template.metadata.labels",
        "spec.template.annotations" => "spec.template.metadata.annotations",
        _ => field,
    }
}

/// Returns the name of the volume that contains `field`.
pub fn find_volume_name(object: &Value, field: &str) -> Option<String> {
    let name = match field.split_once(".volumes[") {
        Some((spec, rest)) => {
            let spec = spec.replace('.', "/");
            let index = rest.split_once(']')?.0;
            object.pointer(&format!("/{spec}/volumes/{index}/name"))?
        }
        None if object["kind"] == "PersistentVolume" => &object["metadata"]["name"],
        None => return None,
    };
    name.as_str().map(str::to_owned)
}

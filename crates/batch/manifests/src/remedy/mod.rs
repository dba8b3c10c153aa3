//! Chooses the arguments that remove each blocker, and tries them on a copy of the manifest.

pub mod command;
pub mod data;
mod fields;

use std::{cell::OnceCell, path::Path, slice};

use piecework_api::messages::rejection::RejectionReason;
use piecework_explain::{Argument, Blocker, Cause, Remedy, text::quote};

use crate::{
    adapt::{self, overrides, volumes},
    check::{providers::find_kind, secrets},
    data_usage::DataKind,
    document::Document,
    fields::get_namespace,
    filter::ObjectPattern,
    finding::Finding,
    read::siblings::Sibling,
    services::is_service,
    variables,
};

/// Chooses the remedies of one run.
pub struct Advisor<'a> {
    /// The documents before `--adapt`, which skips custom resources.
    original: Vec<Document>,
    namespace: &'a str,
    /// The `--namespace` that is being tried.
    new_namespace: OnceCell<String>,
    siblings: OnceCell<Vec<Sibling>>,
}

impl<'a> Advisor<'a> {
    /// Creates an advisor. `namespace` is that of the documents which specify none.
    pub fn new(documents: &[Document], namespace: &'a str) -> Self {
        let original = documents.iter().filter(|each| each.origin.has_source()).cloned().collect();
        Self { original, namespace, new_namespace: OnceCell::new(), siblings: OnceCell::new() }
    }

    /// Returns the default namespace, given the arguments that have been tried.
    pub fn namespace(&self) -> &str {
        self.new_namespace.get().map_or(self.namespace, String::as_str)
    }

    /// Gives a remedy to each finding that has none, if an argument can remove it.
    pub fn advise(&self, documents: &[Document], findings: &mut [Finding]) {
        for finding in findings.iter_mut().filter(|finding| finding.blocker.remedy.is_none()) {
            let mut remedy = self.suggest_option(documents, finding);
            if let Some(mut file) = self.suggest_file(documents, finding) {
                if let Some(option) = remedy {
                    let help = option.help.trim_start_matches("pass a file that defines it, or ");
                    file.help += &format!("; otherwise {help}");
                    if file.arguments.is_empty() {
                        file.arguments = option.arguments;
                    }
                }
                remedy = Some(file);
            }
            if let Some(remedy) = &mut remedy
                && is_service(&documents[finding.document].object)
                && !remedy.arguments.contains(&Argument::ADAPT)
            {
                remedy.help += "; or run one Job and only what it needs with --only job/NAME";
            }
            finding.blocker.remedy = remedy.map(Box::new);
        }
    }

    /// Returns a note for each object that `--adapt` would invent although a file defines it.
    pub fn describe_definitions(
        &self,
        documents: &[Document],
        findings: &[Finding],
        words: &[String],
    ) -> Vec<String> {
        let words = &command::hide_values(words, documents);
        let describe = |finding: &Finding| {
            let Remedy { help, arguments } = self.suggest_file(documents, finding)?;
            let Blocker { field, message, .. } = &finding.blocker;
            let note = format!("{message}; {help}: {}", command::format_command(words, &arguments));
            (!arguments.is_empty() && adapt::can_adapt(documents, finding, self.namespace()))
                .then(|| documents[finding.document].format_message(field, &note))
        };
        findings.iter().filter_map(describe).collect()
    }

    /// Changes `documents` as `argument` would, if that can uncover further blockers. Returns
    /// whether it did.
    pub fn try_argument(&self, documents: &mut Vec<Document>, argument: &Argument) -> bool {
        match argument {
            Argument::File(path) => {
                let files = self.list_siblings().filter(|file| file.path == *path);
                for new in files.flat_map(Sibling::documents) {
                    match documents.iter_mut().find(|old| self.is_same(old, new)) {
                        // `--secret` and `--configmap` replace what a file defines.
                        Some(old) if DataKind::parse(old.kind()).is_some() => {}
                        Some(old) => *old = new.clone(),
                        None => documents.push(new.clone()),
                    }
                }
                true
            }
            Argument::Flag("--no-devices") => !adapt::devices::drop_all(documents).is_empty(),
            Argument::Value("--skip", target) => {
                target.parse::<ObjectPattern>().is_ok_and(|pattern| {
                    documents.extract_if(.., |each| pattern.matches(each)).count() > 0
                })
            }
            Argument::Value("--namespace", name) => {
                // Supplied objects follow their users.
                for each in documents.iter_mut().filter(|each| !each.origin.has_source()) {
                    if each.namespace() == Some(self.namespace) {
                        each.object["metadata"]["namespace"] = name.as_str().into();
                    }
                }
                self.new_namespace.set(name.clone()).is_ok()
            }
            Argument::Value("--set", text) => {
                text.parse().is_ok_and(|one| overrides::apply(documents.iter_mut(), &[one]).is_ok())
            }
            Argument::Input { option: "--volume", name, .. } => {
                volumes::replace(documents, name, Path::new("/"), self.namespace()).is_ok()
            }
            _ => false,
        }
    }

    fn suggest_option(&self, documents: &[Document], finding: &Finding) -> Option<Remedy> {
        let document = &documents[finding.document];
        let blocker = &finding.blocker;
        let mut help = blocker.suggest_remedy();
        if adapt::can_adapt(documents, finding, self.namespace()) {
            if !help.contains("--adapt") {
                help += ", or use --adapt";
            }
            return Some(Remedy { help, arguments: vec![Argument::ADAPT] });
        }
        // This comes before `--set`, which would print the values of a Secret.
        if let Some(kind) =
            DataKind::parse(document.kind()).filter(|_| !blocker.field.starts_with("metadata.name"))
        {
            let Remedy { help: other, arguments } =
                data::suggest_source(documents, kind, document.name());
            return Some(Remedy { help: format!("{help} (or {other})"), arguments });
        }
        let skip = |title: String, effect: &str| Remedy {
            help: format!("{help}, or {effect} with --skip {}", quote(&title)),
            arguments: vec![Argument::Value("--skip", title)],
        };
        let remedy = match &blocker.cause {
            Cause::MissingObject { kind, name } => {
                DataKind::parse(kind).map(|kind| self.suggest_data(documents, kind, name))
            }
            Cause::MissingKey { kind, name } => {
                data::suggest_keys(documents, document, DataKind::parse(kind)?, name)
            }
            Cause::UnusableVolume { name } | Cause::UnboundClaim { claim: name, .. } => {
                let (what, placeholder) = match volumes::is_host_file(documents, name) {
                    true => ("file", "FILE"),
                    false => ("directory", "DIR"),
                };
                let help =
                    format!("use a local {what} with --volume {}={placeholder}", quote(name));
                let argument = Argument::input("--volume", name, placeholder);
                self.try_argument(&mut documents.to_vec(), &argument)
                    .then(|| Remedy { help, arguments: vec![argument] })
            }
            Cause::Quota => Some(skip("resourcequota".into(), "lift all quotas")),
            Cause::UnsupportedKind => Some(Remedy {
                help: format!("run without its effect with --skip {}", quote(&document.title())),
                ..skip(document.title(), "")
            }),
            _ if RejectionReason::parse(&blocker.message) == Some(RejectionReason::PodSecurity) => {
                Some(skip(format!("namespace/{}", self.locate(document)), "lift that level"))
            }
            _ => None,
        };
        let Some(pattern) = find_pattern(documents, document) else { return remedy };
        let fits = |remedy: &Remedy| {
            let mut copy = vec![document.clone()];
            let mut known =
                remedy.arguments.iter().filter(|each| matches!(each, Argument::Value(..)));
            known.all(|argument| self.try_argument(&mut copy, argument))
        };
        remedy.or_else(|| fields::suggest(document, &pattern, blocker).filter(fits)).or_else(|| {
            // A misspelled kind may be the work.
            let is_optional = !is_work(document) && blocker.field != "kind";
            is_optional.then(|| skip(pattern.clone(), "run without it"))
        })
    }

    fn suggest_data(&self, documents: &[Document], kind: DataKind, name: &str) -> Remedy {
        let mut remedy = data::suggest_source(documents, kind, name);
        let beside = self.list_siblings().filter(|file| file.mentions(name));
        let mut candidates = self.original.iter().chain(beside.flat_map(Sibling::documents));
        if kind == DataKind::Secret
            && let Some(source) = candidates.find(|each| data::generates_secret(each, name))
        {
            let title = source.title();
            let help = &remedy.help;
            remedy.help = format!("{title} would create it, but no operator runs here; {help}");
        }
        let generator = match kind {
            DataKind::Secret => "secretGenerator:",
            DataKind::ConfigMap => "configMapGenerator:",
        };
        let entry = format!("name: {name}");
        if let Some(file) =
            self.list_siblings().find(|file| file.mentions(generator) && file.mentions(&entry))
        {
            remedy.help += &format!("; or run {} instead, which generates it", file.path);
        }
        remedy
    }

    /// Names the file that defines a missing object. The remedy has no arguments if that file
    /// cannot be added as it is.
    fn suggest_file(&self, documents: &[Document], finding: &Finding) -> Option<Remedy> {
        let Cause::MissingObject { kind, name } = &finding.blocker.cause else { return None };
        let namespace = self.locate(&documents[finding.document]);
        let is_namespaced = find_kind(kind)?.is_namespaced();
        let can_move =
            self.namespace() == "default" && documents[finding.document].namespace().is_none();
        let conflicts = |new: &Document| {
            documents.iter().filter(|old| old.origin.has_source()).any(|old| match is_work(new) {
                true => is_work(old) && old.name() == new.name(),
                false => self.is_same(old, new) && old.object != new.object,
            })
        };
        let suggest = |file: &Sibling| {
            let path = &file.path;
            let objects = file.documents();
            let named = objects.iter().filter(|each| each.kind() == kind && each.name() == name);
            let definition = named.min_by_key(|each| self.locate(each) != namespace)?;
            let home = self.locate(definition);
            let mut arguments = Vec::new();
            let moves = is_namespaced && home != namespace;
            let help = if objects.iter().any(secrets::is_encrypted) {
                format!("{path} defines it but is encrypted, so pass a decrypted copy")
            } else if secrets::may_be_template(definition, path) {
                format!("{path} seems to have placeholders for it, so pass a completed copy")
            } else if moves && !can_move {
                format!("{path} defines it in the namespace {home} instead of {namespace}")
            } else if let Some(other) = objects.iter().find(|each| conflicts(each)) {
                format!("copy it from {path}, which also has another {}", other.title())
            } else {
                arguments.push(Argument::File(path.clone()));
                arguments.extend(moves.then(|| Argument::Value("--namespace", home.to_owned())));
                let unwanted = objects.iter().filter(|each| {
                    let is_new = documents.iter().all(|old| old.title() != each.title());
                    is_work(each) || (is_new && secrets::may_be_template(each, path))
                });
                arguments.extend(unwanted.map(|each| Argument::Value("--skip", each.title())));
                let services = objects.iter().filter(|each| is_service(&each.object));
                let started =
                    String::from_iter(services.map(|each| format!(" and starts {}", each.title())));
                format!("add {}, which defines it{started}", quote(path))
            };
            Some(Remedy { help, arguments })
        };
        let files = self.list_siblings().filter(|file| file.mentions(name) && file.mentions(kind));
        files.filter_map(suggest).min_by_key(|remedy| remedy.arguments.is_empty())
    }

    fn list_siblings(&self) -> slice::Iter<'_, Sibling> {
        self.siblings.get_or_init(|| Sibling::read_all(&self.original)).iter()
    }

    fn locate<'d>(&'d self, document: &'d Document) -> &'d str {
        get_namespace(&document.object, self.namespace())
    }

    fn is_same(&self, left: &Document, right: &Document) -> bool {
        left.title() == right.title() && self.locate(left) == self.locate(right)
    }
}

/// Returns whether `argument` leaves out the object with this title, such as `job/pi`.
pub fn skips(argument: &Argument, title: &str) -> bool {
    let Argument::Value("--skip", target) = argument else { return false };
    let kind = title.split('/').next().unwrap_or_default();
    target.eq_ignore_ascii_case(title) || target.eq_ignore_ascii_case(kind)
}

/// Returns a `KIND[/NAME]` that selects only `document`, even after `--var` has filled its name.
fn find_pattern(documents: &[Document], document: &Document) -> Option<String> {
    let is_final = variables::stand_in(document).name() == document.name();
    let similar = documents.iter().filter(|each| each.kind() == document.kind());
    let count = similar.filter(|each| !is_final || each.name() == document.name()).count();
    (count == 1).then(|| if is_final { document.title() } else { document.kind().to_lowercase() })
}

fn is_work(document: &Document) -> bool {
    matches!(document.kind(), "Job" | "CronJob" | "Pod")
}

//! Finds what would keep a workload from running (ADR 0046).
//!
//! [`Check`] rehearses the workload on a scratch API server before anything is started.
//! `BlockerMonitor` detects the blockers that appear only later.

mod admission;
mod late;
mod observation;
mod providers;
mod rehearsal;
pub(super) mod rejection;
mod storage;
mod template;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::future::LocalBoxFuture;
use k8s_openapi::api::core::v1::{ConfigMap, Node, PersistentVolume, Pod, Secret};
pub(super) use late::BlockerMonitor;
use piecework_codec::Codec;
use piecework_explain::{
    Blocker, Cause,
    text::{count, neutralize},
};

use super::{AdaptOptions, REJECTED, RunError, Workload, adapt, inputs};
use crate::{
    Context, batch, client::ApiClient, discovery::Resources, error::Failure,
    limits::MAX_ADAPT_ROUNDS, manifest::Document, terminal::Terminal, watcher::list,
};

/// A blocker of one document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Finding {
    /// The index of the document that contains `blocker.field`.
    pub document: usize,
    pub blocker: Blocker,
}

/// The objects that a Pod may refer to.
pub struct PodReferences<'a> {
    pub config_maps: &'a [Arc<ConfigMap>],
    pub secrets: &'a [Arc<Secret>],
    /// The bound volumes of the Pod's namespace, by claim name.
    pub volumes: &'a BTreeMap<String, PersistentVolume>,
    /// The handler of the Pod's RuntimeClass.
    pub runtime_handler: Option<&'a str>,
}

/// The machine on which a workload would run.
pub trait CheckHost {
    /// Starts an empty API server without controllers, and returns an administrator's client.
    fn start_server(
        &self,
        with_history: bool,
    ) -> LocalBoxFuture<'_, Result<kube::Client, RunError>>;

    /// Returns the Node that the agent would register.
    fn node(&self) -> &Arc<Node>;

    /// Returns the errors that the agent would report for `pod`, as pairs of field and message.
    fn inspect_pod(&self, pod: &Pod, references: &PodReferences<'_>) -> Vec<(String, String)>;
}

/// Checks and adapts a workload. Changes are printed to stderr.
pub struct Check<'a> {
    pub options: &'a AdaptOptions,
    /// The namespace for objects that do not specify one.
    pub namespace: &'a str,
    /// Set for `--check`. Otherwise server warnings are left to the run that follows, and a Job
    /// built from the command line is not rehearsed.
    pub is_standalone: bool,
}

impl Check<'_> {
    /// Applies `--volume` and `--secret`.
    ///
    /// # Errors
    ///
    /// Fails if one of their arguments is invalid.
    pub fn supply(&self, workload: &mut Workload) -> Result<(), RunError> {
        print_notes(&adapt::supply(&mut workload.documents, self.options, self.namespace)?);
        Ok(())
    }

    /// Rehearses the workload, and with `--adapt` edits it until nothing changes.
    ///
    /// # Errors
    ///
    /// Fails with the list of remaining blockers, or if the scratch server fails.
    pub fn rehearse<'a>(
        &'a self,
        workload: &'a mut Workload,
        host: &'a dyn CheckHost,
    ) -> LocalBoxFuture<'a, Result<(), RunError>> {
        // Boxed so that the future is compiled in this crate instead of in each caller.
        Box::pin(async move {
            if self.can_skip(workload) {
                return Ok(());
            }
            let documents = &mut workload.documents;
            let mut round = 1;
            loop {
                let client = host.start_server(rehearsal::has_dependencies(documents)).await?;
                let context = build_context(client.clone(), self.is_standalone && round == 1);
                let verdict = rehearsal::rehearse(&context, host, documents, self).await?;
                let changes = match self.options.adapt && round < MAX_ADAPT_ROUNDS {
                    true => adapt::adapt(documents, &verdict.findings, self.namespace),
                    false => Vec::new(),
                };
                if changes.is_empty() {
                    print_notes(&verdict.notes);
                    return self.conclude(client, workload, verdict.findings).await;
                }
                print_notes(&changes);
                round += 1;
            }
        })
    }

    /// Sends every object to a running server as a dry run. Nothing that only makes a Job wait is
    /// reported, because others can change that server.
    ///
    /// # Errors
    ///
    /// Fails with the list of invalid objects, or if the server is unreachable.
    pub fn validate<'a>(
        &'a self,
        workload: &'a Workload,
        client: kube::Client,
    ) -> LocalBoxFuture<'a, Result<(), RunError>> {
        Box::pin(async move {
            if self.can_skip(workload) {
                return Ok(());
            }
            let context = build_context(client.clone(), self.is_standalone);
            let resources = Resources::discover(&context.client).await?;
            let creator =
                rejection::Creator { context: &context, resources, namespace: self.namespace };
            let mut findings = Vec::new();
            for (index, document) in workload.documents.iter().enumerate() {
                if !inputs::is_chunk(&document.object) {
                    let (_, blockers) = creator.create(document, true).await?;
                    findings.extend(
                        blockers.into_iter().map(|blocker| Finding { document: index, blocker }),
                    );
                }
            }
            self.conclude(client, workload, findings).await
        })
    }

    /// Adds the findings of the replaced CronJobs, and fails with a report unless there are none.
    async fn conclude(
        &self,
        client: kube::Client,
        workload: &Workload,
        mut findings: Vec<Finding>,
    ) -> Result<(), RunError> {
        let Workload { documents, cron_jobs, .. } = workload;
        if !cron_jobs.is_empty() {
            let context = &build_context(client, false);
            let resources = Resources::discover(&context.client).await?;
            let creator = rejection::Creator { context, resources, namespace: self.namespace };
            for (document, cron_job) in (documents.len()..).zip(cron_jobs) {
                let (_, mut blockers) = creator.create(cron_job, true).await?;
                // The template has been checked as a Job, and may have been adapted.
                blockers.retain(|Blocker { field, .. }| {
                    !field.is_empty() && !field.starts_with("spec.jobTemplate.spec.")
                });
                findings.extend(blockers.into_iter().map(|blocker| Finding { document, blocker }));
            }
        }
        if findings.is_empty() {
            return Ok(());
        }
        let documents = [&documents[..], &cron_jobs[..]].concat();
        let message = format_report(&documents, findings, "nothing was started");
        Err(RunError { message, exit_code: REJECTED })
    }

    /// A generated Job refers to no other objects, and `preflight` reports its problems by option.
    fn can_skip(&self, workload: &Workload) -> bool {
        workload.is_generated && !self.is_standalone && !self.options.adapt
    }
}

fn build_context(client: kube::Client, prints_warnings: bool) -> Context {
    let mut context = Context::new(client.clone());
    if !prints_warnings {
        context.terminal = Terminal::new(std::io::sink(), std::io::sink());
        context.client = ApiClient::new(client, context.terminal.clone());
    }
    context
}

fn print_notes(notes: &[String]) {
    notes.iter().for_each(|note| Terminal::standard().write_stderr_line(&neutralize(note)));
}

/// Lists the findings in the order of the manifest, each with its remedy.
fn format_report(documents: &[Document], mut findings: Vec<Finding>, consequence: &str) -> String {
    findings.sort_by_cached_key(|Finding { document, blocker }| {
        (*document, documents[*document].origin.locate(&blocker.field))
    });
    let mut seen = BTreeSet::new();
    let mut report = String::new();
    for Finding { document, blocker } in &findings {
        // The replicas of a StatefulSet have claims of the same template.
        let is_claim = matches!(blocker.cause, Cause::UnboundClaim { .. });
        if seen.insert((document, if is_claim { &blocker.field } else { &blocker.message })) {
            let cause = documents[*document].format_message(&blocker.field, &blocker.message);
            let remedy = blocker.suggest_remedy();
            report += &format!("{}\n  help: {}\n", neutralize(&cause), neutralize(&remedy));
        }
    }
    format!("{report}error: found {}; {consequence}", count(seen.len() as u64, "blocker"))
}

async fn list_typed<T: Codec>(client: &ApiClient, path: &str) -> Result<Vec<Arc<T>>, Failure> {
    list(client, path).await?.0.iter().map(|item| batch::decode(item).map(Arc::new)).collect()
}

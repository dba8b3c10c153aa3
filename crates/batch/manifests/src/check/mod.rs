//! Finds what would keep a workload from running (ADR 0046).
//!
//! [`Check`] rehearses the workload on a scratch API server before anything is started.
//! `BlockerMonitor` detects the blockers that appear only later.

mod admission;
pub mod host;
mod late;
mod mistyped;
mod observation;
mod partners;
pub(crate) mod providers;
mod redefinitions;
mod rehearsal;
pub(super) mod rejection;
pub(crate) mod secrets;
mod storage;
mod target;
mod template;
mod trial;

use std::{cell::Cell, collections::BTreeSet, sync::Arc};

use futures::future::LocalBoxFuture;
use host::CheckHost;
use piecework_client::untyped::{ApiClient, Reporter, Silent, discovery::Resources};
use piecework_explain::{Argument, Blocker, text::neutralize};
use piecework_jobs::submit::inputs;

use crate::{
    adapt::{self, Adaptations},
    definitions::is_custom,
    error::{REJECTED, RunError},
    finding::{Finding, Report},
    limits::MAX_ADAPT_ROUNDS,
    manifests::Manifests,
    remedy::{Advisor, command::hide_values},
    variables,
};

pub use late::BlockerMonitor;
pub use target::InspectPod;

/// The blockers for which a check has failed.
pub type Blockers = Cell<Report>;

/// Checks and adapts a workload. Changes are reported.
pub struct Check<'a> {
    pub options: &'a Adaptations,
    /// The user's arguments without the program's name, which a report extends with remedies.
    pub command_line: &'a [String],
    /// The namespace for objects that do not specify one.
    pub namespace: &'a str,
    /// Set for `--check`. Otherwise server warnings are left to the run that follows.
    pub is_standalone: bool,
    /// Set for `--strict`: a blocker counts unless a Job of an earlier stage may remove it, and so
    /// does a warning.
    pub is_strict: bool,
    pub reporter: Arc<dyn Reporter + Send + Sync>,
    /// Receives what the error lists as text.
    pub blockers: &'a Blockers,
}

impl Check<'_> {
    /// Applies `--set`, `--volume`, `--secret` and `--configmap`.
    pub fn supply(&self, manifests: &mut Manifests) -> Result<(), RunError> {
        if self.options.adapt {
            self.report_notes(&adapt::convert(&mut manifests.cron_jobs));
            self.report_notes(&adapt::convert(&mut manifests.documents));
        }
        adapt::overrides::reject_replaced(&manifests.cron_jobs, &self.options.overrides)?;
        let all = manifests.documents.iter_mut().chain(&mut manifests.cron_jobs);
        self.report_notes(&adapt::overrides::apply(all, &self.options.overrides)?);
        self.report_notes(&adapt::supply(&mut manifests.documents, self.options, self.namespace)?);
        Ok(())
    }

    /// Rehearses the workload, and with `--adapt` edits it until nothing changes. Returns the
    /// number of blockers that are left for Pods of the run to remove.
    ///
    /// # Errors
    ///
    /// Fails with the list of remaining blockers, or if the scratch server fails.
    pub fn rehearse<'a>(
        &'a self,
        manifests: &'a mut Manifests,
        host: &'a dyn CheckHost,
    ) -> LocalBoxFuture<'a, Result<usize, RunError>> {
        // Boxed so that the future is compiled in this crate instead of in each caller.
        Box::pin(async move {
            let documents = &mut manifests.documents;
            let advisor = Advisor::new(documents, self.namespace);
            if !self.is_standalone {
                // The rehearsal is silent then, and the run would not repeat these warnings.
                redefinitions::find(documents, self.namespace, false, &*self.reporter);
            }
            let mut round = 1;
            loop {
                let client = host.start_server(rehearsal::has_dependencies(documents)).await?;
                let api = self.connect(client.clone(), self.is_standalone && round == 1);
                let verdict = rehearsal::rehearse(
                    &api,
                    host,
                    documents,
                    self.namespace,
                    self.options.adapt,
                    self.is_strict,
                )
                .await?;
                if self.options.adapt {
                    self.report_notes(&advisor.describe_definitions(
                        documents,
                        &verdict.findings,
                        self.command_line,
                    ));
                }
                let changes = match self.options.adapt && round < MAX_ADAPT_ROUNDS {
                    true => adapt::adapt(documents, &verdict.findings, self.namespace),
                    false => Vec::new(),
                };
                if changes.is_empty() {
                    self.report_notes(&verdict.notes);
                    self.conclude(client, manifests, verdict.findings, Some((host, &advisor)))
                        .await?;
                    self.report_custom_data(manifests);
                    return Ok(verdict.notes.len());
                }
                self.report_notes(&changes);
                round += 1;
            }
        })
    }

    /// Sends every object to a running server as a dry run. What only makes a Job wait is left to
    /// [`Self::try_pods`]. Work for an operator is a blocker if the workload `is_followed` to its end.
    ///
    /// # Errors
    ///
    /// Fails with the list of invalid objects, or if the server is unreachable.
    pub fn validate<'a>(
        &'a self,
        manifests: &'a Manifests,
        client: kube::Client,
        is_followed: bool,
    ) -> LocalBoxFuture<'a, Result<(), RunError>> {
        Box::pin(async move {
            let api = self.connect(client.clone(), self.is_standalone);
            let resources = Resources::discover(&api).await?;
            let creator = rejection::Creator {
                client: &api,
                resources,
                namespace: self.namespace,
                documents: &manifests.documents,
            };
            let mut findings =
                redefinitions::find(&manifests.documents, self.namespace, true, &*self.reporter);
            for (index, document) in manifests.documents.iter().enumerate() {
                if !inputs::is_chunk(&document.object) {
                    let (_, mut blockers) =
                        creator.create(&variables::stand_in(document), true).await?;
                    if is_followed {
                        blockers.extend(creator.find_operator_work(document, false));
                    }
                    findings.extend(
                        blockers.into_iter().map(|blocker| Finding { document: index, blocker }),
                    );
                }
            }
            variables::explain(&manifests.documents, &mut findings);
            secrets::explain_encrypted(&manifests.documents, &mut findings);
            self.conclude(client, manifests, findings, None).await?;
            if is_followed {
                self.report_custom_data(manifests);
            }
            Ok(())
        })
    }

    /// Adds the findings of the replaced CronJobs, and fails with a report unless there are none.
    /// Only a temporary server has a `trial`, because the options that edit a manifest need one.
    async fn conclude(
        &self,
        client: kube::Client,
        manifests: &Manifests,
        findings: Vec<Finding>,
        trial: Option<(&dyn CheckHost, &Advisor<'_>)>,
    ) -> Result<(), RunError> {
        let Manifests { documents, cron_jobs, .. } = manifests;
        let mut cron_findings = Vec::new();
        if !cron_jobs.is_empty() {
            let client = &self.connect(client, false);
            let resources = Resources::discover(client).await?;
            let creator =
                rejection::Creator { client, resources, namespace: self.namespace, documents };
            for (document, cron_job) in cron_jobs.iter().enumerate() {
                let (_, mut blockers) = creator.create(cron_job, true).await?;
                // The template has been checked as a Job, and may have been adapted.
                blockers.retain(|Blocker { field, .. }| {
                    !field.is_empty() && !field.starts_with("spec.jobTemplate.spec.")
                });
                cron_findings
                    .extend(blockers.into_iter().map(|blocker| Finding { document, blocker }));
            }
        }
        let mut warnings = Report::default();
        warnings.add(documents, &secrets::find_placeholders(documents, &findings), &[]);
        if !self.is_strict {
            self.report_notes(&std::mem::take(&mut warnings).format_warnings());
        }
        if findings.is_empty() && cron_findings.is_empty() && warnings.is_empty() {
            return Ok(());
        }
        let mut report = Report::default();
        let mut cron_report = Report::default();
        // The remedies edit files, which a command does not have.
        let has_files = documents.iter().any(|document| document.origin.has_source());
        let words: &[String] = match trial.filter(|_| has_files) {
            Some((host, advisor)) => {
                // If the trial fails, the blockers that are known by then still stand.
                let _ = self
                    .try_remedies(host, advisor, documents.clone(), findings, &mut report)
                    .await;
                advisor.advise(cron_jobs, &mut cron_findings);
                self.command_line
            }
            None => {
                report.add(documents, &findings, &[]);
                &[]
            }
        };
        cron_report.add(cron_jobs, &cron_findings, &[]);
        report.append(cron_report);
        report.append(warnings);
        let literals = variables::find_literals(documents).into_keys();
        report.optional.extend(literals.map(|name| Argument::input("--var", name, "VALUE")));
        let message = report.format("nothing was started", &hide_values(words, documents));
        self.blockers.set(report);
        Err(RunError { message, exit_code: REJECTED })
    }

    fn connect(&self, client: kube::Client, reports_warnings: bool) -> ApiClient {
        if reports_warnings {
            ApiClient::new(client, self.reporter.clone())
        } else {
            ApiClient::new(client, Silent)
        }
    }

    /// Names each custom kind that has passed the check, since only a guess tells it from work.
    fn report_custom_data(&self, manifests: &Manifests) {
        let mut kinds = BTreeSet::new();
        for document in &manifests.documents {
            if is_custom(&document.object) && kinds.insert(document.kind()) {
                let note = "objects of this kind count as data, so the exit code does not cover \
                            them; if they are work for an operator, use `piecework with`";
                self.report_notes(&[document.format_message("", note)]);
            }
        }
    }

    fn report_notes(&self, notes: &[String]) {
        notes.iter().for_each(|note| self.reporter.report(&neutralize(note)));
    }
}

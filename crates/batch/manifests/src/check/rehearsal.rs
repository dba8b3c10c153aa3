//! Plays a workload through on a scratch API server, without running any Pod.
//!
//! The manifest is untrusted, so the server never stores anything that makes it call a webhook.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::{
    core::v1::{ConfigMap, Namespace, PersistentVolume, Pod, Secret},
    storage::v1::StorageClass,
};
use piecework_batch_api::extensions::JobExtensions;
use piecework_client::{
    path::cluster_path,
    untyped::{ApiClient, Failure, discovery::Resources, watcher::list},
};
use piecework_explain::{Blocker, Cause, Placement, startup::find_job_blockers, text::neutralize};
use piecework_jobs::{
    object::{
        fields::is_job,
        requests::{self, list_typed},
    },
    submit::{dependencies, inputs},
};
use piecework_reconcile::volumes::build_default_class;
use serde_json::{Value, json};

use super::{
    admission::{admit, encode},
    host::{CheckHost, PodReferences},
    partners,
    providers::{can_provide, describe_access, find_document},
    redefinitions,
    rejection::{Creator, find_volume_name, read_message},
    secrets,
    template::{Template, has_pods},
};
use crate::{
    adapt::{devices, exported},
    definitions,
    document::Document,
    finding::Finding,
    limits::SERVICE_PROVIDER_TIMEOUT,
    stages::{self, Stage},
    variables, webhooks,
};

/// The result of a rehearsal.
pub struct Verdict {
    pub findings: Vec<Finding>,
    /// Describes what is missing but may be provided by a Pod of the run.
    pub notes: Vec<String>,
}

/// The state of a rehearsal.
pub struct Rehearsal<'a> {
    pub client: &'a ApiClient,
    pub host: &'a dyn CheckHost,
    pub documents: &'a [Document],
    /// The server's version of each document, unless it was rejected.
    pub stored: Vec<Option<Value>>,
    pub findings: Vec<Finding>,
    /// By namespace and claim name.
    pub bound_volumes: BTreeMap<String, BTreeMap<String, PersistentVolume>>,
    default_namespace: &'a str,
    adapts: bool,
    is_strict: bool,
}

/// Returns whether a Job depends on another one, which may be in the history.
pub fn has_dependencies(documents: &[Document]) -> bool {
    let jobs = documents.iter().filter(|document| is_job(&document.object));
    jobs.filter_map(|job| requests::decode(&json!({"metadata": job.object["metadata"]})).ok())
        .any(|job| !JobExtensions::from_job(&job).dependencies.is_empty())
}

/// Finds the blockers of `documents`. The server of `client` must be empty. Those that a Pod of
/// the run may remove become notes. With `is_strict`, it has to be a Job of an earlier stage.
pub async fn rehearse(
    client: &ApiClient,
    host: &dyn CheckHost,
    documents: &[Document],
    default_namespace: &str,
    adapts: bool,
    is_strict: bool,
) -> Result<Verdict, Failure> {
    let filled = Vec::from_iter(documents.iter().map(variables::stand_in));
    let stored = vec![None; documents.len()];
    let mut rehearsal = Rehearsal {
        client,
        host,
        documents: &filled,
        stored,
        findings: redefinitions::find(documents, default_namespace, false, client.reporter()),
        bound_volumes: BTreeMap::new(),
        default_namespace,
        adapts,
        is_strict,
    };
    rehearsal.create_objects().await?;
    let templates = rehearsal.admit_pods().await?;
    rehearsal.check_jobs().await?;
    rehearsal.check_claims(&templates).await?;
    rehearsal.check_placement(&templates).await?;
    rehearsal.check_startup(&templates).await?;
    rehearsal.drop_references_to_rejected();
    rehearsal.check_order(&templates)?;
    let notes = rehearsal.defer_to_providers(&templates).await?;
    rehearsal.explain_order()?;
    devices::explain(documents, &mut rehearsal.findings);
    variables::explain(documents, &mut rehearsal.findings);
    exported::explain(documents, &mut rehearsal.findings);
    secrets::explain_encrypted(documents, &mut rehearsal.findings);
    Ok(Verdict { findings: rehearsal.findings, notes })
}

impl Rehearsal<'_> {
    fn namespace(&self, document: usize) -> &str {
        self.documents[document].namespace().unwrap_or(self.default_namespace)
    }

    /// Returns the index of the document that defines an object.
    pub fn find_document(&self, kind: &str, namespace: &str, name: &str) -> Option<usize> {
        find_document(self.documents, self.default_namespace, (kind, namespace, name))
    }

    fn add(&mut self, document: usize, blockers: impl IntoIterator<Item = Blocker>) {
        self.findings.extend(blockers.into_iter().map(|blocker| Finding { document, blocker }));
    }

    async fn create_objects(&mut self) -> Result<(), Failure> {
        let documents = self.documents;
        // On a real server, the volume controller does this.
        let class = encode(&build_default_class());
        self.client.post(&cluster_path::<StorageClass>(), &class).await?;
        let resources = Resources::discover(self.client).await?;
        let mut creator = Creator {
            client: self.client,
            resources,
            namespace: self.default_namespace,
            documents,
        };
        let mut order = Vec::from_iter(0..documents.len());
        // Only the Job controller reads the inputs, which can be very large.
        order.retain(|&index| !inputs::is_chunk(&documents[index].object));
        order.sort_by_key(|&index| stages::rank_kind(&documents[index]));
        let mut namespaces = BTreeSet::from(["default".to_owned()]);
        for index in order {
            let name = self.namespace(index);
            if documents[index].kind() != "Namespace" && namespaces.insert(name.to_owned()) {
                let namespace =
                    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
                if let Err(failure) =
                    self.client.post(&cluster_path::<Namespace>(), &namespace).await
                    && failure.code() != 409
                {
                    let message = read_message(&failure);
                    self.add(index, [Blocker::new(Cause::Rejected, "metadata.namespace", message)]);
                    continue;
                }
            }
            let (stored, blockers) = create_object(&mut creator, &documents[index]).await?;
            self.stored[index] = stored;
            self.add(index, blockers);
        }
        Ok(())
    }

    /// Returns the templates in the order in which their Pods start.
    async fn admit_pods(&mut self) -> Result<Vec<Template>, Failure> {
        let mut templates = Vec::new();
        let mut seen = BTreeSet::new();
        for (number, stage) in stages::plan(self.documents)?.into_iter().enumerate() {
            for index in stage.objects.into_iter().chain(stage.jobs) {
                let original = &self.documents[index].object;
                let stored = self.stored[index].as_ref();
                let object = stored.filter(|_| original["kind"] != "Pod").unwrap_or(original);
                if has_pods(object) && seen.insert(index) {
                    templates.extend(Template::new(index, number, object, self.namespace(index)));
                }
            }
        }
        partners::link(&mut templates, &Vec::from_iter(self.stored.iter().flatten()));
        for template in &mut templates {
            let is_valid = self.findings.iter().all(|found| found.document != template.document);
            let blockers = admit(self.client, template, is_valid).await?;
            self.findings.extend(blockers.into_iter().map(|found| template.to_finding(found)));
        }
        Ok(templates)
    }

    async fn check_jobs(&mut self) -> Result<(), Failure> {
        let documents = self.documents;
        let jobs =
            Vec::from_iter((0..documents.len()).filter(|&index| is_job(&documents[index].object)));
        let mut known = Vec::from_iter(jobs.iter().map(|&index| {
            let name = documents[index].name();
            let namespace = self.namespace(index);
            json!({"metadata": {"name": name, "namespace": namespace}})
        }));
        for index in jobs {
            if let Ok(job) =
                requests::decode(self.stored[index].as_ref().unwrap_or(&documents[index].object))
            {
                self.add(index, find_job_blockers(&job));
            }
            if has_dependencies(&documents[index..=index])
                && let Some(job) = &self.stored[index]
            {
                known.push(job.clone());
                if let Err(failure) = dependencies::check(self.client, &known, false).await {
                    let message = read_message(&failure);
                    self.add(
                        index,
                        [Blocker::new(Cause::Rejected, "metadata.annotations", message)],
                    );
                }
                known.pop();
            }
        }
        Ok(())
    }

    async fn check_placement(&mut self, templates: &[Template]) -> Result<(), Failure> {
        let namespaces = list_typed(self.client, &cluster_path::<Namespace>()).await?;
        let pods = Vec::from_iter(templates.iter().map(|template| &template.pod));
        let priority = |pod: &Pod| pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0);
        let mut residents: Vec<&Pod> = Vec::new();
        for (index, template) in templates.iter().enumerate() {
            let Template { pod, replicas, is_resident, .. } = template;
            // The others can be preempted.
            let staying =
                residents.iter().copied().filter(|other| priority(other) >= priority(pod));
            let partners = (templates.iter())
                .filter(|other| {
                    other.group == template.group && other.document != template.document
                })
                .flat_map(|other| std::iter::repeat_n(&other.pod, other.replicas));
            let placement = Placement {
                node: self.host.node(),
                namespaces: &namespaces,
                pod,
                replicas: *replicas,
                residents: &Vec::from_iter(staying),
                partners: &Vec::from_iter(partners),
                successors: if *is_resident { &pods[index + 1..] } else { &[] },
                peers: &[&pods[..index], &pods[index + 1..]].concat(),
            };
            let blockers = placement.find_blockers();
            // A service that is too large must not make all later Pods look too large.
            let lacks_room = blockers.iter().any(|blocker| {
                matches!(
                    blocker.cause,
                    Cause::InsufficientResource { .. } | Cause::Unschedulable { .. }
                )
            });
            if *is_resident && !lacks_room {
                residents.extend(std::iter::repeat_n(pod, *replicas));
            }
            self.findings.extend(blockers.into_iter().map(|blocker| template.to_finding(blocker)));
        }
        Ok(())
    }

    async fn check_startup(&mut self, templates: &[Template]) -> Result<(), Failure> {
        let config_maps = list_typed(self.client, &cluster_path::<ConfigMap>()).await?;
        let secrets = list_typed(self.client, &cluster_path::<Secret>()).await?;
        let (classes, _) = list(self.client, "/apis/node.k8s.io/v1/runtimeclasses").await?;
        for template in templates {
            let name =
                template.pod.spec.as_ref().and_then(|spec| spec.runtime_class_name.as_deref());
            let class = classes.iter().find(|class| class["metadata"]["name"].as_str() == name);
            let references = PodReferences {
                config_maps: &config_maps,
                secrets: &secrets,
                volumes: self.bound_volumes.entry(template.namespace().to_owned()).or_default(),
                runtime_handler: class.and_then(|class| class["handler"].as_str()),
            };
            for (field, message) in self.host.inspect_pod(&template.pod, &references) {
                let fallback = match find_volume_name(&encode(&template.pod), &field) {
                    Some(name) => Cause::UnusableVolume { name },
                    None if field.ends_with(".image") => Cause::Image,
                    None => Cause::CannotStart,
                };
                let new = template.to_finding(Blocker::from_message(fallback, &field, &message));
                let is_reported = self.findings.iter().any(|old| {
                    old.document == new.document
                        && old.blocker.field.starts_with(&new.blocker.field)
                });
                self.findings.extend((!is_reported).then_some(new));
            }
        }
        Ok(())
    }

    /// Finds the objects of the manifest that a Pod needs, but that do not exist in its stage.
    fn check_order(&mut self, templates: &[Template]) -> Result<(), Failure> {
        let stages = stages::plan(self.documents)?;
        for template in templates.iter().filter(|_| stages.len() > 1) {
            for blocker in self.list_requirements(template) {
                let Cause::MissingObject { kind, name } = &blocker.cause else { continue };
                let namespace = template.namespace();
                let Some(defined) = self.find_document(kind, namespace, name) else { continue };
                let exists = stages::trace(&stages, |&index| {
                    self.documents[index].title() == self.documents[defined].title()
                        && self.namespace(index) == self.namespace(defined)
                });
                // Nothing follows a Job until it has ended, but other Pods can wait.
                let mut runs = stages.iter().zip(&exists);
                if !exists[template.stage..].contains(&true)
                    || runs
                        .any(|(stage, exists)| !exists && stage.jobs.contains(&template.document))
                {
                    self.findings.push(template.to_finding(blocker));
                }
            }
        }
        Ok(())
    }

    /// Returns the blockers that the Pod would have if no other object existed.
    fn list_requirements(&self, template: &Template) -> Vec<Blocker> {
        let references = PodReferences {
            config_maps: &[],
            secrets: &[],
            volumes: &BTreeMap::new(),
            runtime_handler: None,
        };
        list_requirements(&template.pod, self.host.inspect_pod(&template.pod, &references))
    }

    /// Rewords the remaining findings of [`Self::check_order`], which no further file would remove.
    fn explain_order(&mut self) -> Result<(), Failure> {
        let stages = stages::plan(self.documents)?;
        let mut findings = std::mem::take(&mut self.findings);
        for Finding { document, blocker } in &mut findings {
            if let Cause::MissingObject { kind, name } = &blocker.cause
                && let Some(defined) = self.find_document(kind, self.namespace(*document), name)
            {
                let find = |test: &dyn Fn(&Stage) -> bool| stages.iter().rposition(test);
                let used = find(&|it| it.jobs.contains(document) || it.objects.contains(document));
                let deleted = find(&|stage| stage.deletions.contains(&defined));
                let (event, help) = match deleted.is_some() && deleted < used {
                    true => ("has been deleted by then", "change its hook-delete-policy"),
                    false => (
                        "is created only after this Job",
                        "give it an earlier hook, weight or wave, or the Job a later one",
                    ),
                };
                let message =
                    format!("it needs {}, which {event}", self.documents[defined].title());
                *blocker =
                    Blocker::new(Cause::Rejected, &blocker.field, message).with_remedy(help, []);
            }
        }
        self.findings = findings;
        Ok(())
    }

    /// An object that the manifest defines is absent only because it has its own finding.
    fn drop_references_to_rejected(&mut self) {
        let mut findings = std::mem::take(&mut self.findings);
        findings.retain(|finding| match &finding.blocker.cause {
            Cause::MissingObject { kind, name } => {
                self.find_document(kind, self.namespace(finding.document), name).is_none()
            }
            _ => true,
        });
        self.findings = findings;
    }

    /// Replaces the findings that a Pod of the run may resolve with notes. A Pod that is unblocked
    /// in this way may in turn unblock others.
    async fn defer_to_providers(&mut self, templates: &[Template]) -> Result<Vec<String>, Failure> {
        let mut notes = Vec::new();
        let mut seen = BTreeSet::new();
        let mut position = 0;
        let mut providers = self.list_providers(templates);
        while let Some(finding) = self.findings.get(position) {
            let blocked = templates.iter().find(|template| template.document == finding.document);
            let Some(provider) = self.find_provider(finding, blocked, &providers).await? else {
                position += 1;
                continue;
            };
            let Finding { document, blocker } = self.findings.remove(position);
            let duration = match provider.is_resident {
                true => format!("for up to {} seconds", SERVICE_PROVIDER_TIMEOUT.as_secs()),
                false => "until that has ended".to_owned(),
            };
            let note = format!(
                "{}; {} is allowed to change that, so the run waits {duration}; if it is not \
                 meant to, {}",
                blocker.message,
                self.documents[provider.document].title(),
                blocker.suggest_remedy()
            );
            if seen.insert((document, blocker.message)) {
                notes.push(self.documents[document].format_message(&blocker.field, &note));
            }
            position = 0;
            providers = self.list_providers(templates);
        }
        Ok(notes)
    }

    /// Returns the templates whose own findings let them start, the likeliest providers first.
    fn list_providers<'t>(&self, templates: &'t [Template]) -> Vec<&'t Template> {
        let mut blockers = BTreeMap::<usize, Vec<&Blocker>>::new();
        for Finding { document, blocker } in &self.findings {
            blockers.entry(*document).or_default().push(blocker);
        }
        let mut providers = Vec::from_iter(templates.iter().filter(|template| {
            let mut own = blockers.get(&template.document).into_iter().flatten();
            own.all(|blocker| allows_start(template, blocker))
        }));
        providers.sort_by_key(|provider| provider.is_resident);
        providers
    }

    /// Returns a template whose Pods start in time and can remove the blocker.
    async fn find_provider<'t>(
        &self,
        finding: &Finding,
        blocked: Option<&Template>,
        providers: &[&'t Template],
    ) -> Result<Option<&'t Template>, Failure> {
        let Finding { document, blocker } = finding;
        // A provider may never act, so `--adapt` removes whatever it can.
        let is_adaptable = match &blocker.cause {
            Cause::MissingObject { kind, .. } => {
                ["ServiceAccount", "PriorityClass", "PersistentVolumeClaim"]
                    .contains(&kind.as_str())
            }
            Cause::UnboundClaim { .. } | Cause::Suspended | Cause::SchedulingGates => true,
            _ => false,
        };
        if self.adapts && is_adaptable {
            return Ok(None);
        }
        let target = (self.namespace(*document), self.documents[*document].name());
        let mut asked = BTreeSet::new();
        for &provider in providers {
            let can_start = !uses_claim(provider, blocker)
                && match blocked {
                    Some(blocked) if self.is_strict => {
                        !provider.is_resident && provider.stage < blocked.stage
                    }
                    Some(blocked) => blocked.is_resident || provider.stage <= blocked.stage,
                    None => !self.is_strict,
                };
            if can_start
                && asked.insert(describe_access(&provider.pod))
                && can_provide(self.client, &provider.pod, blocker, target).await?
            {
                return Ok(Some(provider));
            }
        }
        Ok(None)
    }
}

/// Returns the blockers for a node's `problems` with the Pod, and one for each other object it needs.
pub fn list_requirements(pod: &Pod, problems: Vec<(String, String)>) -> Vec<Blocker> {
    let mut blockers = Vec::from_iter(
        problems
            .into_iter()
            .map(|(field, text)| Blocker::from_message(Cause::CannotStart, &field, &text)),
    );
    let Some(spec) = &pod.spec else { return blockers };
    if let Some(name) = spec.service_account_name.as_ref().filter(|name| *name != "default") {
        let field = "spec.serviceAccountName";
        blockers.push(Blocker::from_missing_object("ServiceAccount", name, field));
    }
    for claim in spec.volumes.iter().flatten().flat_map(|it| &it.persistent_volume_claim) {
        let kind = "PersistentVolumeClaim";
        blockers.push(Blocker::from_missing_object(kind, &claim.claim_name, "spec.volumes"));
    }
    blockers
}

/// Like [`Creator::create`], but only validates webhooks, and makes the kind of a definition known.
async fn create_object(
    creator: &mut Creator<'_>,
    document: &Document,
) -> Result<(Option<Value>, Vec<Blocker>), Failure> {
    let adds_webhook = webhooks::adds_webhook(&document.object);
    // A bare Pod is admitted later, like that of a template.
    let is_dry_run = adds_webhook || document.kind() == "Pod";
    let (stored, mut blockers) = creator.create(document, is_dry_run).await?;
    blockers.extend(creator.find_operator_work(document, true));
    let Some(mut stored) = stored else { return Ok((None, blockers)) };
    if adds_webhook {
        let note = document.format_message("", "the check does not call its webhooks");
        creator.client.report(&neutralize(&note));
    }
    if webhooks::is_configuration(&stored) {
        blockers.extend(webhooks::find_missing_service(
            &stored,
            creator.documents,
            creator.namespace,
        ));
    } else if adds_webhook {
        let mut definition = document.clone();
        definition.object["spec"]["conversion"] = json!({"strategy": "None"});
        stored = creator.send(&definition, "Ignore", false).await?;
    }
    if let Err(failure) =
        definitions::register(creator.client, &mut creator.resources, &stored).await
    {
        blockers.push(Blocker::new(Cause::Rejected, "spec.names", read_message(&failure)));
    }
    Ok((Some(stored), blockers))
}

/// Returns whether a provider counts despite a blocker of its own.
fn allows_start(provider: &Template, blocker: &Blocker) -> bool {
    match blocker.cause {
        // Init containers run before the environment of the others is resolved.
        Cause::MissingObject { .. } | Cause::MissingKey { .. } => {
            blocker.field.contains(".containers[")
                && provider.pod.spec.as_ref().is_some_and(|spec| spec.init_containers.is_some())
        }
        // These wait for a provider themselves.
        Cause::Suspended
        | Cause::ZeroParallelism
        | Cause::SchedulingGates
        | Cause::UnboundClaim { .. }
        | Cause::UnusableVolume { .. } => false,
        // The user has to remove any other blocker first.
        _ => true,
    }
}

fn uses_claim(template: &Template, blocker: &Blocker) -> bool {
    let Cause::UnboundClaim { claim, .. } = &blocker.cause else { return false };
    let volumes = template.pod.spec.iter().flat_map(|spec| &spec.volumes).flatten();
    volumes.flat_map(|volume| &volume.persistent_volume_claim).any(|used| used.claim_name == *claim)
}

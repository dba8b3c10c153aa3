//! Asks the local history and the runs in progress for the candidates of a name.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Pod;
use piecework_cli::JobReference;
use piecework_client::{
    path::cluster_path,
    untyped::{ApiClient, Silent, append_query},
};
use piecework_jobs::{
    names::{self, Candidate, Directory, Kind, Place, Resolved},
    object::requests::list_typed,
};

use super::{
    kubeconfig::ADMINISTRATOR, live_runs, local_jobs::LocalHistory, locate::LOOKUP_TIMEOUT,
    print_warning,
};
use crate::data_dir::live_run::LiveRun;

/// The namespace of a local run whose manifest names none.
pub const DEFAULT_NAMESPACE: &str = "default";

/// The work of this user on this host.
pub struct LocalPlaces {
    pub history: Option<LocalHistory>,
    pub runs: Vec<LiveRun>,
    /// What the server that uses `history` is to the command.
    pub server: Place,
}

impl LocalPlaces {
    /// Returns the candidates in the namespace of `reference`, or else in any that a run has used.
    pub async fn ask(&self, reference: &JobReference) -> Vec<Candidate> {
        let mut found = Vec::new();
        if reference.name.may_be(Kind::Pod) {
            for run in self.runs.iter().filter(|run| !run.is_stopped()) {
                let pods = tokio::time::timeout(LOOKUP_TIMEOUT, find_pods(run, reference)).await;
                found.extend(pods.ok().and_then(Result::ok).into_iter().flatten());
            }
        }
        // A run with --no-history has a history of its own, which ends with it.
        let runs = self.runs.iter().filter(|_| !reference.name.is_last());
        let scratch = runs.filter_map(|run| Some((LocalHistory::open(&run.directory)?, Some(run))));
        for (history, owner) in scratch.chain(self.history.clone().map(|shared| (shared, None))) {
            if let Err(error) = self.add_recorded(&mut found, &history, owner, reference).await {
                // A broken archive must not block the commands for a server.
                print_warning(&format!("cannot look {}: {error:#}", history.describe()));
            }
        }
        let wanted = reference.namespace.as_ref();
        found.retain(|one| wanted.is_none_or(|wanted| *wanted == one.target.namespace));
        found
    }

    async fn add_recorded(
        &self,
        found: &mut Vec<Candidate>,
        history: &LocalHistory,
        owner: Option<&LiveRun>,
        reference: &JobReference,
    ) -> anyhow::Result<()> {
        let owner = owner.map(|run| Place::Run(run.info.id.clone()));
        for job in find_jobs(history, reference).await? {
            let newest = history.read_newest(&job.target)?;
            let place = match newest.run_id {
                None => self.server.clone(),
                // Once the Job has finished, its server is about to stop.
                Some(id) if newest.is_active && self.runs.iter().any(|run| run.info.id == id) => {
                    Place::Run(id)
                }
                Some(_) => Place::History,
            };
            found.push(Candidate { place: owner.clone().unwrap_or(place), ..job });
        }
        if !reference.name.may_be(Kind::Pod) {
            return Ok(());
        }
        for (job, attempt) in history.open_archive().list_local_attempts(reference.name.text())? {
            if found.iter().all(|one| one.target.uid != attempt.pod_uid) {
                found.push(Candidate {
                    target: Resolved {
                        kind: Kind::Pod,
                        namespace: job.namespace,
                        name: reference.name.text().into(),
                        uid: attempt.pod_uid,
                        is_alone: false,
                        recorded_in: Some(job.uid),
                    },
                    place: owner.clone().unwrap_or(Place::History),
                    directory: Directory::None,
                    start: attempt.created_at..=attempt.created_at,
                    yields_to_jobs: false,
                });
            }
        }
        Ok(())
    }
}

async fn find_jobs(
    history: &LocalHistory,
    JobReference { namespace, name }: &JobReference,
) -> anyhow::Result<Vec<Candidate>> {
    let archive = history.open_archive();
    if name.is_last() {
        let last = names::find_last(&archive, namespace.as_deref(), Some(ADMINISTRATOR.0)).await?;
        return Ok(Vec::from_iter(last));
    }
    let mut namespaces = match namespace {
        _ if !name.may_be(Kind::Job) => return Ok(Vec::new()),
        Some(_) => BTreeSet::new(),
        None => history.list_namespaces(name.stem())?,
    };
    namespaces.insert(namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE).into());
    let mut found = Vec::new();
    for namespace in &namespaces {
        match names::find_named(&archive, namespace, name.stem()).await {
            Err(failure) if failure.is_not_found() => {}
            jobs => found.extend(jobs?),
        }
    }
    Ok(found)
}

async fn find_pods(run: &LiveRun, reference: &JobReference) -> anyhow::Result<Vec<Candidate>> {
    let client = ApiClient::new(live_runs::connect(run).await?, Silent);
    let selector = format!("metadata.name={}", reference.name.text());
    let path = append_query(&cluster_path::<Pod>(), &[("fieldSelector", &selector)]);
    let pods = list_typed::<Pod>(&client, &path).await?;
    Ok(Vec::from_iter(pods.iter().map(|pod| Candidate {
        place: Place::Run(run.info.id.clone()),
        ..Candidate::from_object(Kind::Pod, &pod.metadata)
    })))
}

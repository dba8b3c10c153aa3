//! Asks a server or a history for the candidates of a name.

use futures::{StreamExt, TryStreamExt, future::ready};
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::ResourceExt;
use piecework_batch_api::{
    history::JobRecord,
    sweep::{Continuation, RERUN_OF_LABEL},
};
use piecework_client::{
    path::{namespace_path, object_path},
    untyped::{ApiClient, Failure, append_query, watcher::list},
};
use piecework_reconcile::cron::trigger::parse_number;

use super::{
    Candidate, Directory, JobName, Kind, Resolved, choice::describe_missing, is_here,
    schedule::format_record_selector,
};
use crate::{
    command::schedule::find_command_line,
    history::{HistoryClient, Records},
    object::{
        authorship::read_user,
        requests::{decode, get_cron_job, get_job},
    },
};

/// How far back a history is searched for the user's last Job.
const MAX_RECORDS: usize = 2_000;

/// What is known about a name.
#[derive(Debug, Default)]
pub struct Answer {
    pub candidates: Vec<Candidate>,
    /// Why the chosen server has contributed none, or may have more.
    pub failure: Option<Failure>,
}

/// Returns the server's candidates. Without a `namespace`, that of the client is searched, and for an
/// omitted name also all others.
pub async fn ask_server(client: &ApiClient, namespace: Option<&str>, name: &JobName) -> Answer {
    ask(client, namespace, name, false).await
}

/// With `sees_runs`, a local run that shares the server's history can take the name of an object.
pub(super) async fn ask(
    client: &ApiClient,
    namespace: Option<&str>,
    name: &JobName,
    sees_runs: bool,
) -> Answer {
    let is_unscoped = namespace.is_none();
    let namespace = namespace.unwrap_or(client.default_namespace());
    let mut search =
        Search { client, namespace, name, sees_runs, history: None, found: Vec::new() };
    let failure = Box::pin(search.run(is_unscoped)).await.err();
    Answer { candidates: search.found, failure }
}

struct Search<'a> {
    client: &'a ApiClient,
    namespace: &'a str,
    name: &'a JobName,
    sees_runs: bool,
    history: Option<HistoryClient>,
    found: Vec<Candidate>,
}

impl Search<'_> {
    async fn run(&mut self, is_unscoped: bool) -> Result<(), Failure> {
        let (client, namespace, name) = (self.client, self.namespace, self.name);
        // As in kubectl, a Pod comes before a Job.
        if name.may_be(Kind::Pod) {
            let pod = allow_absence(client.get(&object_path::<Pod>(namespace, name.text())).await)?;
            if let Some(pod) = pod {
                self.found.push(Candidate::from_object(Kind::Pod, &decode::<Pod>(&pod)?.metadata));
                return Ok(());
            }
        }
        self.history = HistoryClient::discover(client).await?;
        if name.is_last() {
            return self.add_last(is_unscoped).await;
        }
        if !name.may_be(Kind::Job) {
            return if name.may_be(Kind::Schedule) {
                self.add_schedule(true).await
            } else {
                Ok(())
            };
        }
        // A Job is recorded before it is removed, so this order cannot miss it.
        let job = get_job(client, namespace, name.stem()).await;
        let is_gone = job.is_err();
        let result = match job {
            Ok(job) => self.add_existing(&job).await,
            Err(failure) if matches!(failure.code(), 403 | 404) => self.add_recorded(failure).await,
            Err(failure) => return Err(failure),
        };
        if name.may_be(Kind::Schedule) && !name.is_uid() {
            // Most names have no schedule, and not every user may read schedules.
            let _ = self.add_schedule(is_gone).await;
        }
        result
    }

    /// Adds the Job that has the name now. Its history has a more precise start, and may have an
    /// earlier Job from the current directory.
    async fn add_existing(&mut self, job: &Job) -> Result<(), Failure> {
        let existing = Candidate::from_object(Kind::Job, &job.metadata);
        let is_elsewhere = matches!(existing.directory, Directory::Other(_));
        self.found.push(existing);
        let history = self.history.as_ref().filter(|one| is_elsewhere || one.is_on_server());
        let Some(history) = history else { return Ok(()) };
        let recorded =
            allow_absence(find_named(&**history, self.namespace, self.name.stem()).await);
        let recorded = if is_elsewhere { recorded? } else { recorded.ok().flatten() };
        let uid = self.found[0].target.uid.clone();
        let mut is_recorded = false;
        for one in recorded.into_iter().flatten() {
            if one.target.uid == uid {
                (self.found[0], is_recorded) = (one, true);
            } else if is_elsewhere {
                self.found.push(one);
            }
        }
        if self.sees_runs && is_recorded {
            // A request by name prefers the object, so only the list shows what has come since.
            let selector = format!("metadata.name={}", self.name.stem());
            let listed = history.list(Some(self.namespace), "", &selector);
            let later = listed.try_take_while(|record| ready(Ok(record.metadata.uid != uid)));
            let later: Vec<_> = allow_absence(later.try_collect().await)?.unwrap_or_default();
            self.found.splice(..0, later.iter().map(Candidate::from_record));
        }
        Ok(())
    }

    /// Adds the Jobs that had the name. `missing` is the response to the request for the object.
    async fn add_recorded(&mut self, mut missing: Failure) -> Result<(), Failure> {
        if let Some(history) = &self.history {
            match find_named(&**history, self.namespace, self.name.stem()).await {
                Ok(found) => self.found.extend(found),
                Err(failure) if failure.code() == 403 => {}
                Err(failure) if failure.is_not_found() => missing = failure,
                Err(failure) => return Err(failure),
            }
        }
        if self.found.is_empty() && missing.is_not_found() {
            self.add_indirect().await?;
        }
        match (self.found.is_empty(), missing.is_not_found()) {
            (true, true) => Err(describe_missing(self.name, &missing.causes())),
            (true, false) => Err(missing),
            (false, _) => Ok(()),
        }
    }

    /// Adds a Job that no request by name finds: one whose UID is given, or the last rerun of a
    /// sweep from the current directory whose original is gone.
    async fn add_indirect(&mut self) -> Result<(), Failure> {
        let wanted = self.name.text();
        if self.name.is_uid() {
            let jobs = allow_absence(self.list_jobs("").await)?.unwrap_or_default();
            let job = jobs.iter().find(|job| job.uid().as_deref() == Some(wanted));
            self.found.extend(job.map(|job| Candidate::from_object(Kind::Job, &job.metadata)));
        } else if let Some(history) = &self.history {
            let mut reruns = history.list(Some(self.namespace), RERUN_OF_LABEL, "");
            while let Ok(Some(record)) = reruns.try_next().await {
                let is_wanted = Continuation::from_record(&record).name == wanted;
                if is_wanted && is_here(record.directory.as_deref()) {
                    self.found.push(Candidate::from_record(&record).with_name(wanted));
                    break;
                }
            }
        } else {
            let mut reruns = self.list_jobs(RERUN_OF_LABEL).await.unwrap_or_default();
            reruns.retain(|job| Continuation::from_job(job).name == wanted);
            self.found.extend(select_last(&reruns, |one| !matches!(one, Directory::Other(_))));
        }
        Ok(())
    }

    async fn add_last(&mut self, is_unscoped: bool) -> Result<(), Failure> {
        let Some(history) = self.history.as_ref().filter(|one| one.is_on_server()) else {
            // Kubernetes does not record who created a Job, so only this directory's commands count.
            let mut jobs = self.list_jobs("").await?;
            jobs.retain(|job| job.owner_references().is_empty());
            self.found.extend(select_last(&jobs, |one| *one == Directory::Current));
            return Ok(());
        };
        let user = read_user(self.client).await?.username;
        // The user may not be allowed to read other namespaces, or their records may fill the search.
        let own = find_last(&**history, Some(self.namespace), user.as_deref()).await?;
        self.found.extend(own);
        if is_unscoped {
            let anywhere = allow_absence(find_last(&**history, None, user.as_deref()).await)?;
            let is_new = |one: &Candidate| one.target.namespace != self.namespace;
            self.found.extend(anywhere.flatten().filter(is_new));
        }
        Ok(())
    }

    /// With `may_be_gone`, a schedule that is deleted, or whose server is stopped, is known by its
    /// last run.
    async fn add_schedule(&mut self, may_be_gone: bool) -> Result<(), Failure> {
        let name = self.name.text();
        let missing = match get_cron_job(self.client, self.namespace, name).await {
            Ok(schedule) => {
                let yields_to_jobs = find_command_line(&schedule).is_none();
                let found = Candidate::from_object(Kind::Schedule, &schedule.metadata);
                self.found.push(Candidate { yields_to_jobs, ..found });
                return Ok(());
            }
            Err(failure) => failure,
        };
        let history = self.history.as_ref().filter(|_| may_be_gone && !missing.is_retryable());
        let Some(history) = history else { return Err(missing) };
        let mut runs = history.list(Some(self.namespace), "", &format_record_selector(name));
        let run = allow_absence(runs.try_next().await)?.flatten().ok_or(missing)?;
        let found = Candidate::from_record(&run).with_name(name);
        self.found.push(Candidate {
            target: Resolved { kind: Kind::Schedule, uid: String::new(), ..found.target },
            directory: Directory::None,
            yields_to_jobs: run.command.is_none(),
            ..found
        });
        Ok(())
    }

    /// Skips Jobs that cannot be decoded, which must not keep the user from the others.
    async fn list_jobs(&self, labels: &str) -> Result<Vec<Job>, Failure> {
        let path =
            append_query(&namespace_path::<Job>(self.namespace), &[("labelSelector", labels)]);
        Ok(list(self.client, &path).await?.0.iter().filter_map(|job| decode(job).ok()).collect())
    }
}

fn select_last(jobs: &[Job], is_wanted: impl Fn(&Directory) -> bool) -> Option<Candidate> {
    let all = jobs.iter().map(|job| (job, Candidate::from_object(Kind::Job, &job.metadata)));
    let wanted = all.filter(|(_, one)| is_wanted(&one.directory));
    let last = wanted
        .max_by_key(|(job, _)| (job.creation_timestamp(), Continuation::from_job(job).number));
    last.map(|(job, one)| one.with_name(&Continuation::from_job(job).name))
}

/// Returns the last recorded Job with a name or UID. If that is from another directory, the last one
/// from the current directory follows.
///
/// # Errors
///
/// Fails with a 404 if there is none.
pub async fn find_named(
    records: &dyn Records,
    namespace: &str,
    reference: &str,
) -> Result<Vec<Candidate>, Failure> {
    let last = records.get(namespace, reference).await?;
    let mut found = vec![Candidate::from_record(&last)];
    if last.metadata.name == reference && !is_here(last.directory.as_deref()) {
        let mut earlier = records.list(Some(namespace), "", &format!("metadata.name={reference}"));
        while let Some(record) = earlier.try_next().await? {
            if Directory::new(record.directory.as_deref()) == Directory::Current {
                // A list has no precise starts.
                let record = records.get(namespace, &record.metadata.uid).await?;
                found.push(Candidate::from_record(&record));
                break;
            }
        }
    }
    Ok(found)
}

/// Returns the Job that `user` started last in the current directory, or else anywhere. Jobs that a
/// schedule, a failure or an operator has started do not count.
///
/// # Errors
///
/// Fails if the records cannot be read.
pub async fn find_last(
    records: &dyn Records,
    namespace: Option<&str>,
    user: Option<&str>,
) -> Result<Option<Candidate>, Failure> {
    let mut listed = records.list(namespace, "", "").take(MAX_RECORDS);
    let mut last = None;
    while let Some(record) = listed.try_next().await? {
        let is_here = is_here(record.directory.as_deref());
        if record.submitter.as_deref() != user
            || is_automatic(&record)
            || (last.is_some() && !is_here)
        {
            continue;
        }
        // Only a single record has the manifest and the precise start.
        let record = records.find(&record.metadata.namespace, &record.metadata.uid).await?;
        let Some(record) = record.filter(|record| !is_notice(record)) else { continue };
        last = Some(
            Candidate::from_record(&record).with_name(&Continuation::from_record(&record).name),
        );
        if is_here {
            break;
        }
    }
    Ok(last)
}

/// A run that `piecework trigger` has started is the user's own.
fn is_automatic(record: &JobRecord) -> bool {
    let is_scheduled = |schedule| parse_number(schedule, &record.metadata.name).is_none();
    record.controller.is_some() || record.cron_job.as_deref().is_some_and(is_scheduled)
}

fn is_notice(record: &JobRecord) -> bool {
    let job = record.job.as_ref().and_then(|job| decode::<Job>(job).ok());
    job.is_some_and(|job| job.owner_references().iter().any(|owner| owner.kind == "Job"))
}

/// A user may have access to only some kinds of object.
fn allow_absence<T>(result: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match result {
        Err(failure) if matches!(failure.code(), 403 | 404) => Ok(None),
        result => result.map(Some),
    }
}

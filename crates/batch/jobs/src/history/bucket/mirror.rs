//! Copies Jobs and their records from a cluster and a bucket into an archive in memory.
//!
//! Large output and files stay in the bucket.

use std::{collections::BTreeMap, time::Duration};

use futures::{StreamExt, TryStreamExt, stream};
use k8s_openapi::{
    api::{batch::v1::Job, core::v1::Pod},
    apimachinery::pkg::apis::meta::v1::Time,
};
use kube::ResourceExt;
use piecework_batch_api::{
    extensions,
    history::{AttemptEntry, JobOutcome, JobRecord},
    job_record::build_record,
    transfer::{NEXT_RERUN_ANNOTATION, build_chunk_key, build_job_key, find_bucket},
};
use piecework_client::{
    clock::{Clock, SystemClock},
    path::{cluster_path, namespace_path, object_path},
    untyped::{ApiClient, append_query, watcher::list},
};
use piecework_content::Bucket;
use piecework_history::{Archive, AttemptSource, JobSnapshot, Origin, Scope};
use serde_json::json;
use tokio::time::Instant;

use super::{
    error::{BucketError, Result},
    links::{self, read_number},
    records::{CONCURRENT_READS, RecordLog, Tallies},
    status,
};
use crate::{
    object::{
        access::find_annotation,
        fields::{encode, find_inputs},
        requests::{decode, get_job},
        status::determine_outcome,
    },
    suggestion::suggest_for,
};

/// The shortest and the longest pause between two reads of a running Job's records.
const POLL_DELAYS: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(10)];

struct MirroredJob {
    job: Job,
    log: RecordLog,
    tallies: Tallies,
    /// Set once the Job has finished and all its records have been read.
    is_final: bool,
    /// The Job as the cluster had it when its records were last listed.
    listed: Option<Job>,
    /// When a new record was last found.
    changed_at: Instant,
}

/// The part of a bucket's history that this process has needed. Its methods can be cancelled.
pub struct Mirror {
    pub cluster: ApiClient,
    url: String,
    bucket: Bucket,
    pub archive: Archive,
    /// By UID.
    jobs: BTreeMap<String, MirroredJob>,
    /// Orders the states of a Job in the archive.
    revision: u64,
}

impl Mirror {
    /// Sends no request.
    pub fn new(cluster: ApiClient, url: &str, bucket: Bucket) -> Self {
        let archive = Archive::in_memory();
        Self { cluster, url: url.into(), bucket, archive, jobs: BTreeMap::new(), revision: 0 }
    }

    /// Returns how long to wait before reading a Job again: the longer it has been quiet, the longer.
    pub fn choose_poll_delay(&self, uid: &str) -> Duration {
        let [min, max] = POLL_DELAYS;
        self.jobs.get(uid).map_or(min, |known| (known.changed_at.elapsed() / 10).clamp(min, max))
    }

    /// Mirrors the Job that a UID or name means, with its attempts. Returns its record and the Job,
    /// if there is one.
    pub async fn read_job(
        &mut self,
        namespace: &str,
        reference: &str,
    ) -> Result<Option<(JobRecord, Job)>> {
        if !self.jobs.contains_key(reference) {
            self.list_jobs(Some(namespace), Some(reference), None).await?;
        }
        let scope = Scope { namespace: Some(namespace.into()), ..Scope::ALL };
        let Some(record) = self.archive.find_record(&scope, reference)? else { return Ok(None) };
        let Some(known) = self.jobs.get(&record.metadata.uid) else { return Ok(None) };
        if known.is_final {
            return Ok(Some((record, known.job.clone())));
        }
        let last = known.job.clone();
        let live = match get_job(&self.cluster, namespace, &record.metadata.name).await {
            Err(failure) if failure.is_not_found() => None,
            live => Some(live?).filter(|live| live.uid() == last.uid()),
        };
        let exists = live.is_some();
        let job = self.read_attempts(live.unwrap_or(last), exists).await?;
        Ok(self.archive.find_record(&scope, &record.metadata.uid)?.map(|record| (record, job)))
    }

    /// Mirrors the Jobs of one or all namespaces, or those with this name, UID or original's UID.
    /// Attempts are read only if the outcome depends on them. With `schedule`, deleted Jobs are
    /// left out unless they are its runs.
    pub async fn list_jobs(
        &mut self,
        namespace: Option<&str>,
        reference: Option<&str>,
        schedule: Option<&str>,
    ) -> Result<()> {
        let is_wanted =
            |key: &str| reference.is_none_or(|one| key.split('/').any(|part| part == one));
        // The bucket comes first, so that no Job that is created meanwhile looks deleted.
        let directory = format!("jobs/{}", namespace.unwrap_or_default());
        let mut objects = self.bucket.list_below(&directory).await?;
        let path = namespace.map_or_else(cluster_path::<Job>, namespace_path::<Job>);
        let path =
            append_query(&path, &[("labelSelector", "app.kubernetes.io/managed-by=piecework")]);
        for manifest in list(&self.cluster, &path).await?.0 {
            let mut job: Job = decode(&manifest)?;
            if find_bucket(&job) == Some(&self.url) && is_wanted(&build_job_key(&job)) {
                status::expand_batches(&mut job);
                self.add(&job, true)?;
            }
        }
        let is_new =
            |key: &str| key.rsplit('/').next().is_some_and(|uid| !self.jobs.contains_key(uid));
        objects.retain(|object| is_wanted(&object.name) && is_new(&object.name));
        let keys = objects.iter().map(|object| format!("{directory}/{}", object.name));
        let reads = Vec::from_iter(keys.map(|key| self.read_stored(key)));
        let stored: Vec<Option<Job>> =
            stream::iter(reads).buffered(CONCURRENT_READS).try_collect().await?;
        let is_selected = |job: &Job| {
            schedule.is_none_or(|name| job.owner_references().iter().any(|by| by.name == name))
        };
        for job in stored.into_iter().flatten().filter(is_selected) {
            self.add(&job, false)?;
            if determine_outcome(&job).is_none() {
                self.read_attempts(job, false).await?;
            }
        }
        Ok(())
    }

    /// Returns `None` if the Job or its inputs, which are older, have expired.
    async fn read_stored(&self, key: String) -> Result<Option<Job>> {
        let Some(first) = links::read_job(&self.bucket, &key).await? else { return Ok(None) };
        let link = find_annotation(&first, NEXT_RERUN_ANNOTATION).map(String::from);
        let finished = links::read_job(&self.bucket, &build_outcome_key(&first)).await?;
        let mut job = finished.unwrap_or(first);
        job.annotations_mut().extend(link.map(|link| (NEXT_RERUN_ANNOTATION.into(), link)));
        let Some(key) = find_chunk_key(&job, 0) else { return Ok(Some(job)) };
        Ok(self.bucket.find(&key).await?.map(|_| job))
    }

    /// Returns the JSON of one of a Job's input ConfigMaps.
    pub async fn read_chunk(&self, job: &Job, number: usize) -> Result<Option<Vec<u8>>> {
        let Some(key) = find_chunk_key(job, number) else { return Ok(None) };
        Ok(self.bucket.read(&key).await?.map(Vec::from))
    }

    /// Mirrors the attempts of `job`, and returns it with the status that they give it. Its status
    /// must have been read before this call, so that it counts nothing that is yet to be listed.
    pub async fn read_attempts(&mut self, mut job: Job, exists: bool) -> Result<Job> {
        status::expand_batches(&mut job);
        self.add(&job, exists)?;
        let is_superseded = self.has_expired_rerun(&job).await?;
        let uid = job.uid().unwrap_or_default();
        let known = self.jobs.get_mut(&uid).expect("the Job has just been added");
        let MirroredJob { log, tallies, is_final, listed, changed_at, .. } = known;
        let mut accept = |tallies: &mut Tallies, entries: Vec<AttemptEntry>| {
            if !entries.is_empty() {
                *changed_at = Instant::now();
            }
            self.archive.record_attempts(&uid, &entries, AttemptSource::Agent)?;
            entries.iter().for_each(|entry| tallies.add(&entry.attempt));
            Result::Ok(())
        };
        if !*is_final {
            if !is_superseded {
                // The last listing is a whole one, because the status does not show every record.
                let before =
                    listed.as_ref().filter(|_| exists && determine_outcome(&job).is_none());
                let changed = before.map(|before| status::list_changed_batches(before, &job));
                log.read_new(changed.as_ref(), |entries| accept(tallies, entries)).await?;
            }
            let pods = match status::lacks_failures(&job, tallies) {
                true => list_failed_pods(&self.cluster, &job).await?,
                false => Vec::new(),
            };
            let attempts = status::explain_missing_records(&job, tallies, &pods).into_iter();
            accept(
                tallies,
                attempts.map(|attempt| AttemptEntry { attempt, inline_output: None }).collect(),
            )?;
        }
        let is_first_read = listed.replace(job.clone()).is_none();
        status::apply_records(&mut job, tallies, exists, Time(SystemClock.now()));
        let was_final = std::mem::replace(is_final, determine_outcome(&job).is_some());
        let is_news = known.is_final && !was_final;
        known.job = job.clone();
        self.record(&job, exists)?;
        if exists && (is_first_read || is_news) {
            // The client that created it may have been killed before it could.
            self.save_and_link(&job).await;
        } else if is_news {
            // This only spares later listings from reading its records.
            let _ = self.save(&job).await;
        }
        Ok(job)
    }

    /// Returns whether a later run is gone. Its items are unknown, so no result of `job` can
    /// count.
    async fn has_expired_rerun(&self, job: &Job) -> Result<bool> {
        let mut current = job.clone();
        while let Some(key) = find_annotation(&current, NEXT_RERUN_ANNOTATION) {
            let next = match key.rsplit('/').next().and_then(|uid| self.jobs.get(uid)) {
                Some(known) => Some(known.job.clone()),
                None => self.read_stored(key.into()).await?,
            };
            match next {
                Some(next) if read_number(&next) > read_number(&current) => current = next,
                _ => return Ok(true),
            }
        }
        Ok(false)
    }

    /// Saves a Job, and names it in the runs that it follows. A failure only warns, because a
    /// reader may be unable to write.
    pub async fn save_and_link(&self, job: &Job) {
        let saving = async {
            self.save(job).await?;
            self.link_earlier(job).await
        };
        let Err(error) = saving.await else { return };
        let name = job.name_any();
        self.cluster.warn(&format!("cannot save job/{name} in {}: {error}", self.url));
        if read_number(job) > 0 && determine_outcome(job).is_none() {
            let why = suggest_for(&self.cluster, job, &["why", &name]);
            self.cluster.report(&format!("its items may not start; `{why}` tries again"));
        }
    }

    async fn link_earlier(&self, rerun: &Job) -> Result<()> {
        let key = build_job_key(rerun);
        for mut job in links::list_unlinked(&self.bucket, rerun).await? {
            let path = object_path::<Job>(&job.namespace().unwrap_or_default(), &job.name_any());
            let metadata = json!({"uid": job.uid(), "annotations": {NEXT_RERUN_ANNOTATION: key}});
            match self.cluster.merge_patch(&path, &json!({"metadata": metadata})).await {
                // These mean that the Job is gone, or that another has its name.
                Err(failure) if !matches!(failure.code(), 404 | 409 | 422) => {
                    return Err(failure.into());
                }
                _ => {}
            }
            // This comes last, because it lets the Pods of the rerun begin.
            job.annotations_mut().insert(NEXT_RERUN_ANNOTATION.into(), key.clone());
            self.bucket.write(&build_job_key(&job), encode(&job)?.to_string().into()).await?;
        }
        Ok(())
    }

    /// Saves a Job, and its outcome if it has one. The outcome is an object of its own, because a
    /// late write to the Job's could remove a link.
    async fn save(&self, job: &Job) -> Result<()> {
        self.write_if_missing(&build_job_key(job), job).await?;
        if determine_outcome(job).is_some() {
            self.write_if_missing(&build_outcome_key(job), job).await?;
        }
        Ok(())
    }

    /// Also replaces a damaged object.
    async fn write_if_missing(&self, key: &str, job: &Job) -> Result<()> {
        match links::read_job(&self.bucket, key).await {
            Ok(Some(_)) => Ok(()),
            // Writing without having read could remove a link.
            Err(error @ BucketError::Store(_)) => Err(error),
            _ => Ok(self.bucket.write(key, encode(job)?.to_string().into()).await?),
        }
    }

    /// Adds a Job without its attempts, unless it is known.
    fn add(&mut self, job: &Job, exists: bool) -> Result<()> {
        let uid = job.uid().unwrap_or_default();
        if !self.jobs.contains_key(&uid) {
            self.record(job, exists)?;
            let mirrored = MirroredJob {
                job: job.clone(),
                log: RecordLog::new(self.bucket.clone(), &uid, None),
                tallies: Tallies::default(),
                is_final: false,
                listed: None,
                changed_at: Instant::now(),
            };
            self.jobs.insert(uid, mirrored);
        }
        Ok(())
    }

    fn record(&mut self, job: &Job, exists: bool) -> Result<()> {
        let mut record = build_record(&encode(job)?.into());
        if record.outcome == JobOutcome::Failed && extensions::is_cancelled_by_deadline(job) {
            record.failure_reason = Some(extensions::reason::CANCELLED.into());
        }
        if !exists {
            record.deleted_at = Some(*record.finished_at.get_or_insert(SystemClock.now()));
            if record.outcome == JobOutcome::Active {
                record.outcome = JobOutcome::Interrupted;
            }
        }
        self.revision += 1;
        let created = record.metadata.creation_timestamp;
        let origin = Origin::Namespace(record.metadata.namespace.clone());
        let snapshot =
            JobSnapshot { record, origin, revision: self.revision, ends_with_job: false };
        Ok(self.archive.record_job(&snapshot, created)?)
    }
}

/// Returns the key of the object that has `job` as it was when it had finished.
fn build_outcome_key(job: &Job) -> String {
    format!("outcomes/{}", job.uid().unwrap_or_default())
}

fn find_chunk_key(job: &Job, number: usize) -> Option<String> {
    Some(build_chunk_key(&job.namespace()?, &find_inputs(job)?.chunk_name(number)))
}

async fn list_failed_pods(cluster: &ApiClient, job: &Job) -> Result<Vec<Pod>> {
    let path = namespace_path::<Pod>(&job.namespace().unwrap_or_default());
    let labels = format!("batch.kubernetes.io/controller-uid={}", job.uid().unwrap_or_default());
    let query = [("labelSelector", &*labels), ("fieldSelector", "status.phase=Failed")];
    let (pods, _) = list(cluster, &append_query(&path, &query)).await?;
    pods.iter().map(|pod| Ok(decode(pod)?)).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::future::ready;

    use axum::{Router, http::StatusCode, routing::get};
    use piecework_batch_api::{
        history::Attempt,
        items::{ItemIndexes, ItemRules, RERUN_OF_ANNOTATION},
    };
    use piecework_client::untyped::Silent;

    use super::*;
    use crate::history::bucket::records::Record;

    /// Returns a bucket with a command of one item, as it was saved before it started.
    async fn save_job() -> Bucket {
        let annotations =
            json!({"piecework.dev/command": "true", "piecework.dev/bucket": "s3://b"});
        let pod = json!({"restartPolicy": "Never", "containers": [{"name": "main"}]});
        let job = json!({
            "apiVersion": "batch/v1",
            "kind": "Job",
            "metadata": {"namespace": "lab", "name": "a", "uid": "1", "annotations": annotations},
            "spec": {"completions": 1, "backoffLimit": 0, "template": {"spec": pod}},
        });
        let bucket = Bucket::in_memory();
        let key = build_job_key(&decode(&job).unwrap());
        bucket.write(&key, job.to_string().into()).await.unwrap();
        bucket
    }

    async fn record_attempt(bucket: &Bucket, pod: &str, exit_code: i32) {
        let attempt = Attempt {
            pod_uid: pod.into(),
            container: "main".into(),
            exit_code: Some(exit_code),
            failed: exit_code != 0,
            ..Attempt::default()
        };
        let record = Record { entry: AttemptEntry { attempt, inline_output: None }, blobs: vec![] };
        RecordLog::new(bucket.clone(), "1", Some(0)).append(&[record]).await.unwrap();
    }

    /// Returns a new reader, whose cluster has no Jobs.
    fn connect(bucket: &Bucket) -> Mirror {
        let list =
            json!({"apiVersion": "batch/v1", "kind": "JobList", "metadata": {}, "items": []});
        let missing = json!({"kind": "Status", "reason": "NotFound", "code": 404});
        let router: Router = Router::new()
            .route(&namespace_path::<Job>("lab"), get(move || ready(list.to_string())))
            .fallback(move || ready((StatusCode::NOT_FOUND, missing.to_string())));
        let cluster = ApiClient::new(kube::Client::new(router, "lab"), Silent);
        Mirror::new(cluster, "s3://b", bucket.clone())
    }

    /// Returns the Job's outcome, and the Pods whose success counts.
    async fn read(mirror: &mut Mirror) -> (JobOutcome, Vec<String>) {
        let (_, job) = mirror.read_job("lab", "a").await.unwrap().unwrap();
        let rules = ItemRules::new(job, false);
        let row = mirror.archive.list_items("1", &rules, &ItemIndexes::from_count(1)).unwrap();
        let attempts = row[0].attempts.iter().map(|entry| &entry.attempt);
        let pods = attempts.filter(|one| one.has_succeeded()).map(|one| one.pod_uid.clone());
        (mirror.archive.get_summary("1").unwrap().record.outcome, pods.collect())
    }

    #[tokio::test]
    async fn an_index_that_runs_several_times_at_once_has_one_result() {
        let bucket = save_job().await;
        for (pod, exit_code) in [("a", 0), ("b", 1), ("c", 0)] {
            record_attempt(&bucket, pod, exit_code).await;
        }
        let (outcome, pods) = read(&mut connect(&bucket)).await;
        assert_eq!((outcome, pods.len()), (JobOutcome::Complete, 1));
        assert_eq!(read(&mut connect(&bucket)).await, (outcome, pods));
    }

    /// Returns a rerun as the cluster has it before its creator has saved it.
    async fn build_rerun(client: &mut Mirror, number: u32) -> Job {
        let (_, mut rerun) = client.read_job("lab", "a").await.unwrap().unwrap();
        rerun.metadata.name = Some(format!("a-rerun-{number}"));
        rerun.metadata.uid = Some((number + 1).to_string());
        rerun.annotations_mut().insert(RERUN_OF_ANNOTATION.into(), "1".into());
        rerun.status = None;
        rerun
    }

    #[tokio::test(start_paused = true)]
    async fn a_rerun_runs_no_item_until_all_earlier_jobs_name_a_rerun() {
        let bucket = save_job().await;
        let mut client = connect(&bucket);
        let first = build_rerun(&mut client, 1).await;
        let second = build_rerun(&mut client, 2).await;
        let limit = Duration::from_secs(60);

        // The creator of the first was killed before it could link it.
        client.save(&first).await.unwrap();
        let error = links::wait_for_links(&bucket, &first, limit).await.unwrap_err();
        assert!(error.to_string().contains("job/a-rerun-1 was interrupted"), "{error}");

        // So was that of the second, which a reader links.
        client.save(&second).await.unwrap();
        let reader = async {
            tokio::time::sleep(limit / 2).await;
            assert_eq!(links::list_unlinked(&bucket, &second).await.unwrap().len(), 2);
            client.read_attempts(second.clone(), true).await.unwrap();
        };
        let (result, ()) = tokio::join!(links::wait_for_links(&bucket, &second, limit), reader);
        result.unwrap();
    }

    #[tokio::test]
    async fn a_result_does_not_return_when_its_rerun_expires_first() {
        let bucket = save_job().await;
        record_attempt(&bucket, "a", 0).await;
        let mut client = connect(&bucket);
        let rerun = build_rerun(&mut client, 1).await;
        // Its creator was killed, so this reader has to link it.
        client.read_attempts(rerun.clone(), true).await.unwrap();
        assert_eq!(read(&mut connect(&bucket)).await, (JobOutcome::Complete, vec!["a".into()]));

        bucket.delete(&build_job_key(&rerun)).await.unwrap();
        assert_eq!(read(&mut connect(&bucket)).await, (JobOutcome::Failed, vec![]));
    }

    #[tokio::test]
    async fn an_outcome_that_is_saved_late_keeps_the_link_to_a_rerun() {
        let bucket = save_job().await;
        let mut client = connect(&bucket);
        let rerun = build_rerun(&mut client, 1).await;
        let (_, mut finished) = client.read_job("lab", "a").await.unwrap().unwrap();
        let status =
            json!({"succeeded": 1, "conditions": [{"type": "Complete", "status": "True"}]});
        finished.status = serde_json::from_value(status).unwrap();
        record_attempt(&bucket, "a", 0).await;

        client.save_and_link(&rerun).await;
        client.save(&finished).await.unwrap();
        bucket.delete(&build_job_key(&rerun)).await.unwrap();
        assert_eq!(read(&mut connect(&bucket)).await, (JobOutcome::Failed, vec![]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_quiet_job_is_read_less_often() {
        let bucket = save_job().await;
        let mut follower = connect(&bucket);
        read(&mut follower).await;
        assert_eq!(follower.choose_poll_delay("1"), POLL_DELAYS[0]);
        tokio::time::sleep(Duration::from_secs(3600)).await;
        read(&mut follower).await;
        assert_eq!(follower.choose_poll_delay("1"), POLL_DELAYS[1]);
        record_attempt(&bucket, "a", 0).await;
        read(&mut follower).await;
        assert_eq!(follower.choose_poll_delay("1"), POLL_DELAYS[0]);
    }

    #[tokio::test]
    async fn a_deleted_job_is_complete_only_while_it_has_its_records() {
        let bucket = save_job().await;
        let mut follower = connect(&bucket);
        assert_eq!(read(&mut follower).await, (JobOutcome::Interrupted, vec![]));
        record_attempt(&bucket, "a", 0).await;
        assert_eq!(read(&mut follower).await, (JobOutcome::Complete, vec!["a".into()]));

        let record = bucket.list_below("attempts").await.unwrap().remove(0);
        bucket.delete(&format!("attempts/{}", record.name)).await.unwrap();
        assert_eq!(read(&mut connect(&bucket)).await, (JobOutcome::Failed, vec![]));
    }
}

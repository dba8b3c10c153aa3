//! Moves inputs, output and files between the bucket and the runner, as a node agent would.

use std::{
    collections::BTreeMap,
    env,
    fs::File,
    io::{self, Read},
    path::Path,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use k8s_openapi::{api::batch::v1::Job, apimachinery::pkg::apis::meta::v1::Time};
use piecework_batch_api::{
    history::{Attempt, AttemptEntry, MAX_INLINE_OUTPUT_BYTES},
    items::{InputChunk, Inputs},
    transfer::{DIRECTORY, Transfer, build_chunk_key, build_job_key},
};
use piecework_client::clock::{Clock, SystemClock};
use piecework_content::{BlobStore, Bucket, Digest, Hasher, RetryingStore, read_root, stream_file};
use piecework_jobs::history::bucket::{links::wait_for_links, records::Record};
use piecework_jobs::object::{fields::encode, requests::decode};
use piecework_runner::{
    handover::{
        OUTBOX_FILE, REQUEST_FILE, RESPONSE_FILE, Response, lengthen_pause, read_number,
        write_response,
    },
    plan::UPLOAD_FILE,
};
use piecework_snapshot::{Bundle, Snapshot, store_bundle};

/// A short outage of the bucket must not cost an item its work.
const MAX_OUTAGE: Duration = Duration::from_secs(300);
/// How long a Pod that has failed may take to learn whether its keys are the cause.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// Holds a large output while it is stored.
const OUTPUT_FILE: &str = "output";

/// A Pod's connection to the bucket.
pub struct PodStore {
    pub bucket: Bucket,
    /// Retries during an outage, and renews the blobs that it reuses.
    pub blobs: RetryingStore,
}

impl PodStore {
    /// Uses the transfer's keys, or else the Pod's own identity.
    #[allow(clippy::disallowed_methods)] // Objects expire in real time.
    pub fn open(transfer: &Transfer) -> anyhow::Result<Self> {
        // The container's variables must not send the keys elsewhere.
        let own = (env::vars_os().filter(|_| !transfer.has_keys())).filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        let mut variables: BTreeMap<String, String> = own.collect();
        variables.extend(transfer.variables.clone());
        let bucket = Bucket::open_with(&transfer.bucket, variables)?;
        let renewing = bucket.clone().with_renewal(jiff::Timestamp::now());
        Ok(Self { bucket, blobs: RetryingStore::new(Arc::new(renewing), MAX_OUTAGE) })
    }

    /// Returns whether the bucket refuses requests that every Pod of the Job needs.
    pub async fn is_refused(transfer: &Transfer) -> bool {
        let Ok(store) = Self::open(transfer) else { return false };
        let check = tokio::time::timeout(CHECK_TIMEOUT, store.bucket.check_access()).await;
        matches!(check, Ok(Err(piecework_content::Error::Refused(_))))
    }

    /// Saves the Job unless a client has, so that readers find its records after Kubernetes has
    /// removed it. A rerun first waits for its links. `template` is [`Transfer::job_template`].
    pub async fn save_job(&self, template: &str, name: &str, uid: &str) -> anyhow::Result<()> {
        let digest = template.parse()?;
        // Looking for it also renews it.
        let missing = self.blobs.find_missing(&[digest]).await?;
        ensure!(missing.is_empty(), "the Job's objects have expired; submit it again");
        let json = self.blobs.get_bytes(&digest, u64::MAX).await?;
        let mut job: Job = decode(&serde_json::from_slice(&json)?)?;
        job.metadata.name = Some(name.into());
        job.metadata.uid = Some(uid.into());
        job.metadata.creation_timestamp = Some(Time(SystemClock.now()));
        wait_for_links(&self.bucket, &job, MAX_OUTAGE).await?;
        let key = build_job_key(&job);
        if self.blobs.retry(|| self.bucket.find(&key)).await?.is_none() {
            let json = encode(&job)?.to_string();
            self.blobs.retry(|| self.bucket.write(&key, json.clone().into())).await?;
        }
        Ok(())
    }

    /// Returns the chunk of `inputs` that has the line of item `index`.
    pub async fn fetch_chunk(
        &self,
        namespace: &str,
        inputs: &Inputs,
        index: u32,
    ) -> anyhow::Result<InputChunk> {
        let number =
            inputs.find_chunk(index).with_context(|| format!("item {index} has no input"))?;
        let key = build_chunk_key(namespace, &inputs.chunk_name(number));
        let json = self.blobs.retry(|| self.bucket.read(&key)).await?;
        let object = serde_json::from_slice(&json.with_context(|| format!("{key} is missing"))?)?;
        Ok(inputs.decode_chunk(number, &decode(&object)?)?)
    }

    /// Puts the snapshot `root` where the runner expects it.
    pub async fn fetch_upload(&self, root: &str) -> anyhow::Result<()> {
        let snapshot = Snapshot::load(&self.blobs, &root.parse::<Digest>()?).await?;
        let bundle = File::create(Path::new(DIRECTORY).join(UPLOAD_FILE))?;
        Ok(snapshot.write_bundle(&self.blobs, bundle).await?)
    }

    /// Stores the files of each item when the runner asks for that.
    pub async fn answer_requests(&self, transfer: &Transfer) -> io::Result<!> {
        let open =
            |name| File::options().read(true).write(true).open(Path::new(DIRECTORY).join(name));
        let requests = open(REQUEST_FILE)?;
        let responses = open(RESPONSE_FILE)?;
        loop {
            let mut pause = Duration::ZERO;
            while read_number(&requests)? == read_number(&responses)? {
                pause = lengthen_pause(pause);
                tokio::time::sleep(pause).await;
            }
            let bundle = Arc::new(Bundle::open(open(OUTBOX_FILE)?)?);
            let response = match store_bundle(bundle, &self.blobs).await {
                Ok(stored) => Response::Stored(stored.root),
                Err(error) => Response::Failed(transfer.redact(error.to_string())),
            };
            write_response(&responses, read_number(&requests)?, response)?;
        }
    }

    /// Stores the compressed `output` of an attempt unless it fits into the returned record.
    pub async fn build_record(
        &self,
        mut attempt: Attempt,
        mut output: Box<dyn Read + Send>,
    ) -> anyhow::Result<Record> {
        let mut blobs = Vec::new();
        if let Some(root) = &attempt.files {
            let root = root.parse()?;
            blobs = read_root(&self.blobs, &root).await?;
            blobs.push(root);
        }
        let mut head = Vec::new();
        output.by_ref().take(MAX_INLINE_OUTPUT_BYTES as u64 + 1).read_to_end(&mut head)?;
        if head.len() <= MAX_INLINE_OUTPUT_BYTES {
            let inline_output = Some(BASE64_STANDARD.encode(head));
            return Ok(Record { entry: AttemptEntry { attempt, inline_output }, blobs });
        }
        let digest = self.store_output(io::Cursor::new(head).chain(output)).await?;
        blobs.push(digest);
        attempt.output_blob = Some(digest.into());
        Ok(Record { entry: AttemptEntry { attempt, inline_output: None }, blobs })
    }

    /// Goes through a file, because the digest and the size must be known first.
    async fn store_output(&self, mut output: impl Read + Send + 'static) -> anyhow::Result<Digest> {
        let path = Path::new(DIRECTORY).join(OUTPUT_FILE);
        let copy = path.clone();
        let spool = move || -> io::Result<(u64, Digest)> {
            let size = io::copy(&mut output, &mut File::create(&copy)?)?;
            let mut hasher = Hasher::new();
            io::copy(&mut File::open(&copy)?, &mut hasher)?;
            Ok((size, hasher.finish()))
        };
        let (size, digest) = tokio::task::spawn_blocking(spool).await??;
        let put =
            || async { self.bucket.put(&digest, size, stream_file(File::open(&path)?)).await };
        self.blobs.retry(put).await?;
        std::fs::remove_file(&path)?;
        Ok(digest)
    }
}

//! Connects a command to the user's bucket on Kubernetes (ADR 0069).
//!
//! The bucket, its address and the transfer image come only from the caller, never from a Job.

use std::{ffi::OsStr, time::Duration};

use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::{
    api::{batch::v1::Job, core::v1::ConfigMap},
    apimachinery::pkg::apis::meta::v1::OwnerReference,
};
use kube::ResourceExt;
use piecework_batch_api::{
    files::{COLLECT_ANNOTATION, UPLOAD_ANNOTATION, parse_patterns},
    items::{INPUTS_ANNOTATION, ItemIndexes, steering::find_timeout},
    transfer::{
        BUCKET_ANNOTATION, KEY_VARIABLES, TRANSFER_VARIABLE, Transfer, build_chunk_key,
        find_batch_size,
    },
};
use piecework_client::{
    clock::{Clock, SystemClock},
    path::object_path,
    untyped::{ApiClient, Failure, Reporter},
};
use piecework_content::BlobStore;
use serde_json::json;

use super::inputs::{CreatedInput, create_secret};
use crate::{
    command::{
        caller::Caller,
        portability,
        transfer::{REQUIREMENT, insert_references, is_possible, wrap},
    },
    history::content::{BUCKET_VARIABLE, open_bucket, parse_bucket_url},
    object::{
        access::{
            find_annotation, job_spec, main_container, pod_spec, pod_spec_mut, remove_annotations,
            set_annotation,
        },
        fields::{
            count_retries, encode, find_inputs, is_single_command, uses_batches,
            uses_work_directory,
        },
    },
};

const IMAGE_VARIABLE: &str = "PIECEWORK_TRANSFER_IMAGE";
const ACCOUNT_VARIABLE: &str = "PIECEWORK_TRANSFER_SERVICE_ACCOUNT";
/// `aws configure export-credentials` sets this for temporary keys.
const EXPIRY_VARIABLE: &str = "AWS_CREDENTIAL_EXPIRATION";
/// How long a Job without a timeout is assumed to need its keys.
const ASSUMED_DURATION: Duration = Duration::from_hours(1);
/// Other `AWS_*` variables may be unrelated secrets, or name files of this machine.
const SETTING_VARIABLES: [&str; 9] = [
    "AWS_ALLOW_HTTP",
    "AWS_DEFAULT_REGION",
    "AWS_ENDPOINT",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
    "AWS_REGION",
    "AWS_SERVER_SIDE_ENCRYPTION",
    "AWS_SSE_KMS_KEY_ID",
    "AWS_VIRTUAL_HOSTED_STYLE_REQUEST",
];

/// How the Pods of a Job reach the bucket.
pub struct TransferSettings<'a> {
    bucket: &'a str,
    image: &'a str,
    service_account: Option<&'a str>,
    variables: Vec<(String, String)>,
    /// When the keys that the Pods get expire, if that is known.
    expiry: Option<Timestamp>,
    is_scheduled: bool,
}

impl<'a> TransferSettings<'a> {
    /// Decides whether `job` uses a bucket on this server, and marks it if so. `caller` must be
    /// unset for a manifest, whose author would otherwise get the caller's keys.
    ///
    /// # Errors
    ///
    /// Fails if the Job has files but cannot use a bucket, if a setting is missing, or if the bucket
    /// refuses the keys.
    pub async fn load(
        client: &ApiClient,
        job: &mut Job,
        caller: Option<&'a Caller>,
        is_scheduled: bool,
    ) -> Result<Option<Self>, Failure> {
        remove_annotations(job, &[BUCKET_ANNOTATION]);
        let has_bucket = caller.and_then(|caller| find_variable(caller, BUCKET_VARIABLE)).is_some();
        // Objects in the bucket expire while a schedule goes on, so a schedule uses the bucket only
        // if it has batches or files.
        let is_preferred = has_bucket && (uses_batches(job) || (is_possible(job) && !is_scheduled));
        if !(is_preferred || uses_work_directory(job)) || client.is_piecework().await? {
            return Ok(None);
        }
        let caller = caller.ok_or_else(|| {
            Failure::usage(
                "on Kubernetes, --upload and --collect need the command line; pass them to \
                 `piecework submit`, or use `piecework rerun`",
            )
        })?;
        if !is_possible(job) {
            return Err(Failure::usage(REQUIREMENT));
        }
        let settings = Self { is_scheduled, ..Self::read(caller)? };
        // Otherwise, a Job without an upload would find out only after its work.
        let probe = open_bucket(settings.bucket)?.check_access().await;
        probe.map_err(|error| settings.describe_error(&error))?;
        portability::restore(job);
        set_annotation(job, BUCKET_ANNOTATION, settings.bucket);
        Ok(Some(settings))
    }

    fn read(caller: &'a Caller) -> Result<Self, Failure> {
        let find = |name: &str| find_variable(caller, name);
        let bucket = find(BUCKET_VARIABLE).and_then(parse_bucket_url);
        let (Some(bucket), Some(image)) = (bucket, find(IMAGE_VARIABLE)) else {
            return Err(Failure::usage(format!(
                "on Kubernetes, this Job needs a bucket and piecework's image; set \
                 {BUCKET_VARIABLE}=s3://BUCKET/PREFIX, {IMAGE_VARIABLE}=IMAGE and the bucket's \
                 AWS_* variables"
            )));
        };
        let service_account = find(ACCOUNT_VARIABLE);
        let keys = KEY_VARIABLES.into_iter().filter(|_| service_account.is_none());
        let variables = (keys.chain(SETTING_VARIABLES))
            .filter_map(|name| Some((name.to_owned(), find(name)?.to_owned())))
            .collect();
        let expiry = find(EXPIRY_VARIABLE).filter(|_| service_account.is_none());
        let expiry = expiry.and_then(|text| text.parse().ok());
        Ok(Self { bucket, image, service_account, variables, expiry, is_scheduled: false })
    }

    /// Says when the keys expire, as a warning if the Job may last longer.
    fn report_expiry(&self, job: &Job, now: Timestamp, reporter: &dyn Reporter) {
        let Some(expiry) = self.expiry else { return };
        let spec = job_spec(job);
        let [items, parallelism] =
            [spec.completions, spec.parallelism].map(|n| n.unwrap_or(1).max(1).unsigned_abs());
        let needed = find_timeout(job)
            .map_or(ASSUMED_DURATION, |each| each.saturating_mul(items.div_ceil(parallelism)));
        let left = Duration::try_from(expiry.duration_since(now)).unwrap_or_default();
        let text = format!(
            "your AWS keys expire in {} min, at {expiry:.0}, which stops a Job that is still \
             running",
            left.as_secs() / 60
        );
        if self.is_scheduled || left < needed {
            reporter.warn(&format!("{text}; use keys that last longer, or {ACCOUNT_VARIABLE}"));
        } else {
            reporter.inform(&text);
        }
    }

    /// Stores the Job's items, whose ConfigMaps must exist, and makes its Pods use the bucket.
    /// Creates their Secret, and adds it to `created`.
    pub async fn apply(
        &self,
        client: &ApiClient,
        job: &mut Job,
        created: &mut Vec<CreatedInput>,
        reporter: &dyn Reporter,
    ) -> Result<(), Failure> {
        let patterns =
            (find_annotation(job, COLLECT_ANNOTATION).map(parse_patterns).transpose())
                .map_err(|problem| Failure::usage(format!("{COLLECT_ANNOTATION} {problem}")))?;
        let grace_period = pod_spec(job).termination_grace_period_seconds.unwrap_or_default();
        let transfer = Transfer {
            bucket: self.bucket.into(),
            variables: self.variables.iter().cloned().collect(),
            namespace: job.namespace().unwrap_or_default(),
            container: main_container(job).name.clone(),
            indexes: self.store_items(client, job).await?,
            inputs: find_annotation(job, INPUTS_ANNOTATION).map(String::from),
            job_template: self.store_job_template(job).await?,
            references: insert_references(job),
            batch_size: find_batch_size(job),
            retries: count_retries(job),
            timeout: find_timeout(job),
            grace_period: Duration::from_secs(grace_period.unsigned_abs()),
            upload: find_annotation(job, UPLOAD_ANNOTATION).map(String::from),
            patterns,
        };
        self.report_expiry(job, SystemClock.now(), reporter);
        if is_single_command(job) {
            let name = job.name_any();
            reporter.inform(&format!(
                "with a bucket, output arrives when the command ends; `piecework logs -f \
                 job/{name}` shows it meanwhile"
            ));
        }
        let data = [(TRANSFER_VARIABLE.into(), ByteString(json!(transfer).to_string().into()))];
        let secret = create_secret(client, job, data.into(), created).await?;
        wrap(job, self.image, &secret);
        if let Some(name) = self.service_account {
            pod_spec_mut(job).service_account_name = Some(name.into());
        }
        reporter.report(&match transfer.has_keys() {
            true => format!(
                "secret/{secret} holds your AWS keys until the Job is deleted, and editors of \
                 namespace {} can read it; {ACCOUNT_VARIABLE} avoids that",
                job.namespace().unwrap_or_default()
            ),
            false => format!("the Pods use their own identity to reach {}", self.bucket),
        });
        Ok(())
    }

    /// Copies the Job's inputs to the bucket. Returns the digest of its indexes, if it has any.
    async fn store_items(&self, client: &ApiClient, job: &Job) -> Result<Option<String>, Failure> {
        let Some(indexes) = ItemIndexes::from_job(job) else { return Ok(None) };
        let bucket = open_bucket(self.bucket)?;
        let namespace = job.namespace().unwrap_or_default();
        let inputs = find_inputs(job);
        for name in inputs.iter().flat_map(|all| (0..all.chunk_count()).map(|n| all.chunk_name(n)))
        {
            let path = object_path::<ConfigMap>(&namespace, &name);
            let chunk = client.get(&path).await?.to_string();
            let written = bucket.write(&build_chunk_key(&namespace, &name), chunk.into()).await;
            written.map_err(|error| self.describe_error(&error))?;
        }
        let digest = bucket.put_bytes(indexes.to_string().into()).await;
        Ok(Some(digest.map_err(|error| self.describe_error(&error))?.into()))
    }

    /// Stores the Job for its Pods to save, and returns its digest.
    async fn store_job_template(&self, job: &Job) -> Result<String, Failure> {
        let mut template = job.clone();
        if self.is_scheduled {
            template.owner_references_mut().push(OwnerReference {
                api_version: "batch/v1".into(),
                kind: "CronJob".into(),
                name: job.name_any(),
                controller: Some(true),
                ..OwnerReference::default()
            });
        }
        let json = encode(&template)?.to_string();
        let digest = open_bucket(self.bucket)?.put_bytes(json.into()).await;
        Ok(digest.map_err(|error| self.describe_error(&error))?.into())
    }

    fn describe_error(&self, error: &piecework_content::Error) -> Failure {
        Failure::usage(format!(
            "cannot use {}: {error}; check {BUCKET_VARIABLE} and the AWS_* variables",
            self.bucket
        ))
    }
}

fn find_variable<'a>(caller: &'a Caller, name: &str) -> Option<&'a str> {
    caller.variables.get(OsStr::new(name))?.to_str().filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;
    use crate::object::requests::decode;

    struct Messages(RefCell<String>);

    impl Reporter for Messages {
        fn report(&self, message: &str) {
            self.0.borrow_mut().push_str(message);
        }
    }

    #[test]
    fn keys_that_may_not_outlast_the_job_get_a_warning() {
        let mut caller = Caller::default();
        for (name, value) in [
            (BUCKET_VARIABLE, "s3://lab"),
            (IMAGE_VARIABLE, "piecework"),
            (EXPIRY_VARIABLE, "1970-01-01T02:00:00+00:00"),
        ] {
            caller.variables.insert(name.into(), value.into());
        }
        for (timeout, items, is_scheduled, warns) in [
            (None, 100, false, false),
            (None, 1, true, true),
            (Some(18_000), 1, false, true),
            (Some(3000), 4, false, false),
            (Some(3000), 5, false, true),
        ] {
            let template = json!({"spec": {"activeDeadlineSeconds": timeout, "containers": []}});
            let spec = json!({"completions": items, "parallelism": 2, "template": template});
            let job: Job = decode(&json!({"spec": spec})).unwrap();
            let settings =
                TransferSettings { is_scheduled, ..TransferSettings::read(&caller).unwrap() };
            let messages = Messages(RefCell::default());
            settings.report_expiry(&job, Timestamp::UNIX_EPOCH, &messages);
            let text = messages.0.take();
            assert!(text.contains("in 120 min, at 1970-01-01T02:00:00Z"), "{text}");
            assert_eq!(text.contains("warning"), warns, "{timeout:?} {items}: {text}");
        }
    }

    #[test]
    fn pods_get_keys_only_without_a_service_account() {
        for (account, expected) in [("", &["key", "region"][..]), ("sim", &["region"][..])] {
            let variables = [
                (BUCKET_VARIABLE, "s3://lab"),
                (IMAGE_VARIABLE, "piecework"),
                (ACCOUNT_VARIABLE, account),
                ("AWS_SECRET_ACCESS_KEY", "key"),
                ("AWS_REGION", "region"),
                ("AWS_OTHER_TOKEN", "unrelated"),
            ];
            let mut caller = Caller::default();
            for (name, value) in variables {
                caller.variables.insert(name.into(), value.into());
            }
            let sent = TransferSettings::read(&caller).unwrap().variables;
            assert_eq!(Vec::from_iter(sent.iter().map(|(_, value)| value.as_str())), expected);
        }
    }
}

//! Connects `--upload` and `--collect` to the user's bucket on Kubernetes.
//!
//! The bucket, its address and the transfer image come only from the caller, never from a Job.

use std::ffi::OsStr;

use base64::prelude::{BASE64_STANDARD, Engine};
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use piecework_api::{
    files::{COLLECT_ANNOTATION, UPLOAD_ANNOTATION, parse_patterns},
    transfer::{KEY_VARIABLES, TRANSFER_VARIABLE, Transfer},
};
use piecework_client::untyped::{ApiClient, Failure, Reporter};
use piecework_content::BlobStore;
use serde_json::json;

use super::{
    inputs::{CreatedInput, create_secret},
    preflight::is_piecework,
};
use crate::{
    access::{find_annotation, main_container, pod_spec, pod_spec_mut},
    build::transfer::wrap,
    caller::Caller,
    content::{BUCKET_VARIABLE, open_bucket},
    fields::{is_command_job, uses_work_directory},
};

const IMAGE_VARIABLE: &str = "PIECEWORK_TRANSFER_IMAGE";
const ACCOUNT_VARIABLE: &str = "PIECEWORK_TRANSFER_SERVICE_ACCOUNT";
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
}

impl<'a> TransferSettings<'a> {
    /// Returns `None` unless `job` needs a bucket on this server. `caller` must be unset for a
    /// manifest, whose author would otherwise get the caller's keys.
    ///
    /// # Errors
    ///
    /// Fails if the Job cannot use a bucket, a setting is missing, or the bucket is not writable.
    pub async fn load(
        client: &ApiClient,
        job: &Job,
        caller: Option<&'a Caller>,
    ) -> Result<Option<Self>, Failure> {
        if !uses_work_directory(job) || is_piecework(client).await? {
            return Ok(None);
        }
        let Some(caller) = caller.filter(|_| is_command_job(job)) else {
            return Err(require(
                "the command line; pass them to `piecework submit`, or use \
                                `piecework rerun`",
            ));
        };
        if main_container(job).command.is_none() {
            return Err(require("a command; add one after --, without --keep-entrypoint"));
        }
        let settings = Self::read(caller)?;
        // Otherwise, a Job without an upload would find out only after its work.
        let bucket = settings.bucket;
        open_bucket(bucket)?.put_bytes("piecework".into()).await.map_err(|error| {
            Failure::usage(format!(
                "cannot write to {bucket}: {error}; check {BUCKET_VARIABLE} and the AWS_* variables"
            ))
        })?;
        Ok(Some(settings))
    }

    fn read(caller: &'a Caller) -> Result<Self, Failure> {
        let find = |name: &str| -> Option<&'a str> {
            caller.variables.get(OsStr::new(name))?.to_str().filter(|value| !value.is_empty())
        };
        let bucket = find(BUCKET_VARIABLE).filter(|url| url.starts_with("s3://"));
        let (Some(bucket), Some(image)) = (bucket, find(IMAGE_VARIABLE)) else {
            return Err(require(&format!(
                "a bucket and piecework's image; set {BUCKET_VARIABLE}=s3://BUCKET/PREFIX, \
                 {IMAGE_VARIABLE}=IMAGE and the bucket's AWS_* variables"
            )));
        };
        let service_account = find(ACCOUNT_VARIABLE);
        let keys = KEY_VARIABLES.into_iter().filter(|_| service_account.is_none());
        let variables = (keys.chain(SETTING_VARIABLES))
            .filter_map(|name| Some((name.to_owned(), find(name)?.to_owned())))
            .collect();
        Ok(Self { bucket, image, service_account, variables })
    }

    /// Makes the Job's Pods move their files. Creates their Secret, and adds it to `created`.
    ///
    /// # Errors
    ///
    /// Fails if the Job's patterns are malformed, or if the request fails.
    pub async fn apply(
        &self,
        client: &ApiClient,
        job: &mut Job,
        created: &mut Vec<CreatedInput>,
        reporter: &dyn Reporter,
    ) -> Result<(), Failure> {
        let patterns = parse_patterns(find_annotation(job, COLLECT_ANNOTATION).unwrap_or("[]"))
            .map_err(|problem| Failure::usage(format!("{COLLECT_ANNOTATION} {problem}")))?;
        let grace_period = pod_spec(job).termination_grace_period_seconds.unwrap_or_default();
        let transfer = Transfer {
            bucket: self.bucket.into(),
            variables: self.variables.iter().cloned().collect(),
            upload: find_annotation(job, UPLOAD_ANNOTATION).map(String::from),
            patterns,
            grace_period_seconds: grace_period.unsigned_abs(),
        };
        let value = BASE64_STANDARD.encode(json!(transfer).to_string());
        let secret = create_secret(client, job, json!({TRANSFER_VARIABLE: value}), created).await?;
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
}

fn require(condition: &str) -> Failure {
    Failure::usage(format!("on Kubernetes, --upload and --collect need {condition}"))
}

#[cfg(test)]
mod tests {
    use super::*;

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

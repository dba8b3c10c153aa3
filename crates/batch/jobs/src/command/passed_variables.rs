//! `--env NAME`: the Job refers to a Secret, which each submission fills from its caller.

use std::{ffi::OsStr, os::unix::ffi::OsStrExt};

use k8s_openapi::{
    ByteString,
    api::{
        batch::v1::Job,
        core::v1::{EnvVar, EnvVarSource, SecretKeySelector},
    },
};
use kube::ResourceExt;
use piecework_batch_api::variables::{PASSED_KEY_PREFIX, is_passed};
use piecework_client::untyped::{Failure, Reporter};

use super::host::SecretData;
use crate::{
    command::caller::Caller,
    object::access::{main_container, pod_spec_mut},
};

/// Returns the entry for a variable. It is optional until [`set_secret`], so that no check of the
/// Job asks for a Secret that is yet to be created.
pub(super) fn build_reference(name: &str) -> EnvVar {
    let key = format!("{PASSED_KEY_PREFIX}{name}");
    let selector = SecretKeySelector { name: "pending".into(), key, optional: Some(true) };
    let source = EnvVarSource { secret_key_ref: Some(selector), ..Default::default() };
    EnvVar { name: name.into(), value: None, value_from: Some(source) }
}

/// Returns the names of the variables that `job` takes from its caller.
pub fn list_names(job: &Job) -> impl Iterator<Item = &str> {
    let variables = main_container(job).env.iter().flatten();
    variables.filter(|variable| is_passed(variable)).map(|variable| variable.name.as_str())
}

/// Returns those that `caller` has, with their values.
pub(crate) fn read<'a>(
    job: &'a Job,
    caller: Option<&'a Caller>,
) -> impl Iterator<Item = (&'a str, &'a OsStr)> {
    list_names(job)
        .filter_map(move |name| Some((name, &**caller?.variables.get(OsStr::new(name))?)))
}

/// Returns the `data` of the Secret.
///
/// # Errors
///
/// Fails if a variable is not set, or if there is no caller because the Job is another user's.
pub(crate) fn encode(job: &Job, caller: Option<&Caller>) -> Result<SecretData, Failure> {
    let encode_one = |name: &str| match caller.map(|caller| caller.variables.get(OsStr::new(name)))
    {
        Some(Some(value)) => {
            Ok((format!("{PASSED_KEY_PREFIX}{name}"), ByteString(value.as_bytes().into())))
        }
        Some(None) => Err(Failure::usage(format!(
            "this Job takes ${name} from its caller, and it is not set; export it first"
        ))),
        None => Err(Failure::usage(format!(
            "this Job takes ${name} from its user; ask them to rerun it, or use --env {name}=VALUE"
        ))),
    };
    list_names(job).map(encode_one).collect()
}

/// Makes the variables come from the Secret `name`.
pub(crate) fn set_secret(job: &mut Job, name: &str) {
    for selector in iter_selectors(job) {
        selector.name = name.into();
        selector.optional = None;
    }
}

/// Makes an exported Job take the variables from an ordinary Secret, and says so.
pub fn export(job: &mut Job, reporter: &dyn Reporter) {
    let secret = format!("{}-env", job.name_any());
    let names = Vec::from_iter(list_names(job)).join(", ");
    set_secret(job, &secret);
    for selector in iter_selectors(job) {
        selector.key.drain(..PASSED_KEY_PREFIX.len());
    }
    if !names.is_empty() {
        reporter.warn(&format!("the manifest omits {names}; it needs them in a Secret {secret}"));
    }
}

fn iter_selectors(job: &mut Job) -> impl Iterator<Item = &mut SecretKeySelector> {
    let containers = pod_spec_mut(job).containers.iter_mut();
    let variables = containers.flat_map(|container| container.env.iter_mut().flatten());
    let passed = variables.filter(|variable| is_passed(variable));
    passed.filter_map(|variable| variable.value_from.as_mut()?.secret_key_ref.as_mut())
}

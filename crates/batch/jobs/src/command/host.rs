//! Connects a `--host` Job to its caller's programs and environment.
//!
//! The environment travels in a Secret, which history does not record and `--dry-run` omits.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    fs::File,
    io::{BufRead, BufReader, Read},
    os::unix::ffi::OsStrExt,
    path::Path,
};

use k8s_openapi::{
    ByteString,
    api::{
        batch::v1::Job,
        core::v1::{EnvVarSource, SecretKeySelector},
    },
};
use piecework_batch_api::{
    extensions::{DependencyKind, PROGRAM_ANNOTATION},
    host_process::{CALLER_VARIABLE, LIMITS_KEY, VARIABLES_KEY},
};
use piecework_client::untyped::{Failure, format_warning};

use super::threads;
use crate::{
    command::caller::Caller,
    object::{
        access::{
            add_reference, find_annotation, find_variable, main_container, main_container_mut,
            pod_spec, set_annotation,
        },
        fields::{find_program, unescape, uses_host, uses_upload},
    },
};

/// The `data` of a Secret.
pub type SecretData = BTreeMap<String, ByteString>;

/// How much of a `#!` line the kernel reads.
const MAX_SHEBANG_BYTES: u64 = 256;
/// The search path of a process without `PATH`.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Returns whether `job` is a host command that runs as `caller`, and so may get their variables.
pub fn runs_as(job: &Job, caller: &Caller) -> bool {
    let pod = pod_spec(job);
    let default = pod.security_context.as_ref().and_then(|context| context.run_as_user);
    let mut containers = pod.containers.iter().chain(pod.init_containers.iter().flatten());
    uses_host(job)
        && containers.all(|container| {
            let user = container.security_context.as_ref().and_then(|context| context.run_as_user);
            user.or(default) == Some(caller.user.uid.into())
        })
}

/// Looks up the program as the caller's shell would, and records where it is. Returns a warning if
/// the Job has run another one before.
///
/// # Errors
///
/// Fails if the program or the working directory does not exist.
pub fn resolve_program(job: &mut Job, caller: &Caller) -> Result<Option<String>, Failure> {
    // The program of an upload is in the snapshot or on a node.
    let Some(name) = find_program(job).filter(|_| !uses_upload(job)) else { return Ok(None) };
    let directory = find_directory(job);
    let explicit = find_variable(main_container(job), "PATH");
    let explicit = explicit.and_then(|path| unescape(path.value.as_deref()?)).map(OsString::from);
    let path = explicit.or_else(|| caller.variables.get(OsStr::new("PATH")).cloned());
    let found = which::which_in(&name, path.or(Some(DEFAULT_PATH.into())), directory);
    let may_be_built =
        DependencyKind::ALL.iter().any(|kind| find_annotation(job, kind.annotation()).is_some());
    let problem = match found {
        Ok(program) if directory.is_dir() => {
            if let Some(interpreter) =
                read_interpreter(&program).filter(|path| !directory.join(path).exists())
            {
                return Err(Failure::usage(format!(
                    "cannot run {name:?}: its interpreter {interpreter:?} does not exist; fix its \
                     first line"
                )));
            }
            let program = program.to_string_lossy();
            let earlier = find_annotation(job, PROGRAM_ANNOTATION).filter(|old| *old != program);
            let warning = earlier.map(|old| {
                format_warning(format!(
                    "{name} is {program} in this shell, but the earlier Job ran {old}"
                ))
            });
            set_annotation(job, PROGRAM_ANNOTATION, program);
            return Ok(warning);
        }
        _ if may_be_built && (name.contains('/') || !directory.is_dir()) => return Ok(None),
        _ if !directory.is_dir() => {
            format!("there is no directory {}; create it", directory.display())
        }
        _ if name.contains('/') && directory.join(&name).exists() => {
            "it is not an executable file; check its permissions".into()
        }
        _ if name.contains(' ') => "command not found; for a shell command, add --shell".into(),
        _ if name.contains('/') => "no such file; check the path".into(),
        _ => "command not found; check its name and $PATH".into(),
    };
    Err(Failure::usage(format!("cannot run {name:?}: {problem}")))
}

fn read_interpreter(script: &Path) -> Option<String> {
    let mut line = String::new();
    BufReader::new(File::open(script).ok()?.take(MAX_SHEBANG_BYTES)).read_line(&mut line).ok()?;
    line.strip_prefix("#!")?.split([' ', '\t', '\n']).find(|word| !word.is_empty()).map(Into::into)
}

fn find_directory(job: &Job) -> &Path {
    Path::new(main_container(job).working_dir.as_deref().unwrap_or("/"))
}

/// Returns the `data` of the Secret for `caller`, and drops the Job's defaults that it overrides.
pub fn inherit_environment(job: &mut Job, caller: &Caller) -> SecretData {
    let mut variables = caller.variables.clone();
    if uses_upload(job) {
        // The node sets `PWD` to the item's own copy of the upload.
        variables.remove(OsStr::new("PWD"));
    } else if caller.directory.as_deref() != Some(find_directory(job)) {
        variables.insert("PWD".into(), find_directory(job).into());
    }
    threads::update_defaults(main_container_mut(job), |name| {
        variables.contains_key(OsStr::new(name))
    });
    encode_environment(&variables, caller)
}

/// Returns the `data` of a Secret with `variables` and the resource limits of `caller`.
pub(crate) fn encode_environment(
    variables: &BTreeMap<OsString, OsString>,
    caller: &Caller,
) -> SecretData {
    let entries =
        variables.iter().flat_map(|(name, value)| [name.as_bytes(), b"=", value.as_bytes(), b"\0"]);
    let limits = caller.limits.iter().map(|(name, limit)| format!("{name}={limit}\n"));
    SecretData::from([
        (VARIABLES_KEY.into(), ByteString(Vec::from_iter(entries).concat())),
        (LIMITS_KEY.into(), ByteString(String::from_iter(limits).into())),
    ])
}

/// Returns the name of the Secret with the Job's environment.
pub fn find_secret(job: &Job) -> Option<&str> {
    let source = find_variable(main_container(job), CALLER_VARIABLE)?.value_from.as_ref()?;
    Some(&source.secret_key_ref.as_ref()?.name)
}

/// Replaces or removes the reference to that Secret.
pub fn set_secret(job: &mut Job, name: Option<&str>) {
    let container = main_container_mut(job);
    if let Some(variables) = &mut container.env {
        variables.retain(|variable| variable.name != CALLER_VARIABLE);
    }
    if let Some(name) = name {
        let key =
            SecretKeySelector { name: name.into(), key: VARIABLES_KEY.into(), optional: None };
        let source = EnvVarSource { secret_key_ref: Some(key), ..Default::default() };
        add_reference(container, CALLER_VARIABLE, source);
    }
}

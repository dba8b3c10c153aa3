//! Records the command of `--on-failure` in a Job, with its node, directory and user.

use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::extensions::{Notice, ON_FAILURE_ANNOTATION};
use piecework_client::untyped::Failure;

use crate::{command::caller::Caller, object::access::set_annotation};

/// Makes `command` run as `caller` if the Job fails.
///
/// # Errors
///
/// Fails if the command is empty, or the caller's directory is unusable.
pub(crate) fn apply(job: &mut Job, command: &str, caller: &Caller) -> Result<(), Failure> {
    if command.trim().is_empty() {
        return Err(Failure::usage("--on-failure needs a command, such as 'mail -s failed root'"));
    }
    let directory = caller.directory.as_ref().and_then(|path| path.to_str()).ok_or_else(|| {
        Failure::usage("--on-failure needs a current directory with a UTF-8 path; change to one")
    })?;
    let notice = Notice {
        command: command.into(),
        directory: directory.into(),
        node: caller.hostname.clone(),
        uid: caller.user.uid,
        gid: caller.user.gid,
        groups: caller.user.groups.clone(),
        umask: caller.umask,
        secret: None,
    };
    write(job, &notice);
    Ok(())
}

/// Returns the Job's notice if it runs as `caller`, and so may get their variables.
pub fn find_own(job: &Job, caller: &Caller) -> Option<Notice> {
    Notice::from_job(job).filter(|notice| notice.uid == caller.user.uid)
}

/// Returns the name of the Secret with the environment of the Job's notice.
pub fn find_secret(job: &Job) -> Option<String> {
    Notice::from_job(job)?.secret
}

/// Replaces or removes the reference to that Secret, if the Job has a notice.
pub fn set_secret(job: &mut Job, secret: Option<String>) {
    if let Some(notice) = Notice::from_job(job) {
        write(job, &Notice { secret, ..notice });
    }
}

pub(crate) fn write(job: &mut Job, notice: &Notice) {
    set_annotation(job, ON_FAILURE_ANNOTATION, notice.encode());
}

//! Parses `TYPE[,TYPE] [NAME...]`, `TYPE/NAME...` and `JOB` arguments.

use piecework_api::{
    kinds::{self, Kind},
    names,
};
use piecework_client::untyped::{Failure, discovery::Resources};
use piecework_jobs::{
    names::{Kind as NameKind, Resolved},
    suggestion::suggest,
    sweep::Sweep,
};

use crate::{Context, Lookup};

/// A resource type with object names. An empty list means all objects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResourceTarget {
    /// The resource type as typed, such as `po` or `jobs.batch`.
    pub kind: String,
    pub names: Vec<String>,
}

/// Returns the only word of `args`, unless it is a resource type. A misspelled type thus never makes
/// Jobs of the words after it.
pub fn find_bare_name<'a>(resources: &Resources, args: &'a [String]) -> Option<&'a str> {
    match args {
        [word] if may_name_job(word) && resources.find_all(word).is_err() => Some(word),
        _ => None,
    }
}

/// Returns the objects that a bare name stands for: a schedule, or the last run of a Job.
/// `with_earlier_runs` adds the others. Returns none if `args` are in one of kubectl's forms.
///
/// # Errors
///
/// Fails with a 404 if the server has none of them, or if a request fails.
pub async fn find_objects(
    context: &Context,
    resources: &Resources,
    args: &[String],
    job: Option<Lookup>,
    with_earlier_runs: bool,
) -> Result<Vec<Resolved>, Failure> {
    let Some((name, job)) = find_bare_name(resources, args).zip(job) else { return Ok(Vec::new()) };
    let job = match job.result {
        Ok(schedule) if schedule.kind == NameKind::Schedule => return Ok(vec![schedule]),
        Ok(job) => job,
        Err(failure) if failure.is_not_found() => {
            let message =
                format!("the server doesn't have a resource type or a Job named {name:?}");
            return Err(Failure::NotFound(message));
        }
        Err(failure) => return Err(failure),
    };
    let sweep = Sweep::open(&context.client, &job).await?;
    // The name of a rerun means only that Job. Another may have taken the name of one that is gone.
    let runs = match with_earlier_runs && sweep.name() == job.name && !job.is_alone {
        true => sweep.list_existing().await?,
        false => Vec::from_iter(Some(sweep.newest.clone()).filter(|run| run.exists)),
    };
    if runs.is_empty() {
        let history = suggest(&sweep.reader.client, &sweep.reader.namespace, &["history", name]);
        return Err(Failure::NotFound(format!(
            "job/{name} is only in the history; see `{history}`"
        )));
    }
    Ok(runs.iter().map(|run| Resolved::from_object(NameKind::Job, &run.job.metadata)).collect())
}

/// Returns `TYPE/NAME` for each of the `objects` of a bare name, or else `args`.
pub fn qualify(args: &[String], objects: &[Resolved]) -> Vec<String> {
    let format = |object: &Resolved| object.to_string().replacen('/', "s.batch/", 1);
    if objects.is_empty() { args.to_vec() } else { objects.iter().map(format).collect() }
}

/// Returns whether [`find_objects`] may take `word` for a Job. Only the server knows its custom types.
pub fn may_name_job(word: &str) -> bool {
    let has_name = |kind: &Kind| {
        [&kind.plural, &kind.singular].iter().any(|name| *name == word)
            || kind.short_names.iter().chain(kind.categories).any(|name| *name == word)
    };
    names::validate_dns_subdomain(word).is_empty() && !kinds::served_kinds().any(has_name)
}

/// Parses the positional arguments of `get`, `describe`, `delete` and `wait`.
///
/// # Errors
///
/// Fails if a type or name is missing or malformed, or if the two forms are mixed.
pub fn parse(args: &[String]) -> Result<Vec<ResourceTarget>, Failure> {
    let Some(first) = args.first() else {
        return Err(Failure::usage("missing resource type, e.g. jobs or pods"));
    };
    if args.iter().any(|arg| arg.contains('/')) {
        let mut targets: Vec<ResourceTarget> = Vec::new();
        for arg in args {
            let Some((kind, name)) = arg.split_once('/') else {
                return Err(Failure::usage(format!(
                    "invalid argument {arg:?}: cannot mix `TYPE/NAME` with `TYPE NAME...`"
                )));
            };
            if kind.is_empty() || name.is_empty() || name.contains('/') {
                return Err(Failure::usage(format!(
                    "invalid argument {arg:?}: expected TYPE/NAME"
                )));
            }
            match targets.iter_mut().find(|target| target.kind == kind) {
                Some(target) => target.names.push(name.to_string()),
                None => targets
                    .push(ResourceTarget { kind: kind.to_string(), names: vec![name.to_string()] }),
            }
        }
        return Ok(targets);
    }
    let kinds: Vec<&str> = first.split(',').collect();
    if kinds.iter().any(|kind| kind.is_empty()) {
        return Err(Failure::usage(format!("{first:?} has an empty resource type")));
    }
    // An empty name, such as from an unset shell variable, would address the whole collection.
    if let Some(name) = args[1..].iter().find(|name| ["", ".", ".."].contains(&name.as_str())) {
        return Err(Failure::usage(format!("resource name may not be {name:?}")));
    }
    Ok(kinds
        .into_iter()
        .map(|kind| ResourceTarget { kind: kind.to_string(), names: args[1..].to_vec() })
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_targets() {
        let cases: [(&[&str], Option<&str>); 11] = [
            (&["jobs"], Some("jobs:")),
            (&["jobs,pods"], Some("jobs: pods:")),
            (&["job", "a", "b"], Some("job:a,b")),
            (&["job/a"], Some("job:a")),
            (&["job/a", "pod/x", "job/b"], Some("job:a,b pod:x")),
            (&["job/a", "pods"], None),
            (&["job/"], None),
            (&["job", ""], None),
            (&["job/a/b"], None),
            (&["jobs,"], None),
            (&[], None),
        ];
        for (args, expected) in cases {
            let args: Vec<String> = args.iter().map(ToString::to_string).collect();
            let found = parse(&args).ok().map(|targets| {
                targets
                    .iter()
                    .map(|t| format!("{}:{}", t.kind, t.names.join(",")))
                    .collect::<Vec<_>>()
                    .join(" ")
            });
            assert_eq!(found.as_deref(), expected, "{args:?}");
        }
    }
}

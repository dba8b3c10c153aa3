//! Parses `TYPE[,TYPE] [NAME...]`, `TYPE/NAME...` and `JOB` arguments.

use kube::ResourceExt;
use piecework_api::{
    kinds::{self, Kind},
    names,
};
use piecework_client::untyped::{Failure, discovery::Resources};
use piecework_jobs::{
    scheduled_runs::{Named, resolve},
    suggestion::suggest,
    sweep::Sweep,
};

use crate::{Context, commands::select::resolve_namespace, options::Scope};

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
        [word] if is_name(word) && resources.find_all(word).is_err() => Some(word),
        _ => None,
    }
}

/// Replaces a bare name by what it means in other commands, as `TYPE/NAME`: a schedule, or the last
/// run of a Job. `with_earlier_runs` adds the others.
///
/// # Errors
///
/// Fails with a 404 if the server has none of them, or if a request fails.
pub async fn qualify(
    context: &Context,
    resources: &Resources,
    scope: &Scope,
    args: &[String],
    with_earlier_runs: bool,
) -> Result<Vec<String>, Failure> {
    let Some(name) = find_bare_name(resources, args) else { return Ok(args.to_vec()) };
    let namespace = resolve_namespace(context, scope);
    if let Named::Schedule(name) = resolve(&context.client, namespace, name).await? {
        return Ok(vec![format!("cronjobs.batch/{name}")]);
    }
    let sweep = match Sweep::find(&context.client, namespace, name).await {
        Err(failure) if failure.is_not_found() => {
            let message =
                format!("the server doesn't have a resource type or a Job named {name:?}");
            return Err(Failure::NotFound(message));
        }
        sweep => sweep?,
    };
    let mut runs = vec![sweep.newest.clone()];
    // The name of a rerun means only that Job.
    if with_earlier_runs && sweep.name() == name {
        for uid in sweep.uids.values().filter(|uid| *uid != sweep.newest.uid()) {
            match sweep.reader.get(uid).await {
                Err(failure) if failure.is_not_found() => {}
                run => runs.push(run?),
            }
        }
    }
    // Another Job may have taken the name of one that is gone.
    runs.retain(|run| run.exists);
    if runs.is_empty() {
        let history = suggest(&sweep.reader.client, &sweep.reader.namespace, &["history", name]);
        return Err(Failure::NotFound(format!(
            "job/{name} is only in the history; see `{history}`"
        )));
    }
    Ok(runs.iter().map(|run| format!("jobs.batch/{}", run.job.name_any())).collect())
}

/// Returns whether [`qualify`] may take `word` for a Job. Only the server knows its custom types.
pub fn may_name_job(word: &str) -> bool {
    let has_name = |kind: &Kind| {
        [&kind.plural, &kind.singular].iter().any(|name| *name == word)
            || kind.short_names.iter().chain(kind.categories).any(|name| *name == word)
    };
    is_name(word) && !kinds::served_kinds().any(has_name)
}

fn is_name(word: &str) -> bool {
    names::validate_dns_subdomain(word).is_empty()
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

//! Parses `TYPE[,TYPE] [NAME...]` and `TYPE/NAME...` arguments.

use piecework_client::untyped::Failure;

/// A resource type with object names. An empty list means all objects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResourceTarget {
    /// The resource type as typed, such as `po` or `jobs.batch`.
    pub kind: String,
    pub names: Vec<String>,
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

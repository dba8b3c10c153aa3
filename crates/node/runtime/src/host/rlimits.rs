//! Resource limits of container processes; see getrlimit(2).
//!
//! A Pod cannot set them, so they come from the node: from its `--default-ulimit` flags, or else by
//! inheritance from the agent. Only the number of open files has a default of its own.

use std::{collections::BTreeMap, str::FromStr};

use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit, setrlimit};

use crate::{Error, Rlimit};

/// Default soft limit of a container's open files. It is below the hard limit because some programs
/// close, or allocate memory for, every possible descriptor.
const OPEN_FILES_SOFT: u64 = 65_536;
/// Default hard limit of a container's open files, if the agent may grant that many.
const OPEN_FILES_HARD: u64 = 1_048_576;

/// The reason why a string is not a valid [`Rlimit`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseRlimitError {
    /// The `=` is missing.
    #[error("expected NAME=SOFT[:HARD], such as nofile=20000")]
    Syntax,
    /// The name is not a resource of getrlimit(2).
    #[error("unknown limit {0:?}; use a name from getrlimit(2), such as nofile or memlock")]
    UnknownResource(String),
    /// A limit is malformed.
    #[error("{0:?} is neither a number nor `unlimited`")]
    InvalidValue(String),
    /// The soft limit is above the hard limit.
    #[error("the soft limit must not exceed the hard limit")]
    SoftExceedsHard,
}

/// Parses `NAME=SOFT[:HARD]`, the syntax of Docker's `--default-ulimit`.
impl FromStr for Rlimit {
    type Err = ParseRlimitError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (name, values) = text.split_once('=').ok_or(ParseRlimitError::Syntax)?;
        let kind = name.to_ascii_uppercase();
        parse_resource(&kind).ok_or_else(|| ParseRlimitError::UnknownResource(name.into()))?;
        let parse = |value: &str| match value {
            "unlimited" | "-1" => Ok(RLIM_INFINITY),
            _ => value.parse().map_err(|_| ParseRlimitError::InvalidValue(value.into())),
        };
        let (soft, hard) = values.split_once(':').unwrap_or((values, values));
        let soft = parse(soft)?;
        let hard = parse(hard)?;
        if soft > hard {
            return Err(ParseRlimitError::SoftExceedsHard);
        }
        Ok(Rlimit { kind, soft, hard })
    }
}

/// Raises this process's hard limits to cover `limits`, so that a limit that cannot be granted
/// fails the agent's start instead of every container's.
///
/// # Errors
///
/// Fails if a resource is unknown or its hard limit cannot be raised.
pub fn reserve(limits: &[Rlimit]) -> Result<(), Error> {
    for limit in limits {
        let name = limit.kind.to_ascii_lowercase();
        let resource = parse_resource(&limit.kind)
            .ok_or_else(|| Error::Failed(format!("unknown limit {name:?}")))?;
        let (soft, hard) = getrlimit(resource)
            .map_err(|error| Error::Failed(format!("read the limit {name}: {error}")))?;
        setrlimit(resource, soft, hard.max(limit.hard)).map_err(|error| {
            Error::Unsupported(format!(
                "--default-ulimit {name} exceeds this process's hard limit of {hard}, which \
                 cannot be raised ({error}); lower the flag or start piecework with a higher \
                 limit"
            ))
        })?;
    }
    Ok(())
}

/// Applies `limits` to the calling process. The last entry for a resource wins.
///
/// # Errors
///
/// Fails if a resource is unknown or `setrlimit` fails.
pub fn apply(limits: &[Rlimit]) -> Result<(), String> {
    // Each is set only once, because raising a hard limit again requires CAP_SYS_RESOURCE.
    let limits: BTreeMap<&str, &Rlimit> =
        limits.iter().map(|limit| (limit.kind.as_str(), limit)).collect();
    if !limits.contains_key("NOFILE") {
        let set = |hard: u64| setrlimit(Resource::RLIMIT_NOFILE, hard.min(OPEN_FILES_SOFT), hard);
        let result = set(OPEN_FILES_HARD).or_else(|_| set(getrlimit(Resource::RLIMIT_NOFILE)?.1));
        result.map_err(|error| format!("set the limit NOFILE: {error}"))?;
    }
    for (kind, limit) in limits {
        let resource =
            parse_resource(kind).ok_or_else(|| format!("unknown resource limit {kind:?}"))?;
        setrlimit(resource, limit.soft, limit.hard)
            .map_err(|error| format!("set the limit {kind}: {error}"))?;
    }
    Ok(())
}

/// Applies soft limits as far as the hard limits allow, and then `overrides`.
///
/// # Errors
///
/// See [`apply`].
pub fn apply_inherited(soft_limits: &[(String, u64)], overrides: &[Rlimit]) -> Result<(), String> {
    let inherited = soft_limits.iter().filter_map(|(kind, soft)| {
        let (_, hard) = getrlimit(parse_resource(kind)?).ok()?;
        Some(Rlimit { kind: kind.clone(), soft: hard.min(*soft), hard })
    });
    apply(&Vec::from_iter(inherited.chain(overrides.iter().cloned())))
}

fn parse_resource(name: &str) -> Option<Resource> {
    use Resource as R;
    Some(match name {
        "AS" => R::RLIMIT_AS,
        "CORE" => R::RLIMIT_CORE,
        "CPU" => R::RLIMIT_CPU,
        "DATA" => R::RLIMIT_DATA,
        "FSIZE" => R::RLIMIT_FSIZE,
        "LOCKS" => R::RLIMIT_LOCKS,
        "MEMLOCK" => R::RLIMIT_MEMLOCK,
        "MSGQUEUE" => R::RLIMIT_MSGQUEUE,
        "NICE" => R::RLIMIT_NICE,
        "NOFILE" => R::RLIMIT_NOFILE,
        "NPROC" => R::RLIMIT_NPROC,
        "RSS" => R::RLIMIT_RSS,
        "RTPRIO" => R::RLIMIT_RTPRIO,
        "RTTIME" => R::RLIMIT_RTTIME,
        "SIGPENDING" => R::RLIMIT_SIGPENDING,
        "STACK" => R::RLIMIT_STACK,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_dockers_syntax() {
        for (text, kind, soft, hard) in [
            ("nofile=5", "NOFILE", 5, 5),
            ("core=0:unlimited", "CORE", 0, RLIM_INFINITY),
            ("stack=8:-1", "STACK", 8, RLIM_INFINITY),
        ] {
            assert_eq!(text.parse(), Ok(Rlimit { kind: kind.into(), soft, hard }));
        }
        for text in ["", "nofile", "nofile=", "files=5", "nofile=6:5", "nofile=1:2:3", "nofile=-2"]
        {
            assert!(text.parse::<Rlimit>().is_err(), "{text}");
        }
    }
}

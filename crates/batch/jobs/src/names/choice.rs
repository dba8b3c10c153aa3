//! The one rule for names: a name means what was started last under it, in the current directory if
//! possible. A command that cannot act on that object acts on no other.

use std::collections::BTreeSet;

use piecework_client::untyped::{Failure, format_warning};
use piecework_explain::text::neutralize;

use super::{Answer, Candidate, Directory, JobName, Kind, Place};

/// What a command does with the Jobs that it names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Reads their records.
    Read,
    /// Exits with their outcome, or builds on it.
    Outcome,
    /// Erases their records.
    Purge,
    /// Changes or deletes them, which only their own server can do.
    Control,
    /// Has a server watch them, as for `--after`.
    Watch,
    /// Shows a server's objects, as kubectl does.
    Object,
}

/// The chosen server and the local history, in the words of messages.
#[derive(Debug, Clone, Default)]
pub struct Places {
    /// The namespace that the command uses on the server.
    pub namespace: String,
    /// Such as `on URL (team server)`.
    pub server: String,
    /// The option with which a command sees only the server, if there is one.
    pub server_option: Option<String>,
    /// Such as `in the local history (DIRECTORY)`.
    pub history: String,
    /// The option that chooses the local history. Empty if the command sees only the server.
    pub history_option: String,
    /// Whether the server keeps its records in the local history, and so reads those of local runs.
    pub serves_history: bool,
}

impl Places {
    /// Says how to choose one of the two.
    pub fn describe_options(&self) -> String {
        if self.history_option.is_empty() {
            return "write its UID instead, which `piecework history -o wide` shows".into();
        }
        let server = self.server_option.as_ref().map(|one| format!(", or {one} for the server"));
        format!("add {} for the local history{}", self.history_option, server.unwrap_or_default())
    }

    /// Returns whether a server that is running has `candidate` as an object or a record.
    fn is_served(&self, candidate: &Candidate) -> bool {
        match candidate.place {
            Place::Server | Place::Run(_) => true,
            Place::History => self.serves_history,
            Place::OwnServer | Place::Submitted(_) => false,
        }
    }
}

/// The meaning of a name.
#[derive(Debug)]
pub struct Choice {
    pub chosen: Candidate,
    /// What the user should know about the other candidates.
    pub notes: Vec<String>,
}

/// Chooses among the candidates of all places. Each place must list its own in the order in which
/// it prefers them.
///
/// # Errors
///
/// Fails with the failure of the answer if it has no candidate. Also fails if it is unknown which
/// one is meant, or if `access` to that one is impossible.
pub fn choose(
    name: &JobName,
    access: Access,
    answer: Answer,
    places: &Places,
) -> Result<Choice, Failure> {
    let Answer { mut candidates, failure } = answer;
    let mut notes = Vec::new();
    if candidates.iter().any(|one| one.target.kind == Kind::Job) {
        candidates.retain(|one| !one.yields_to_jobs);
    }
    if access == Access::Object {
        notes.extend(keep_objects(&mut candidates, places));
    }
    let Some(position) = find_last(&candidates) else {
        return Err(failure.unwrap_or_else(|| describe_missing(name, &[])));
    };
    let chosen = &candidates[position];
    let title = &chosen.target;
    let cannot_tell = |reason: &str| {
        let options = places.describe_options();
        Failure::usage(format!("cannot tell which {title} is meant: {reason}; {options}"))
    };
    if let Place::Submitted(url) = &chosen.place {
        return Err(cannot_tell(&match failure.filter(|failure| !failure.is_not_found()) {
            Some(failure) => format!("it was last submitted to {url}: {failure}"),
            None => {
                format!("it was last submitted to {url}, but that Job is not {}", places.server)
            }
        }));
    }
    if let Some(failure) = failure.filter(|failure| !failure.is_not_found() && !name.is_uid()) {
        let doubt = format!("there may be a later {title} {}: {failure}", places.server);
        // A server that cannot be asked must not keep the user from reading, or from their own run.
        match (access, &chosen.place) {
            (Access::Read | Access::Object, _) | (_, Place::Run(_)) => {
                notes.push(format_warning(doubt));
            }
            _ => return Err(cannot_tell(&doubt)),
        }
    }
    let (before, after) = (&candidates[..position], &candidates[position + 1..]);
    if before.iter().any(|other| chosen.supersedes(other).is_none())
        || after.iter().any(|other| other.supersedes(chosen).is_none())
    {
        return Err(cannot_tell("two of that name were started at about the same time"));
    }
    check_ambiguity(name, chosen, &candidates, places)?;
    check_access(access, chosen, places)?;
    if !name.is_last() && !name.is_uid() {
        notes.extend(describe_directories(chosen, &candidates));
    }
    let mut chosen = candidates.swap_remove(position);
    chosen.target.is_alone = name.stem() != name.text();
    Ok(Choice { chosen, notes })
}

fn find_last(candidates: &[Candidate]) -> Option<usize> {
    (0..candidates.len()).reduce(|last, next| {
        if candidates[next].supersedes(&candidates[last]) == Some(true) { next } else { last }
    })
}

/// Removes the candidates that no running server has. Returns a note if the last was among them.
fn keep_objects(candidates: &mut Vec<Candidate>, places: &Places) -> Option<String> {
    let last = candidates[find_last(candidates)?].clone();
    let has_object = |one: &Candidate| matches!(one.place, Place::Server | Place::Run(_));
    if places.is_served(&last) && !candidates.iter().any(has_object) {
        return None;
    }
    candidates.retain(has_object);
    let Places { history, server, .. } = places;
    matches!(last.place, Place::History | Place::OwnServer)
        .then(|| format!("The last {} is {history}, but this looks {server}.", last.target))
}

/// Refuses a name that can well be meant for an earlier candidate.
fn check_ambiguity(
    name: &JobName,
    chosen: &Candidate,
    candidates: &[Candidate],
    places: &Places,
) -> Result<(), Failure> {
    let is_local = |one: &&Candidate| matches!(one.place, Place::Run(_) | Place::History);
    let has_schedule = candidates
        .iter()
        .any(|one| one.target.kind == Kind::Schedule && !one.target.uid.is_empty());
    let is_beside_schedule = chosen.place == Place::Server || places.serves_history;
    if chosen.target.kind == Kind::Job && has_schedule && is_beside_schedule {
        let name = name.text();
        return Err(Failure::usage(format!(
            "{name} is both a Job and a schedule; write job/{name} or cronjob/{name}"
        )));
    }
    let local = candidates.iter().filter(is_local);
    let options = BTreeSet::from_iter(local.map(|one| format!("-n {}", one.target.namespace)));
    // Suggested commands leave out the default namespace, so it must not be ambiguous.
    if is_local(&chosen) && options.len() > 1 && chosen.target.namespace != "default" {
        let options = Vec::from_iter(options).join(" or ");
        let title = &chosen.target;
        return Err(Failure::usage(format!(
            "local runs have {title} in several namespaces; add {options}"
        )));
    }
    Ok(())
}

fn check_access(access: Access, chosen: &Candidate, places: &Places) -> Result<(), Failure> {
    let Places { server, history, history_option, .. } = places;
    let (title, namespace) = (&chosen.target, &chosen.target.namespace);
    let remedy = match (access, &chosen.place) {
        (Access::Control, Place::Server) if *namespace != places.namespace => {
            return Err(Failure::usage(format!(
                "the last {title} is in the namespace {namespace}; add -n {namespace}, or -n {}",
                places.namespace
            )));
        }
        (Access::Control | Access::Watch, Place::OwnServer) => {
            format!("to use that directory's server, add {history_option}")
        }
        (Access::Control, Place::History) => "its `piecework run` has ended".to_owned(),
        (Access::Watch, _) if !places.is_served(chosen) => {
            "only its `piecework run` could watch it".to_owned()
        }
        _ => return Ok(()),
    };
    let other = places.server_option.as_ref().map(|one| format!(". For a Job {server}, add {one}"));
    let other = other.unwrap_or_default();
    Err(Failure::usage(format!("the last {title} is {history}; {remedy}{other}")))
}

fn describe_directories(chosen: &Candidate, candidates: &[Candidate]) -> Option<String> {
    let title = &chosen.target;
    if let Directory::Other(path) = &chosen.directory {
        return Some(format!("{title} was started in {}", neutralize(path)));
    }
    candidates.iter().find_map(|other| match &other.directory {
        Directory::Other(path) if other.start.end() >= chosen.start.start() => Some(format!(
            "Using the {title} of this directory. A later one from {} has the UID {}.",
            neutralize(path),
            other.target.uid
        )),
        _ => None,
    })
}

/// Says that nothing has the name. `causes` are what a history adds about dropped records.
pub(super) fn describe_missing(name: &JobName, causes: &[String]) -> Failure {
    let missing = match name.text() {
        "" => "found no Job of yours; name one, or start one with `piecework run`".to_owned(),
        text if name.may_be(Kind::Job) => format!("job/{text} was not found"),
        text if name.may_be(Kind::Schedule) => format!("cronjob/{text} was not found"),
        text => format!("pod/{text} was not found"),
    };
    Failure::NotFound([&[missing], causes].concat().join("; "))
}

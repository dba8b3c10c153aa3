//! docs/reference/names.md as a table: spellings, by places, by what a command does.

use jiff::Timestamp;
use piecework_client::untyped::Failure;

use super::{Access::*, *};

const UID: &str = "11111111-1111-1111-1111-111111111111";
const ALL_KINDS: &[Kind] = &[Kind::Job, Kind::Schedule, Kind::Pod];

#[test]
fn each_spelling_says_what_to_look_for() {
    use Kind::{Job, Pod, Schedule};
    for (argument, stem, kinds) in [
        ("a.b", "a.b", ALL_KINDS),
        ("job/a", "a", &[Job]),
        ("Jobs.v1.batch/a", "a", &[Job]),
        ("cj/a", "a", &[Schedule]),
        ("cronjob.batch/a", "a", &[Schedule]),
        ("po/a", "a", &[Pod]),
        ("a-rerun-0", "a", &[Job]),
        ("job/a-rerun-0", "a", &[Job]),
        ("cronjob/a-rerun-0", "a-rerun-0", &[Schedule]),
        ("a-rerun-10", "a-rerun-10", ALL_KINDS),
    ] {
        let name = JobName::parse_as(argument, ALL_KINDS).unwrap();
        let allowed = Vec::from_iter(ALL_KINDS.iter().copied().filter(|kind| name.may_be(*kind)));
        assert_eq!((name.stem(), &allowed[..]), (stem, kinds), "{argument}");
    }
    for argument in ["", "..", "job/", "pod/a", "job/a/b", "job.other/a", "deployment/a"] {
        assert!(JobName::parse(argument).is_err(), "{argument}");
    }
    assert!(JobName::parse(UID).unwrap().is_uid());
    assert!(parse_job("cronjob/a").is_err() && parse_cron_job("job/a").is_err());
}

/// Parses `PLACE START [WORD...]`, which is also the candidate's UID. A start may be a range.
fn parse_candidate(text: &str) -> Candidate {
    let words = Vec::from_iter(text.split(' '));
    let has = |word| words.contains(&word);
    let (first, last) = words[1].split_once('-').unwrap_or((words[1], words[1]));
    let at = |second: &str| Timestamp::from_second(second.parse().unwrap()).unwrap();
    let kind = match () {
        () if has("schedule") => Kind::Schedule,
        () if has("pod") => Kind::Pod,
        () => Kind::Job,
    };
    let namespace = words.iter().find_map(|word| word.strip_prefix("in:")).unwrap_or("default");
    let uid = if has("deleted") { "" } else { text };
    let [namespace, name, uid] = [namespace, "a", uid].map(String::from);
    Candidate {
        target: Resolved { kind, namespace, name, uid, is_alone: false, recorded_in: None },
        place: match words[0] {
            "server" => Place::Server,
            "own" => Place::OwnServer,
            "run" => Place::Run("1".into()),
            "history" => Place::History,
            _ => Place::Submitted("https://other".into()),
        },
        directory: match () {
            () if has("here") => Directory::Current,
            () if has("there") => Directory::Other("/there".into()),
            () => Directory::None,
        },
        start: at(first)..=at(last),
        yields_to_jobs: has("manifest"),
    }
}

/// Besides candidates, `world` can have `down` for a server that cannot be asked, and `shared` for
/// one that keeps the local history. Returns the UID and the notes, or the error.
fn decide(argument: &str, access: Access, world: &str) -> String {
    let parts = Vec::from_iter(world.split(", ").filter(|part| !part.is_empty()));
    let answer = Answer {
        candidates: parts
            .iter()
            .filter(|one| one.contains(' '))
            .map(|one| parse_candidate(one))
            .collect(),
        failure: parts.contains(&"down").then(|| Failure::Connection("refused".into())),
    };
    let places = Places {
        namespace: "default".into(),
        server: "on the server".into(),
        server_option: Some("--context c".into()),
        history: "in the history".into(),
        history_option: "--data-dir d".into(),
        serves_history: parts.contains(&"shared"),
    };
    match choose(&JobName::parse_as(argument, ALL_KINDS).unwrap(), access, answer, &places) {
        Ok(Choice { chosen, notes }) => format!("={}. {}", chosen.target.uid, notes.concat()),
        Err(failure) => failure.to_string(),
    }
}

const TABLE: &[(Access, &str, &str)] = &[
    // The last one wins, wherever it is.
    (Read, "server 1, history 2", "=history 2."),
    (Read, "server 2, history 1", "=server 2."),
    (Outcome, "server 1, own 2", "=own 2."),
    (Control, "server 1, run 2", "=run 2."),
    (Control, "server 2, run 1", "=server 2."),
    (Read, "", "job/a"),
    // A place knows the order of its own Jobs, but two clocks may not tell.
    (Read, "server 1, server 2", "=server 1."),
    (Read, "server 1-3, history 2", "about the same time; add --data-dir d for the local history"),
    (Read, "server 1-3, history 2, own 4", "=own 4."),
    // The current directory comes first, but only against another directory.
    (Control, "server 1 here, history 2 there", "=server 1 here. Using the job/a of this dir"),
    (Read, "server 2 there, server 1 here", "A later one from /there has the UID server 2 there"),
    (Read, "server 2, history 1 here", "=server 2."),
    (Read, "server 1 there", "=server 1 there. job/a was started in /there"),
    // A command that cannot reach the Job acts on no other.
    (Control, "server 1, history 2", "has ended. For a Job on the server, add --context c"),
    (Control, "server 1, history 2, shared", "its `piecework run` has ended"),
    (Control, "server 2 there, history 1 here", "its `piecework run` has ended"),
    (Control, "server 1, own 2", "to use that directory's server, add --data-dir d"),
    (Watch, "server 1, history 2", "the last job/a is in the history"),
    (Watch, "server 1, history 2, shared", "=history 2."),
    (Watch, "server 1, run 2", "=run 2."),
    (Read, "history 1, submitted 2", "last submitted to https://other, but that Job is not on"),
    (Read, "history 1, submitted 2, down", "last submitted to https://other: unable to connect"),
    (Read, "history 3, submitted 2", "=history 3."),
    (Read, "server 3, history 1, submitted 2", "=server 3."),
    // Objects are shown from a server that has them.
    (Object, "server 1, history 2", "=server 1. The last job/a is in the history, but this looks"),
    (Object, "server 1, run 2", "=run 2."),
    (Object, "history 2", "was not found"),
    (Object, "history 2, shared", "=history 2."),
    // A server that cannot be asked stops only what could do harm.
    (Read, "history 1, down", "=history 1. warning: there may be a later job/a on the server"),
    (Outcome, "history 1, down", "cannot tell which job/a is meant: there may be a later"),
    (Purge, "history 1, down", "cannot tell"),
    (Control, "run 1, down", "=run 1."),
    (Read, "down", "unable to connect"),
    // A local run's namespace need not be written.
    (Read, "server 1, history 2 in:shop", "=history 2 in:shop."),
    (Control, "run 2 in:shop", "=run 2 in:shop."),
    (Read, "history 2 in:shop, history 1", "add -n default or -n shop"),
    (Read, "history 1 in:shop, history 2", "=history 2."),
    (Read, "server 2 in:shop, history 1 in:shop", "=server 2 in:shop."),
    (Control, "server 2 in:shop, history 1 in:shop", "add -n shop, or -n default"),
    // A scheduled command takes over a name, and a CronJob from a manifest does not.
    (Read, "server 1, server 2 schedule", "=server 2 schedule."),
    (Read, "server 2 schedule, history 1", "=server 2 schedule."),
    (Read, "server 1, server 2 schedule manifest", "=server 1."),
    (Read, "server 2 schedule manifest", "=server 2 schedule manifest."),
    (Read, "server 2, server 1 schedule", "write job/a or cronjob/a"),
    (Read, "server 1, server 1 schedule", "write job/a or cronjob/a"),
    (Read, "server 2, server 1 schedule deleted", "=server 2."),
    (Read, "server 1 schedule, history 2", "=history 2."),
    // Pods follow the same rule, and the server wins a tie.
    (Read, "server 1 pod, run 2 pod", "=run 2 pod."),
    (Read, "server 1-2 pod, history 1 pod", "=server 1-2 pod."),
];

#[test]
fn every_spelling_of_a_name_means_the_same() {
    for (access, world, expected) in TABLE {
        let is_about_jobs = !world.contains("schedule") && !world.contains("pod");
        for argument in ["a", "job/a", "a-rerun-0"].iter().take(if is_about_jobs { 3 } else { 1 }) {
            let found = decide(argument, *access, world);
            assert!(found.contains(expected), "{argument}, {access:?}, {world}: {found}");
        }
    }
}

#[test]
fn a_uid_needs_no_other_server() {
    assert_eq!(decide(UID, Outcome, "history 1 there, down"), "=history 1 there. ");
}

#[test]
fn only_the_rerun_zero_is_without_its_reruns() {
    for (argument, is_alone) in [("a", false), ("a-rerun-0", true)] {
        let answer = Answer { candidates: vec![parse_candidate("server 1")], failure: None };
        let choice = choose(&JobName::of_job(argument), Read, answer, &Places::default());
        assert_eq!(choice.unwrap().chosen.target.is_alone, is_alone);
    }
}

//! Decides which Job, schedule or Pod a name means (docs/reference/names.md).
//!
//! [`JobName`] parses it. Each place that may know it is asked once for its [`Candidate`]s, and
//! [`choose`] picks one. Commands get the [`Resolved`] result, and never look the name up again.

mod candidate;
mod choice;
mod name;
pub mod schedule;
mod search;
#[cfg(test)]
mod tests;

use piecework_client::untyped::{ApiClient, Failure};

pub use self::{
    candidate::{Candidate, Directory, Kind, Place, Resolved, is_here},
    choice::{Access, Choice, Places, choose},
    name::{JobName, parse_cron_job, parse_job},
    search::{Answer, ask_server, find_last, find_named},
};
use crate::sweep::Sweep;

/// Resolves a name among the objects and records of one server, and reports any doubt.
///
/// # Errors
///
/// Fails with a 404 if the server knows no such name. Also fails if the name is ambiguous.
pub async fn resolve(
    client: &ApiClient,
    namespace: &str,
    name: &JobName,
    access: Access,
) -> Result<Resolved, Failure> {
    choose_on_server(
        client,
        namespace,
        name,
        access,
        ask_server(client, Some(namespace), name).await,
    )
}

/// Reads the sweep that a name in a Job's options means, such as its own or that of `--after`.
///
/// # Errors
///
/// Fails like [`resolve`] and [`Sweep::open`].
pub async fn find_sweep(client: &ApiClient, namespace: &str, name: &str) -> Result<Sweep, Failure> {
    let name = JobName::of_job(name);
    let answer = search::ask(client, Some(namespace), &name, true).await;
    Sweep::open(client, &choose_on_server(client, namespace, &name, Access::Outcome, answer)?).await
}

fn choose_on_server(
    client: &ApiClient,
    namespace: &str,
    name: &JobName,
    access: Access,
    answer: Answer,
) -> Result<Resolved, Failure> {
    let places =
        Places { namespace: namespace.into(), server: "on the server".into(), ..Places::default() };
    let Choice { chosen, notes } = choose(name, access, answer, &places)?;
    notes.iter().for_each(|note| client.report(note));
    Ok(chosen.target)
}

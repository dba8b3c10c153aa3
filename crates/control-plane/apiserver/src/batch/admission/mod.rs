//! The admission plugins for piecework's annotations and for the members of a team.

pub(crate) mod accounts;
pub(crate) mod containers;
pub(crate) mod interventions;
pub(crate) mod job_account;
pub(crate) mod job_webhooks;
pub(crate) mod membership;
pub(crate) mod parent_job;
pub(crate) mod storage_budget;
pub(crate) mod submitter;
pub(crate) mod uploads;

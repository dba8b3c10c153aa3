//! Tests of the API server and the controllers, through real clients.

pub mod acceptance;
pub mod clients;
mod crash;
mod cron_jobs;
mod high_availability;
pub mod jobs;
pub mod kubectl;
mod server;
pub mod upstream;

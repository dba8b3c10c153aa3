//! Reads what the queue, the usage report and the explanations of `piecework-explain` show.

pub mod kueue;
pub mod notice_need;
pub mod queue;
pub mod usage;
pub mod why;

//! Value formats shared by all kinds: durations, names, quantities, strings and timestamps.

pub mod duration;
pub(crate) mod invalid_value;
pub mod names;
pub mod quantity;
pub mod text;
pub mod time;

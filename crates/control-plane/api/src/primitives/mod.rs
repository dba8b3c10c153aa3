//! Value formats shared by all kinds: durations, names, quantities, strings and timestamps.

pub mod duration;
pub mod names;
pub mod quantity;
pub mod text;
pub mod time;

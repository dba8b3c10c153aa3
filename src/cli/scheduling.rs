//! The values of `--scheduling-order` and `--share-half-life`.

use std::time::Duration;

use clap::ValueEnum;
use piecework_api::InvalidValue;
use piecework_cli::options::parse_duration;
use piecework_controllers::SchedulingOrder;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OrderFlag {
    Fair,
    Age,
}

impl From<OrderFlag> for SchedulingOrder {
    fn from(flag: OrderFlag) -> Self {
        match flag {
            OrderFlag::Fair => SchedulingOrder::Fair,
            OrderFlag::Age => SchedulingOrder::Age,
        }
    }
}

/// Parses the value of `--share-half-life`.
///
/// # Errors
///
/// Fails unless `text` is a positive duration.
pub fn parse_half_life(text: &str) -> Result<Duration, InvalidValue> {
    match parse_duration(text)? {
        Duration::ZERO => Err(InvalidValue::new("must be greater than zero")),
        half_life => Ok(half_life),
    }
}

//! The values of `--scheduling-order`.

use clap::ValueEnum;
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

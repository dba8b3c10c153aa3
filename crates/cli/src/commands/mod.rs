//! One module per subcommand, plus the object selection that several of them share.

pub mod apply;
pub mod delete;
pub mod describe;
pub mod get;
pub mod image;
pub mod logs;
pub mod run;
pub mod select;
pub mod wait;

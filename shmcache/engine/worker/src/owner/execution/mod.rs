//! The state of the running command.

mod aside;
pub mod expecting;
pub(super) mod operands;

//! SET and its conditions, INCREX, and writes to bitmaps, bit fields and HyperLogLogs.

pub(crate) mod assign;
pub mod bitfield;
pub mod bits;
pub(crate) mod conditions;
pub mod hyperloglog;
pub mod increx;

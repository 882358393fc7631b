//! Writes to strings that have a structure: bitmaps, bit fields and HyperLogLogs; and SET with its conditions.

pub mod bitfield;
pub mod bits;
pub mod hyperloglog;

//! The encoding of `Cache` values.

pub mod buffers;
pub mod envelopes;
pub mod seals;
pub mod unpacking;
pub mod value_packer;
pub mod value_unpacker;

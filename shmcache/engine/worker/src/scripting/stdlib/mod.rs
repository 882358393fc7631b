//! The Lua libraries that are written in Rust.

pub mod cjson;
pub mod cmsgpack;
pub mod patterns;
pub mod strings;
pub mod structs;

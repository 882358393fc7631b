//! Classes that read shared memory without a lock.

pub mod caches;
pub mod call_site;
pub mod changes;
pub mod collections;
pub mod curve;
pub mod fetcher;
pub mod key_plan;
pub mod near;
pub mod private_views;
pub mod reader;
pub mod receipts;
pub mod samples;
pub mod stream;
pub mod summary;
pub mod survey;
pub mod value_file;
pub mod views;

//! Facts about commands, and how requests and replies travel: the command table, key positions, ACLs, the planner, RESP,
//! msgpack batches and the client's side of the transports.
//!
//! Not a goal: executing a command.

pub mod acl;
pub mod bundle;
pub mod calls;
pub mod decode;
pub mod dispatch;
mod fail;
pub mod following;
pub mod hub_wire;
pub mod info;
pub mod keys;
pub mod lines;
pub mod number;
pub mod plan;
pub mod prefixes;
pub mod pushes;
mod read_order;
pub mod repeats;
pub mod reply;
pub mod reply_types;
pub mod requests;
mod resolve;
pub mod resp;
pub mod results;
pub mod rows;
pub mod scores;
pub mod sockets;
pub mod table;
pub mod zmq;

pub use fail::{unserved, Fail, Reason, Refused, ASK_OWNER, DEMOTED, REPLY_TOO_LARGE, WIDER, WRONG_SET};
pub use resolve::{resolve, unknown_command, Args};

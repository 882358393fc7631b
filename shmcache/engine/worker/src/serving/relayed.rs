//! The call of the instance's relay that comes with every write of a primary: `["apply", {"records": ...}]` (docs/internals/protocol.md). Its others are
//! rare, and the worker's.

use crate::owner::Owner;
use protocol::reply::Sink;
use rmp::decode::read_bin_len;

const CALL: &[u8] = b"\x92\xa5apply\x81\xa7records";

/// The reply, once the records are applied. None if it is another call, or one that fails: repeated, which changes nothing, it says why.
pub fn apply(call: &[u8], owner: &mut Owner) -> Option<Vec<u8>> {
    let mut records = call.strip_prefix(CALL)?;
    let bytes = read_bin_len(&mut records).ok()? as usize;
    if records.len() != bytes {
        return None;
    }
    let effective = owner.apply(records).ok()?;
    let mut reply = b"\x91\x81".to_vec();
    reply.status("effective");
    reply.int(effective as i64);
    Some(reply)
}

//! What the router refuses before it looks at a request's commands, and which requests are special. No I/O.

use super::message::Request;
use super::sessions::is_token;
use super::View;
use protocol::decode::{Batch, Decoder};
use protocol::lines::header as fields;
use protocol::number::parse_int;
use protocol::reply::Sink;
use protocol::{resolve, Args, Fail};
use shm::clock::{boot_us, monotonic_us};
use shm::layout::MAX_KEY_BYTES;
use shm::served::LEASE_UNTIL_AT;

// A plan tag, which `protocol/wire/plans.py` draws.
const MARK: u32 = 0xff << 24;
const FORWARDED: u32 = 1 << 16;
const EPOCH_AT: u32 = 17;
const EPOCHS: u32 = 127;

/// WAIT stands this close to a request's end, unless options are repeated.
const OPTIONS_BYTES: usize = 64;

/// What a request would meet.
pub struct Plan {
    /// Of the replica set, in a cluster.
    pub epoch: Option<u64>,
    /// `SlotTable.code`. With 0 the primary is not known yet, and its own router decides.
    pub table_code: u16,
    /// The table is that of a primary elsewhere.
    pub is_forwarded: bool,
    /// False if a replica has forwarded the request, and so has checked the role.
    pub is_direct: bool,
}

/// Refuse a request that its client has split by another slot map, or has sent in another epoch.
pub fn plan_refusal(tag: u32, plan: &Plan) -> Option<Fail> {
    if tag & MARK != MARK {
        return None;
    }
    let (epoch, table_code) = (tag >> EPOCH_AT & EPOCHS, tag as u16);
    if epoch != 0 && plan.epoch.is_some_and(|own| u64::from(epoch) != 1 + own % u64::from(EPOCHS)) {
        return Some(Fail::new("UNAVAILABLE", "the primary has changed; not executed"));
    }
    let fits_all = plan.table_code == 0 || epoch != 0 && table_code == 0;
    let fits = table_code == plan.table_code && (!plan.is_direct || (tag & FORWARDED != 0) == plan.is_forwarded);
    (!fits_all && !fits).then(|| Fail::new("REPLAN", "the slot map has changed; not executed"))
}

/// A write from another node counts only at the primary, and in the epoch, that it was sent to.
fn envelope_refusal(view: &View, envelope: &[u8]) -> Option<&'static str> {
    // One hop only: replicas that disagree about the primary would pass a write in circles.
    let Some(cluster) = view.cluster.as_ref().filter(|_| !view.forwards) else {
        return Some("the write was forwarded to a replica; not executed");
    };
    match envelope
        .split_first_chunk()
        .filter(|(_, term)| cluster.term.as_deref() == Some(term))
    {
        None => Some("the write was forwarded to a node that is not the primary; not executed"),
        Some((&arrive_by_us, _)) if monotonic_us() > u64::from_le_bytes(arrive_by_us) => {
            Some("the forwarded write reached the primary too late; not executed")
        }
        Some(_) => None,
    }
}

pub fn refusal(view: &View, request: &Request) -> Option<Fail> {
    let envelope = request.route.envelope().filter(|envelope| !envelope.is_empty());
    if let Some(text) = envelope.and_then(|envelope| envelope_refusal(view, envelope)) {
        return Some(Fail::new("UNAVAILABLE", text));
    }
    // Such a sender may repeat a write or take one replica set's keys for all, and would get wrong results.
    let tag = fields::epoch(&request.header);
    if tag != 0 && request.flags() & fields::CONTROL == 0 && !is_token(&request.route.client) {
        let text = "the header's epoch must be 0 outside a session. If this is a shmcache client, upgrade it";
        return Some(Fail::new("RELEASE", text));
    }
    let is_forwarded = view.forwards && request.may_write();
    let plan = Plan {
        epoch: view.cluster.as_ref().map(|cluster| cluster.epoch),
        // Python compares the primary's table when it sends the write.
        table_code: if is_forwarded { 0 } else { view.table_code },
        is_forwarded,
        is_direct: request.route.hops.is_empty(),
    };
    plan_refusal(tag, &plan)
}

/// Control calls; in a cluster also reads without the primary lease.
pub fn needs_python(view: &View, request: &Request) -> bool {
    if request.flags() & fields::CONTROL != 0 {
        return true;
    }
    let Some(cluster) = &view.cluster else { return false };
    let lease_until_us = || cluster.region.as_ref().map_or(0, |region| region.word(LEASE_UNTIL_AT));
    request.flags() & fields::READ_ONLY != 0 && !cluster.is_replica && boot_us() >= lease_until_us()
}

/// Whether it is a LEASE or SET that may wait at its worker (docs/internals/leases.md).
pub fn is_waiter(request: &Request) -> bool {
    let (flags, payload) = (request.flags(), &*request.payload);
    let end = &payload[payload.len().saturating_sub(OPTIONS_BYTES)..];
    let may_wait = flags & (fields::TRANSACTION | fields::READ_ONLY | fields::CONTROL | fields::SCRIPTS) == 0
        && payload.len() <= 2 * MAX_KEY_BYTES
        && end.windows(4).any(|word| word.eq_ignore_ascii_case(b"WAIT"));
    may_wait && with_command(flags, payload, wait_ms).is_some_and(|ms| ms > 0)
}

/// The request that ends a waiter's wait, in case its CURVE key is revoked.
pub fn withdrawal(waiter: &Request) -> Option<Box<Request<'static>>> {
    if waiter.curve_key.is_empty() {
        return None;
    }
    let mut payload = Vec::new();
    with_command(waiter.flags(), &waiter.payload, |args| {
        payload.array(1);
        payload.array(5);
        payload.status("LEAVE");
        let words: [&[u8]; 4] = [args.get(1)?, b"0", b"HOLDER", args.get(2)?];
        words.iter().for_each(|word| payload.bytes(word));
        Some(())
    })?;
    // With the waiter's id, its reply would be taken for the waiter's.
    let mut header = fields::renumbered(waiter.header, !waiter.id());
    header[1] &= !fields::OPTIONS;
    header[16..].fill(0);
    Some(Box::new(Request {
        route: waiter.route.clone(),
        header,
        payload: payload.into(),
        curve_key: waiter.curve_key.to_vec().into(),
    }))
}

fn wait_ms(args: &Args) -> Option<i64> {
    parse_int(args[resolve(args).ok()?.option_at(args, "WAIT")?])
}

/// None unless the payload is one command.
fn with_command<T>(flags: u8, payload: &[u8], read: impl FnOnce(&Args) -> Option<T>) -> Option<T> {
    let mut decoder = Decoder { data: payload, at: 0 };
    if flags & fields::OPTIONS != 0 {
        decoder.value().ok()?;
    }
    let batch = Batch::parse(&payload[decoder.at..], false)
        .ok()
        .filter(|batch| batch.count() == 1)?;
    let args = batch.args(0);
    read(&args)
}

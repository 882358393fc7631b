//! OBJECT: what is known of a key beside its value. It is no access: the key gets no younger by it.

use super::subcommand::{subcommand, Form};
use crate::owner::collections::large::Opened;
use crate::owner::{Entry, Owner};
use protocol::number::parse_int;
use protocol::reply::Sink;
use protocol::{Args, Fail};
use shm::layout::policy::Policy;
use shm::layout::roots::root_id;
use shm::layout::Kind;

const FORMS: &[Form] = &[("encoding", 3..=3), ("refcount", 3..=3), ("idletime", 3..=3), ("freq", 3..=3)];

/// Longest text that Redis keeps in one piece with its header.
const EMBEDDED_BYTES_MAX: usize = 44;

pub fn run(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let Some(word) = subcommand("OBJECT", FORMS, args, out)? else {
        return Ok(());
    };
    let Some(entry) = owner.lookup(args[2]) else {
        out.nil();
        return Ok(());
    };
    match word {
        "encoding" => out.bytes(encoding(owner, args[2], &entry).as_bytes()),
        "refcount" => out.int(1),
        "idletime" => out.int(idle_seconds(owner, &entry)?),
        _ => out.int(frequency(owner, &entry)?),
    }
    Ok(())
}

/// As Redis would say of the value. A kind with several forms gets an arm here.
fn encoding(owner: &mut Owner, key: &[u8], entry: &Entry) -> &'static str {
    match Kind::from_code(entry.meta.kind_code()) {
        Some(Kind::String) => string_encoding(owner.value(entry)),
        // As Redis 7.2 says it; 7.0 calls every list a quicklist.
        Some(Kind::List) if root_id(owner.value(entry)).is_none() => "listpack",
        Some(Kind::List) => "quicklist",
        Some(Kind::Hash) if is_listpack(owner, entry) => "listpack",
        Some(Kind::Hash) => "hashtable",
        Some(Kind::Zset) if is_listpack(owner, entry) => "listpack",
        Some(Kind::Zset) => "skiplist",
        Some(Kind::Set) => set_encoding(owner, key, entry),
        Some(kind) => kind.name(),
        None => "unknown",
    }
}

/// Redis has no rule by total size.
fn is_listpack(owner: &Owner, entry: &Entry) -> bool {
    root_id(owner.value(entry)).is_none() && !owner.is_compact_by_size(entry.meta.kind(), owner.small(entry))
}

/// Most members of a set that Redis keeps as sorted integers.
const INTSET_MAX: usize = 512;

fn set_encoding(owner: &mut Owner, key: &[u8], entry: &Entry) -> &'static str {
    match owner.opened(key, Kind::Set, *entry) {
        Opened::Large(large) if owner.length(&large) > INTSET_MAX => "hashtable",
        Opened::Large(large) => {
            let mut items = owner.items(&large).all();
            let integers = items.all(|item| parse_int(item.name).is_some());
            if integers {
                "intset"
            } else {
                "hashtable"
            }
        }
        _ if owner.small(entry).strings().all(|member| parse_int(member).is_some()) => "intset",
        _ if is_listpack(owner, entry) => "listpack",
        _ => "hashtable",
    }
}

fn string_encoding(value: &[u8]) -> &'static str {
    if parse_int(value).is_some() {
        "int"
    } else if value.len() <= EMBEDDED_BYTES_MAX {
        "embstr"
    } else {
        "raw"
    }
}

fn counts_accesses(owner: &Owner) -> bool {
    matches!(owner.policy(), Policy::AllKeysLfu | Policy::VolatileLfu)
}

fn idle_seconds(owner: &Owner, entry: &Entry) -> Result<i64, Fail> {
    if counts_accesses(owner) {
        return Err(Fail::err("An LFU maxmemory policy is selected, idle time not tracked."));
    }
    Ok((owner.now_ms.saturating_sub(owner.used_until_ms(entry)) / 1000) as i64)
}

fn frequency(owner: &Owner, entry: &Entry) -> Result<i64, Fail> {
    let untracked = || Fail::err("An LFU maxmemory policy is not selected, access frequency not tracked.");
    owner.frequency(entry).map(i64::from).ok_or_else(untracked)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodings_are_those_of_redis() {
        for (value, expected) in [
            (&b"12"[..], "int"),
            (b"-9223372036854775808", "int"),
            (b"9223372036854775808", "embstr"),
            (b"012", "embstr"),
            (b"", "embstr"),
            (&[b'x'; 44], "embstr"),
            (&[b'x'; 45], "raw"),
        ] {
            assert_eq!(string_encoding(value), expected);
        }
    }
}

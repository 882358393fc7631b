//! How an active-active peer invalidates keys that it has evicted, and that other peers still have (docs/internals/peers.md).

use crate::index::Found;
use crate::owner::Owner;
use protocol::number::parse_int;
use protocol::table::{Command, Spec};
use protocol::{Args, Fail};
use reads::reserved::is_lock;
use reads::scan::is_wanted;
use shm::events::{event, MISSED};
use shm::layout::{Kind, Meta, Origin};
use shm::log::pattern_deletion::{Pattern, PatternDeletion};
use shm::log::{Body, Effect, Record};
use shm::parts::is_storable;
use shm::slots::{in_scope, slot_of, SlotSet};
use shm::{databases, glob};
use std::time::Duration;

const DEL: u8 = event("del");
/// A transaction's FLUSHDB is backdated by this much for other peers, so that it spares the transaction's later writes despite
/// clock skew.
const OTHER_SHARDS_LAG_MS: u64 = 1_000;

impl Owner {
    /// Execute PEERDEL: log a deletion by pattern for the other peers.
    pub(crate) fn delete_at_peers(&mut self, args: &Args) -> Result<(), Fail> {
        let (mut is_for_strings, mut exceptions, mut options) = (false, Vec::new(), &args[2..]);
        while let [name, rest @ ..] = options {
            options = match rest {
                [glob, length, rest @ ..] if name.eq_ignore_ascii_case(b"EXCEPT") => {
                    let value_bytes = parse_int(length).and_then(|length| length.try_into().ok());
                    let value_bytes = value_bytes.ok_or(Fail::err("the length after EXCEPT must be 0 to 4294967295"))?;
                    exceptions.push(Pattern { glob, value_bytes });
                    rest
                }
                _ if name.eq_ignore_ascii_case(b"STRINGS") => {
                    is_for_strings = true;
                    rest
                }
                _ => return Err(Fail::syntax()),
            };
        }
        if self.is_active_active() {
            let slots = self.slots.owned.clone().unwrap_or_else(|| SlotSet::of_scope(&[]));
            let deletion = PatternDeletion {
                scope: slots.bytes(),
                is_for_strings,
                glob: args[1],
                exceptions,
            };
            if deletion.value().len() > self.log.max_value_bytes() {
                return Err(Fail::err("the patterns do not fit into a record of the write log"));
            }
            let origin = self.next_origin();
            self.log_pattern_deletion(deletion, origin);
        }
        Ok(())
    }

    /// Have the other peers empty a database. FLUSHDB and SWAPDB themselves log only the keys that this instance has.
    pub(in crate::owner) fn empty_at_peers(&mut self, database: u8, scope: &[u8], stamp: u64) {
        let (slots, glob) = (SlotSet::of_scope(scope), [&databases::prefix(database)[..], b"*"].concat());
        let deletion = PatternDeletion {
            scope: slots.bytes(),
            is_for_strings: false,
            glob: &glob,
            exceptions: Vec::new(),
        };
        self.log_pattern_deletion(
            deletion,
            Origin {
                stamp,
                node: self.node(),
            },
        );
    }

    /// As `empty_at_peers` for all slots, once the open transaction has committed.
    pub(crate) fn empty_at_peers_later(&mut self, databases: impl IntoIterator<Item = u8>) {
        let (stamp, is_peer) = (self.now_ms.saturating_sub(OTHER_SHARDS_LAG_MS) << 16, self.is_active_active());
        if let Some(group) = self.group.as_mut().filter(|_| is_peer) {
            for database in databases {
                group.emptied.retain(|emptied| emptied.0 != database);
                group.emptied.push((database, stamp));
            }
        }
    }

    fn log_pattern_deletion(&mut self, deletion: PatternDeletion, origin: Origin) {
        // A peer that misses the record loses these keys in its full sync.
        self.note_forgotten(self.coming_origin().stamp);
        self.stage_body(&Body::PatternDeletion(deletion), origin, false);
        self.log.commit();
        self.applied();
    }

    /// Execute another peer's pattern deletion, from bucket `cursor` on. Returns the next cursor, which is 0 at the end.
    pub fn delete_by_pattern(&mut self, record: &Record, cursor: u64, budget: Duration) -> u64 {
        // A replica gets the single deletions from its primary.
        let (Body::PatternDeletion(deletion), true) = (record.body(), self.is_active_active()) else {
            return 0;
        };
        self.set_time();
        self.note_stamp(record.stamp);
        self.note_forgotten(record.stamp);
        // With this node's number, the deletions also reach the sender, which may have got these writes only after its own scan.
        let origin = Origin {
            stamp: record.stamp,
            node: self.node(),
        };
        let has_kind = |meta: Meta| !meta.is_part() && (!deletion.is_for_strings || meta.kind() == Kind::String);
        let next = self.walk_buckets(cursor, budget, |owner, bucket| {
            for word in owner.words_where(bucket, &[], has_kind) {
                let key = owner.key_at(word.offset());
                if !is_wanted(key, Some(deletion.glob)) || !in_scope(deletion.scope, slot_of(key)) {
                    continue;
                }
                let Some(found) = owner.found_word(bucket, word) else {
                    continue;
                };
                let is_spared = |exception: &Pattern| {
                    glob::matches(exception.glob, databases::bare(key))
                        && [0, owner.value(&found.into()).len()].contains(&(exception.value_bytes as usize))
                };
                let stamp = owner.map.stamp(found.offset);
                let is_spared_lock = deletion.is_for_strings && is_lock(key, owner.value(&found.into()), stamp);
                // All peers evict a large collection together, so the sender deletes those by name.
                if stamp < record.stamp
                    && !is_spared_lock
                    && !owner.is_large_root(&found)
                    && !deletion.exceptions.iter().any(is_spared)
                {
                    owner.with_event(DEL, |owner| owner.erase_as(&found, Effect::Delete, origin, true));
                }
            }
        });
        self.publish_gauges();
        next
    }

    /// A write command has changed nothing. If that may be because its key was evicted here, have the other peers evict it too.
    #[cold]
    pub(crate) fn invalidate_missed(&mut self, spec: &Spec, args: &Args) {
        if !outdates_its_key(spec.command) {
            return;
        }
        let (key, hash) = (args[1], self.index.hash(args[1]));
        let Some(origin) = self
            .after_evicted(hash)
            .filter(|_| self.owns_slot(slot_of(key)) && is_storable(key))
        else {
            return;
        };
        // An older tombstone says nothing about a later version.
        let is_outdated =
            |found: Found| found.meta.is_tombstone() && found.meta.value_bytes() == 0 && self.origin_of(&found) < origin;
        if self.pending_write(hash, key).is_some() || !self.index.find(&self.map, hash, key).is_none_or(is_outdated) {
            return;
        }
        self.note_stamp(origin.stamp);
        // A peer that misses the record loses the key in its full sync.
        self.note_forgotten(self.coming_origin().stamp);
        // It leaves no tombstone, which would keep out the keys that the other peers may not evict.
        self.with_event(MISSED, |owner| {
            if owner.in_group() {
                return owner.pend(key, None, origin, Effect::Delete);
            }
            owner.stage_delete(key, Effect::Delete, origin, false);
            owner.log.commit();
            owner.applied();
        });
    }
}

/// Whether the command changes an existing key's contents or shortens its TTL, but does not create a missing key. Pops are
/// excluded: an empty one changes nothing.
fn outdates_its_key(command: Command) -> bool {
    use Command::*;
    let of_keys = matches!(
        command,
        Delex | Delifeq | Expire | Expireat | Move | Pexpire | Pexpireat | Set
    );
    let of_hashes = matches!(command, Hdel | Hexpire | Hexpireat | Hgetdel | Hpexpire | Hpexpireat | Hsetex);
    let of_lists = matches!(command, Linsert | Lpushx | Lrem | Ltrim | Rpushx);
    let of_sets = matches!(
        command,
        Geoadd | Smove | Srem | Zadd | Zrem | Zremrangebylex | Zremrangebyrank | Zremrangebyscore
    );
    of_keys || of_hashes || of_lists || of_sets
}

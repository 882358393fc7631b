//! Whether commands may be sent again when their outcome is unknown.

use crate::keys::{Words, SET_OPTIONS};
use crate::rows::Row;
use crate::table::{self, Command, Spec};
use std::collections::HashSet;

#[derive(Default)]
struct Keys {
    named: HashSet<Vec<u8>>,
    has_all: bool,
}

impl Keys {
    fn is_empty(&self) -> bool {
        !self.has_all && self.named.is_empty()
    }

    fn meet(&self, other: &Keys) -> bool {
        !self.is_empty() && !other.is_empty() && (self.has_all || other.has_all || !self.named.is_disjoint(&other.named))
    }

    fn add(&mut self, other: &Keys) {
        self.has_all |= other.has_all;
        self.named.extend(other.named.iter().cloned());
    }
}

/// Not with a condition: the second copy would report that it is false.
fn is_repeatable(spec: &Spec, args: &impl Words) -> bool {
    const CONDITIONS: [&str; 8] = ["NX", "XX", "GET", "IFSTAMP", "IFEQ", "IFNE", "IFDEQ", "IFDNE"];
    match spec.command {
        // With WAIT the value names the holder, so the worker recognises a repetition.
        Command::Set => !SET_OPTIONS.has_any(args, &CONDITIONS) || spec.option_at(args, "WAIT").is_some(),
        // A fourth word is a condition, or makes FLUSHDB SWEEP swap two databases.
        Command::Expireat | Command::Pexpireat | Command::Flushdb => args.count() < 4,
        _ => spec.flags & (table::WRITE | table::IDEMPOTENT) != table::WRITE,
    }
}

/// Each command must be repeatable, and none may depend on what the first copy of the commands has changed.
pub fn are_repeatable(commands: &[impl Words]) -> bool {
    // No later command may write what was `read`, and no command at all the `sources` of a write.
    let [mut read, mut sources, mut written] = <[Keys; 3]>::default();
    for args in commands {
        let Some(row) = Row::named(args) else { return false };
        let spec = args.word(0, table::find).flatten();
        if !spec.map_or(row.is_repeatable, |spec| is_repeatable(spec, args)) {
            return false;
        }
        let Some(spec) = spec else {
            // A read-only script may read keys that it has not declared.
            read.has_all |= row.rule.numkeys != 0;
            continue;
        };
        let (mut own, writes) = (Keys::default(), spec.flags & table::WRITE != 0);
        own.has_all = spec.flags & table::ALL_SHARDS != 0 || row.rule.patterns(args).next().is_some();
        for (at, key_use) in row.key_uses(args) {
            let keys = if writes && key_use.starts_with("RO") {
                &mut sources
            } else {
                &mut own
            };
            match args.word(at, <[u8]>::to_vec) {
                Some(key) => _ = keys.named.insert(key),
                None => keys.has_all = true,
            }
        }
        if writes {
            if own.meet(&read) {
                return false;
            }
            written.add(&own);
        }
        // These writes take effect only if their key exists.
        if !writes || matches!(spec.command, Command::Expireat | Command::Pexpireat | Command::Lset) {
            read.add(&own);
        }
        // Another client may change the checked key between the copies, so the second could abort after the first has run.
        sources.has_all |= spec.command == Command::Checkstamp;
    }
    !sources.meet(&written)
}

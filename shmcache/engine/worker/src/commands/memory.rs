//! MEMORY USAGE: what a key takes.

use crate::owner::collections::large::Opened;
use crate::owner::Owner;
use protocol::number::int_arg;
use protocol::reply::Sink;
use protocol::{Args, Fail};
use shm::layout::classes::{entry_footprint, COLLECTION_BYTES};
use shm::layout::{Kind, Meta, Offset, WORD};
use shm::parts::CollectionId;
use shm::tree::{Head, HEAD_KEY_BYTES};

pub fn run(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    if !args[1].eq_ignore_ascii_case(b"usage") {
        let shown = String::from_utf8_lossy(&args[1][..args[1].len().min(128)]);
        return Err(Fail::err(format!("unknown subcommand '{shown}'. Try MEMORY HELP.")));
    }
    if args.len() < 3 {
        return Err(Fail::arity("memory|usage"));
    }
    // The size is exact, so SAMPLES is only checked.
    let mut options = args[3..].iter();
    while let Some(option) = options.next() {
        let value = options
            .next()
            .filter(|_| option.eq_ignore_ascii_case(b"samples"))
            .ok_or_else(Fail::syntax)?;
        usize::try_from(int_arg(value)?).map_err(|_| Fail::syntax())?;
    }
    let Some(entry) = owner.lookup(args[2]) else {
        out.nil();
        return Ok(());
    };
    let kind = entry.meta.kind();
    let mut bytes = owner.footprint(entry.offset);
    if kind.is_collection()
        && let Opened::Large(large) = owner.opened(args[2], kind, entry)
    {
        bytes += owner.bytes_below_root(large.collection(), kind);
    }
    out.int(bytes as i64);
    Ok(())
}

impl Owner {
    /// Bytes and elements of the large collection with this id.
    pub fn collection_size(&self, id: CollectionId) -> Option<(u64, usize)> {
        let (root, _) = self.collection(id)?;
        let kind = self.meta_of(root).kind();
        Some((self.footprint(root) + self.bytes_below_root(id, kind), self.head(id, kind).tops[0].count() as usize))
    }

    fn bytes_below_root(&self, id: CollectionId, kind: Kind) -> u64 {
        let head = self.head(id, kind);
        let meta = Meta::of_head(HEAD_KEY_BYTES, Head::BYTES, head.tops[0].expiry() != 0);
        COLLECTION_BYTES + entry_footprint(meta.entry_bytes()) + WORD + head.bytes
    }

    /// Bytes that an entry takes in the heap and in the index.
    fn footprint(&self, offset: Offset) -> u64 {
        let meta: Meta = self.meta_of(offset);
        self.entry_taken_bytes(offset, meta) + WORD
    }
}

//! MEMORY USAGE: what a key takes.

use crate::owner::collections::large::Opened;
use crate::owner::collections::order::{Item, Order};
use crate::owner::collections::stream::STATE;
use crate::owner::Owner;
use protocol::number::int_arg;
use protocol::reply::Sink;
use protocol::{Args, Fail};
use shm::layout::classes::{COLLECTION_BYTES, ITEM_BYTES};
use shm::layout::{Kind, Meta, Offset, WORD};
use shm::parts::CollectionId;

/// Parts that are looked at if nobody says how many.
const SAMPLES: usize = 5;

pub fn run(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    if !args[1].eq_ignore_ascii_case(b"usage") {
        let shown = String::from_utf8_lossy(&args[1][..args[1].len().min(128)]);
        return Err(Fail::err(format!("unknown subcommand '{shown}'. Try MEMORY HELP.")));
    }
    if args.len() < 3 {
        return Err(Fail::arity("memory|usage"));
    }
    let mut samples = SAMPLES;
    let mut options = args[3..].iter();
    while let Some(option) = options.next() {
        let value = options
            .next()
            .filter(|_| option.eq_ignore_ascii_case(b"samples"))
            .ok_or_else(Fail::syntax)?;
        samples = match usize::try_from(int_arg(value)?).map_err(|_| Fail::syntax())? {
            0 => usize::MAX,
            some => some,
        };
    }
    let Some(entry) = owner.lookup(args[2]) else {
        out.nil();
        return Ok(());
    };
    let kind = entry.meta.kind();
    let mut bytes = owner.footprint(entry.offset);
    if kind.is_collection() {
        if let Opened::Large(large) = owner.opened(args[2], kind, entry) {
            let length = owner.length(&large);
            bytes += parts_bytes(owner, owner.known_order(&large), length, samples);
        }
    }
    out.int(bytes as i64);
    Ok(())
}

/// Exact if there are as many samples as elements, else the mean of the samples' elements times their number. Samples lie at even distances.
fn parts_bytes(owner: &Owner, order: Order, length: usize, samples: usize) -> u64 {
    let bytes = |item: Item| owner.footprint(Offset(item.at())) + ITEM_BYTES;
    if samples >= length {
        return COLLECTION_BYTES + order.iter().map(bytes).sum::<u64>();
    }
    let sampled = (0..samples).filter_map(|number| {
        let rank = number as u128 * length as u128 / samples as u128;
        order.get(order.at_rank(rank as usize))
    });
    let mean = sampled.map(|item| bytes(item) as f64 / item.elements() as f64).sum::<f64>() / samples as f64;
    COLLECTION_BYTES + (mean * length as f64) as u64
}

impl Owner {
    /// Bytes and elements of the large collection with this id.
    pub fn collection_size(&self, id: CollectionId, samples: usize) -> Option<(u64, usize)> {
        let (root, _, order) = self.collection(id)?;
        let elements = match self.meta_of(root).kind() {
            Kind::Stream => order.rank(order.first_not(|item| self.item_name(*item) < STATE)),
            _ => order.len(),
        };
        Some((self.footprint(root) + parts_bytes(self, order, order.len(), samples), elements))
    }

    /// Bytes that an entry takes in the heap and in the index.
    fn footprint(&self, offset: Offset) -> u64 {
        let meta: Meta = self.meta_of(offset);
        self.entry_taken_bytes(offset, meta) + WORD
    }
}

//! The copy of a retired region by address ranges, each of which is released afterwards (`shard_mover.py`).
//!
//! A range has the entries and leaves that begin in it. Heads and branches lead to leaves in every range, so their memory stays
//! until the whole shard is copied. It may hold the start of an entry whose end was released, so `header::RELEASED_TO` records
//! the progress before each release, and a copy that resumes after a kill skips everything below it.

use super::trees::ValidatedPages;
use super::{ShardReader, Unread};
use crate::layout::{header, PAGE_BYTES};
use crate::memory::OwnerMap;
use crate::tree::{formats_of, Buffers, Node, Pages, Slot, Torn, View, LEVELS_MAX};
use std::collections::BTreeSet;

/// This bit tells the progress from the heartbeat that the word held before.
const IS_PROGRESS: u64 = 1 << 63;

fn released_to(word: u64) -> u64 {
    word.saturating_sub(IS_PROGRESS)
}

/// Record that everything which begins below `end` has been copied. Call this before releasing that memory.
pub fn note_copied(map: &mut OwnerMap, end: u64) {
    let end = end.max(released_to(map.load(header::RELEASED_TO)));
    map.publish(header::RELEASED_TO, IS_PROGRESS | end);
}

/// Call `take` with every slot in key order, and with its page unless the parent shows that it is a leaf, which may be released.
pub(super) fn each_link(view: &View<impl Pages>, mut take: impl FnMut(Slot, Option<Node>)) -> Result<(), Torn> {
    let mut open = vec![(view.top, LEVELS_MAX)];
    while let Some((slot, above)) = open.pop().filter(|(slot, _)| !slot.is_empty()) {
        let node = (!slot.is_single() && above > 1).then(|| view.node(slot, above)).transpose()?;
        take(slot, node);
        if let Some(branch) = node.filter(|node| node.level > 0) {
            open.extend(
                (0..branch.slots())
                    .rev()
                    .map(|number| (view.slot(branch, number), branch.level)),
            );
        }
    }
    Ok(())
}

impl ShardReader {
    /// Everything that begins below this position has been copied out of this retired region.
    pub(crate) fn released_to(&self) -> u64 {
        released_to(self.header(header::RELEASED_TO))
    }

    /// The numbers of the memory pages that a copy needs to find the leaves of all trees. The region must have no writer.
    pub fn kept_pages(&self) -> Result<BTreeSet<u64>, Unread> {
        let (mut kept, mut buffers) = (BTreeSet::new(), Buffers::default());
        let mut keep = |start: u64, end: u64| kept.extend(start / PAGE_BYTES..end.div_ceil(PAGE_BYTES));
        self.each_head(|pages: &ValidatedPages, glimpse, head| {
            keep(glimpse.offset.at(), glimpse.offset.at() + glimpse.meta.entry_bytes());
            for (top, format) in head.tops.into_iter().zip(formats_of(head.kind)) {
                let buffers = &mut buffers;
                each_link(
                    &View {
                        pages,
                        format,
                        top,
                        buffers,
                    },
                    |_, node| match node {
                        Some(node) if node.level > 0 => keep(node.at, node.slot_at(node.slots())),
                        Some(node) => keep(node.at, node.body_at()),
                        None => (),
                    },
                )?;
            }
            Ok(())
        })?;
        Ok(kept)
    }
}

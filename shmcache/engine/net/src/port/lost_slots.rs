//! What clients are told when a slot move takes slots from this node (docs/internals/slot-moves.md).

use super::{Io, Redirects};
use shm::layout::SLOT_COUNT;
use shm::slots::slot_of;

impl Io {
    /// The options have been replaced, and `former` were their redirects.
    pub fn follow_slots(&mut self, former: &Redirects) {
        let Some(now) = self.cx.options.redirects.clone() else {
            return;
        };
        let has_lost =
            |has: fn(&Redirects, u16) -> bool| (0..SLOT_COUNT as u16).any(|slot| has(former, slot) && !has(&now, slot));
        // Already at the start of the cutover, because the target may take writes before this node hears of its end.
        if has_lost(Redirects::is_served) {
            self.cx.changes.invalidate_where(|key| !now.is_served(slot_of(key)));
        }
        if has_lost(Redirects::is_own) {
            for connection in self.connections.values_mut() {
                connection.leave_shard_channels(&mut self.cx, |channel| !now.is_own(slot_of(channel)));
            }
        }
    }
}

//! The state of the running command.

mod aside;
pub(super) mod needed;
mod operands;
pub mod prefetching;

use super::Owner;
use protocol::reply::ReplyRoom;

#[derive(Default)]
pub(super) struct Execution {
    is_asked: bool,
    in_script: bool,
    /// Whether the running script declares `allow-oom`; None if it declares no flags.
    script_allows_oom: Option<bool>,
    gathers: bool,
    is_committing: bool,
    event: u8,
    reply_room: ReplyRoom,
    needed: needed::Needed,
    operands: operands::Operands,
}

impl Owner {
    /// What the log calls the changes of the running command.
    #[inline]
    pub(crate) fn event(&self) -> u8 {
        self.execution.event
    }

    #[inline]
    pub(crate) fn set_event(&mut self, event: u8) {
        self.execution.event = event;
    }

    /// For the running command. A write checks it before it changes anything.
    #[inline]
    pub(crate) fn reply_room(&self) -> ReplyRoom {
        self.execution.reply_room
    }

    #[inline(always)]
    pub(crate) fn with_reply_room<T>(&mut self, room: ReplyRoom, work: impl FnOnce(&mut Owner) -> T) -> T {
        let outer = std::mem::replace(&mut self.execution.reply_room, room);
        let result = work(self);
        self.execution.reply_room = outer;
        result
    }

    /// See `log::RUNNING`.
    #[inline]
    pub(crate) fn note_running(&mut self, request: u64) {
        self.log.map().store(shm::layout::log::RUNNING, request);
    }

    /// Log the changes of `work` under another event.
    #[inline]
    pub(super) fn with_event<T>(&mut self, event: u8, work: impl FnOnce(&mut Owner) -> T) -> T {
        let outer = std::mem::replace(&mut self.execution.event, event);
        let result = work(self);
        self.execution.event = outer;
        result
    }

    /// Whether the open group is part of another worker's transaction.
    #[inline]
    pub(crate) fn is_asked(&self) -> bool {
        self.execution.is_asked
    }

    /// Returns the previous value.
    #[inline]
    pub fn set_asked(&mut self, is_asked: bool) -> bool {
        std::mem::replace(&mut self.execution.is_asked, is_asked)
    }

    /// Whether the open group has copies of other shards' keys.
    #[inline]
    pub(crate) fn gathers(&self) -> bool {
        self.execution.gathers
    }

    pub(crate) fn set_gathering(&mut self, gathers: bool) {
        self.execution.gathers = gathers;
    }

    /// Whether a group is being linked.
    #[inline]
    pub(super) fn is_committing(&self) -> bool {
        self.execution.is_committing
    }

    #[inline]
    pub(super) fn set_committing(&mut self, is_committing: bool) {
        self.execution.is_committing = is_committing;
    }

    #[inline]
    pub(crate) fn in_script(&self) -> bool {
        self.execution.in_script
    }

    pub(crate) fn begin_script(&mut self, allows_oom: Option<bool>) {
        (self.execution.in_script, self.execution.script_allows_oom) = (true, allows_oom);
    }

    pub(crate) fn end_script(&mut self) {
        self.execution.in_script = false;
    }

    /// As in Redis, the memory limit does not interrupt a script without flags after its first write.
    #[inline]
    pub(super) fn script_may_exceed_limit(&self) -> bool {
        self.in_script() && self.execution.script_allows_oom.unwrap_or_else(|| self.has_written())
    }
}

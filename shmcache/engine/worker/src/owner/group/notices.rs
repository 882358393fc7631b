//! The keyspace events of writes that a group does not log, because it writes their keys again (`Body::Notice`).

use super::Group;
use crate::owner::overlay::Pending;
use crate::owner::Owner;
use shm::events::event;
use shm::layout::Origin;
use shm::log::annex::MAX_GROUP_BYTES;
use shm::log::body::{special_bytes, EVENTS_TAILER};
use shm::log::{Body, Effect, Record};
use shm::parts::is_part_key;
use smallvec::SmallVec;

const SET: u8 = event("set");

pub struct Notice {
    key: SmallVec<u8, 32>,
    pub origin: Origin,
    effect: Effect,
    event: u8,
    created: bool,
    deadline: u64,
}

#[derive(Default)]
pub struct Notices {
    list: Vec<Notice>,
    /// Of their records. Beyond `MAX_GROUP_BYTES` the commit fails, so the list stops growing.
    pub bytes: u64,
    /// Writes up to this stamp are those of earlier commands.
    pub command_start: u64,
    are_wanted: Option<bool>,
}

impl Notices {
    fn push(&mut self, notice: Notice) {
        self.bytes += special_bytes(&notice.key);
        if self.bytes <= MAX_GROUP_BYTES {
            self.list.push(notice);
        }
    }

    pub fn savepoint(&self) -> (usize, u64) {
        (self.list.len(), self.bytes)
    }

    pub fn roll_back(&mut self, (count, bytes): (usize, u64)) {
        self.list.truncate(count);
        self.bytes = bytes;
    }

    /// These and `more`, in the order of their stamps.
    pub fn sorted_with<'a>(&'a self, more: &'a [Notice]) -> Vec<&'a Notice> {
        let mut all: Vec<&Notice> = self.list.iter().chain(more).collect();
        all.sort_by_key(|notice| notice.origin);
        all
    }
}

impl Owner {
    /// Whether keyspace notifications are on. Only records cause them, so a command then also logs a write that changes nothing.
    #[inline]
    pub(crate) fn notifies(&self) -> bool {
        self.log.has_tailer(EVENTS_TAILER)
    }

    /// Another command begins, perhaps within a group.
    #[inline]
    pub(crate) fn next_command(&mut self) {
        if let Some(group) = &mut self.group {
            group.notices.command_start = self.last_stamp;
        }
    }

    /// Whether the key exists before a write, as the group's events tell it.
    pub(super) fn existed_before(&self, key: &[u8], write: &Pending) -> bool {
        let is_linked = || self.is_there(self.index.find(&self.map, self.index.hash(key), key).as_ref());
        write.announced.or(write.existed).unwrap_or_else(is_linked)
    }

    /// The notice of the group's write at this position. None if it has no event.
    fn notice_of(&self, group: &Group, at: usize) -> Option<Notice> {
        let (key, write) = (group.overlay.key(at), &group.overlay.writes[at].pending);
        if is_part_key(key) || write.effect == Effect::Patch && write.event == 0 {
            return None;
        }
        let existed = self.existed_before(key, write);
        (existed || write.offset.is_some()).then(|| Notice {
            key: key.into(),
            origin: write.origin,
            effect: write.effect,
            event: write.event,
            created: !existed,
            deadline: write
                .offset
                .map_or(0, |offset| self.map.deadline(offset, self.map.meta(offset))),
        })
    }

    /// Keep the event of the write at this position, which is about to be replaced. Returns `announced` for its successor.
    pub(super) fn keep_event(&mut self, at: usize) -> Option<bool> {
        let are_wanted = &mut self.group.as_mut()?.notices.are_wanted;
        let is_wanted = *are_wanted.get_or_insert_with(|| self.log.has_tailer(EVENTS_TAILER));
        let group = self.group.as_ref()?;
        let write = group.overlay.writes[at].pending;
        // A command has one event for a key, except MSET, which may name it twice.
        let has_own_event = write.origin.stamp <= group.notices.command_start || write.event == SET && write.offset.is_some();
        let Some(notice) = (is_wanted && has_own_event).then(|| self.notice_of(group, at)).flatten() else {
            return write.announced;
        };
        self.group.as_mut()?.notices.push(notice);
        Some(write.offset.is_some())
    }

    /// The notices of the writes that `group.listed`, still in ascending order, leaves out. None is longer than its write's record.
    pub(super) fn unlisted_notices(&self, group: &Group) -> Vec<Notice> {
        if group.listed.len() == group.overlay.writes.len() || !self.notifies() {
            return Vec::new();
        }
        let unlisted = (0..group.overlay.writes.len()).filter(|at| group.listed.binary_search(at).is_err());
        unlisted.filter_map(|at| self.notice_of(group, at)).collect()
    }

    /// A write of the group must follow.
    pub(super) fn stage_notice(&mut self, notice: &Notice) {
        let write = Record {
            event: notice.event,
            created: notice.created,
            deadline: notice.deadline,
            ..self.record(notice.effect, notice.origin, &notice.key)
        };
        self.stage_body(&Body::Notice(write), notice.origin, true);
    }

    /// Pass another host's notice on to this log, unless the key has a newer write.
    pub(in crate::owner) fn replay_notice(&mut self, write: &Record) {
        let found = self.index.find(&self.map, self.index.hash(write.key), write.key);
        let is_new = found.is_none_or(|found| self.origin_of(&found) < write.origin());
        if let Some(group) = self.group.as_mut().filter(|_| is_new) {
            group.notices.push(Notice {
                key: write.key.into(),
                origin: write.origin(),
                effect: write.effect,
                event: write.event,
                created: write.created,
                deadline: write.deadline,
            });
        }
    }

    /// After a record was replayed into a group with notices: only the record says whether they left its key in existence.
    pub(in crate::owner) fn adopt_announced(&mut self, record: &Record) {
        let Some(Group { overlay, .. }) = self.group.as_mut().filter(|group| group.notices.bytes > 0) else {
            return;
        };
        let latest = overlay.find(self.index.hash(record.key), record.key);
        if let Some(at) = latest.filter(|&at| overlay.writes[at].pending.origin == record.origin()) {
            overlay.writes[at].pending.announced = Some(!record.created);
        }
    }
}

//! The parts of held replies that lie in other shards' logs. Their progress is read from shared memory.
//!
//! Each such log has a store of its own, whose verdicts answer the `held::Question`s of the main one.

use super::held::{Body, Held, HeldReplies, Progress};
use super::{Lines, Route};
use crate::owner::Owner;
use shm::acks::ALL_WORKERS;
use shm::disk::Disk;
use std::collections::BTreeMap;
use std::path::PathBuf;

#[derive(Default)]
pub struct OtherLogs {
    /// Of the persistence region, which may appear at any time.
    pub disk_path: PathBuf,
    disk: Option<Disk>,
    parts: BTreeMap<u16, HeldReplies>,
}

impl Lines {
    /// `own`: the progress of this shard's log.
    pub(super) fn settle_parts(&mut self, own: &Progress, now_us: u64, owner: &mut Owner) {
        let (others, needs_disk) = (&mut self.other_logs, self.rule.durable.is_some());
        for (id, ack, shards) in self.held.questions.drain(..) {
            for shard in shards {
                let (route, header, body) = (Route::Line(0), Default::default(), Body::Part(id));
                let part = Held {
                    route,
                    header,
                    body,
                    ack,
                    needs_disk,
                    shards: Vec::new(),
                };
                others
                    .parts
                    .entry(shard)
                    .or_default()
                    .push(part, owner.log_end_of(shard), now_us);
            }
        }
        if others.parts.is_empty() {
            return;
        }
        if needs_disk && others.disk.is_none() {
            others.disk = Disk::open_to_wait(&others.disk_path, owner.shard().1 as usize);
        }
        let (disk, acks) = (others.disk.as_ref(), self.acks.as_ref().map(|(acks, _)| acks));
        disk.inspect(|disk| disk.set_waiting(owner.own_shard(), true));
        acks.inspect(|acks| acks.request_ring(ALL_WORKERS));
        let mut progress = own.clone();
        others.parts.retain(|&shard, parts| {
            progress.durable = if needs_disk {
                disk.map_or(0, |disk| disk.durable(shard))
            } else {
                u64::MAX
            };
            progress.positions = acks.map_or(Vec::new(), |acks| acks.positions(shard.into()));
            for (verdict, part) in parts.take_due(&progress, now_us, self.held.count() == 0) {
                if let Body::Part(id) = part.body {
                    self.held.settle(id, verdict);
                }
            }
            parts.count() > 0
        });
        disk.inspect(|disk| disk.set_waiting(owner.own_shard(), !others.parts.is_empty()));
    }
}

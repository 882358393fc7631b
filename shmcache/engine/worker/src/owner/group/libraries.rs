//! The owner's part in a change of the function libraries (`shm::log::libraries`): it commits with the open group.

use crate::owner::Owner;
use protocol::Refused;
use shm::clock::now_ms;
use shm::layout::{header, Origin};
use shm::log::body::special_bytes;
use shm::log::libraries::{self, digest, Files, NONE};
use shm::log::{Body, Record};
use std::io;

struct Change {
    packed: Vec<u8>,
    origin: Origin,
    /// Unix ms, if it is a statement.
    stated_ms: Option<u64>,
}

#[derive(Default)]
pub struct Libraries {
    /// None without a server.
    files: Option<Files>,
    /// Of the open group.
    change: Option<Change>,
    /// The epoch and stamp of the last change. A relay that restarts repeats older ones.
    newest: (u32, u64),
}

impl Libraries {
    #[inline]
    pub(in crate::owner) fn is_changed(&self) -> bool {
        self.change.is_some()
    }

    /// What the open group's change takes in the log.
    pub(in crate::owner) fn bytes(&self) -> u64 {
        self.change.as_ref().map_or(0, |change| special_bytes(&change.packed))
    }
}

impl Owner {
    pub fn set_library_files(&mut self, files: Files) {
        self.libraries.files = Some(files);
    }

    pub(crate) fn library_files(&self) -> Option<&Files> {
        self.libraries.files.as_ref()
    }

    /// Complete a killed owner's change, and log libraries that an earlier release has left in the file.
    ///
    /// `is_new`: the shard was just created, so the disk has what the file has, and replicas take a full sync.
    pub fn settle_libraries(&mut self, is_new: bool) -> io::Result<()> {
        let Some(files) = self.idle_library_files() else {
            return Ok(());
        };
        let logged = self.map.load(header::LIBRARIES);
        let Some(packed) = files.read(logged)? else {
            files.discard();
            return Ok(());
        };
        if is_new || digest(&packed) == logged {
            self.note_libraries(&packed);
            return files.prepare(&packed).map(|()| files.publish(&packed));
        }
        self.state_libraries()
    }

    /// None unless this is shard 0, between two groups.
    fn idle_library_files(&self) -> Option<Files> {
        self.libraries
            .files
            .clone()
            .filter(|_| self.shard().0 == 0 && !self.in_group())
    }

    /// Log the libraries as they are, so that replicas with others get them in the log's order.
    pub fn state_libraries(&mut self) -> io::Result<()> {
        let Some(files) = self.idle_library_files() else {
            return Ok(());
        };
        let packed = files.read(self.map.load(header::LIBRARIES))?.unwrap_or(NONE.to_vec());
        // A new stamp would make these data look newer than those of other nodes.
        let origin = Origin {
            stamp: self.last_stamp,
            node: self.node(),
        };
        self.prepare_libraries(&packed, origin, Some(now_ms()))?;
        self.open_group();
        self.commit_group()
            .map_err(|refused| io::Error::other(format!("{refused:?}")))
    }

    /// Have these libraries when the open group commits.
    pub(crate) fn change_libraries(&mut self, packed: &[u8]) -> io::Result<()> {
        let origin = self.next_origin();
        self.prepare_libraries(packed, origin, None)
    }

    fn prepare_libraries(&mut self, packed: &[u8], origin: Origin, stated_ms: Option<u64>) -> io::Result<()> {
        if let Some(files) = &self.libraries.files {
            files.prepare(packed)?;
            self.libraries.change = Some(Change {
                packed: packed.to_vec(),
                origin,
                stated_ms,
            });
        }
        Ok(())
    }

    /// A primary takes no libraries from its active-active peers, or from the source of a slot move.
    #[cold]
    pub(in crate::owner) fn replay_libraries(&mut self, record: &Record, found: libraries::Libraries) -> Result<(), Refused> {
        let is_wanted = (self.is_replica() || self.is_loading()) && !record.is_move();
        let Some(files) = self.libraries.files.as_ref().filter(|_| is_wanted) else {
            return Ok(());
        };
        let (epoch, stamp) = self.libraries.newest;
        let is_known = if found.stated_ms.is_some() {
            self.libraries.newest = (0, 0);
            let own = files.read(self.map.load(header::LIBRARIES));
            !self.libraries.is_changed() && own.is_ok_and(|own| own.as_deref().unwrap_or(NONE) == found.packed)
        } else {
            epoch == self.epoch() && record.stamp <= stamp
        };
        if is_known {
            return Ok(());
        }
        // Point-in-time recovery must not take a statement for older than the records before it.
        let stamp = found.stated_ms.map_or(record.stamp, |_| self.last_stamp);
        let stated_ms = found.stated_ms.map(|time| if time == 0 { now_ms() } else { time });
        self.prepare_libraries(
            found.packed,
            Origin {
                stamp,
                node: record.node,
            },
            stated_ms,
        )
        .map_err(|_| Refused::NoSpace)
    }

    /// Encode the open group's change, if it has one.
    #[inline]
    pub(in crate::owner) fn stage_libraries(&mut self, more: bool) {
        if let Some(change) = self.libraries.change.take() {
            let (packed, stated_ms) = (&change.packed, change.stated_ms);
            self.stage_body(
                &Body::Libraries(libraries::Libraries { packed, stated_ms }),
                change.origin,
                more,
            );
            self.libraries.change = Some(change);
        }
    }

    /// After the log has the group, and before APPLIED_POSITION passes it.
    #[inline]
    pub(in crate::owner) fn publish_libraries(&mut self) {
        let Some((files, change)) = self.libraries.files.as_ref().zip(self.libraries.change.take()) else {
            return;
        };
        self.map.publish(header::LIBRARIES, digest(&change.packed));
        files.publish(&change.packed);
        if change.stated_ms.is_none() {
            self.libraries.newest = (self.epoch(), change.origin.stamp);
        }
    }

    /// After a redo, `settle_libraries` renames the file.
    pub(in crate::owner) fn note_libraries(&mut self, packed: &[u8]) {
        self.map.publish(header::LIBRARIES, digest(packed));
    }

    /// The group has ended: forget a change that was not published.
    #[inline]
    pub(crate) fn drop_libraries(&mut self) {
        if let Some((files, _)) = self.libraries.files.as_ref().zip(self.libraries.change.take()) {
            files.discard();
        }
    }
}

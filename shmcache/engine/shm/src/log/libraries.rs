//! Function libraries in the write log, and the files that hold their current state.
//!
//! A record has all libraries of the instance. Like a notice, it is the deletion of a subkey that never exists, so it is
//! routed with slot 0, and releases that do not know it find nothing to delete:
//! ```text
//! key       | PREFIX | slot 0 | collection id 0 | 0xf0 |
//! value     the libraries' texts, as a MessagePack array
//! created   set if it states the libraries, as in a snapshot, instead of changing them: then its stamp orders nothing
//! deadline  of such a statement in a log: when it was made, in Unix ms
//! ```
//! Shard 0 writes the *pending* file before it logs a record. After the commit it stores the value's digest in its header,
//! and renames that file to the *current* one. So a pending file with the header's digest is committed, and any other is not.

use super::record::{record_bytes, Effect, Record};
use super::skim::skim_all;
use crate::parts::{NAME_AT, PREFIX};
use std::fs::{self, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

pub const KEY: [u8; NAME_AT + 1] = [PREFIX[0], PREFIX[1], PREFIX[2], PREFIX[3], 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xf0];
/// An empty array.
pub const NONE: &[u8] = b"\x90";

/// Never 0, which in the header means that no libraries were logged.
pub fn digest(packed: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(packed) | 1
}

pub fn bytes(packed: &[u8]) -> u64 {
    record_bytes(KEY.len(), packed.len())
}

/// The encoded record that states these libraries.
pub fn statement(packed: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    Record {
        created: true,
        value: packed,
        ..Record::deletion(&KEY)
    }
    .encode(&mut out);
    out
}

/// Whether these records have a statement that was made after this time, whatever its stamp says.
pub fn stated_after(records: &[u8], time_ms: u64) -> bool {
    let mut found = skim_all(records).filter(|record| record.key == KEY);
    found.any(|record| Record::decode(record.bytes).is_ok_and(|(record, _)| record.deadline > time_ms))
}

impl<'a> Record<'a> {
    /// An earlier release may pass such a record on without its value. Then it is an ordinary deletion.
    #[inline]
    pub fn libraries(&self) -> Option<&'a [u8]> {
        (self.effect == Effect::Delete && self.key == KEY && !self.value.is_empty()).then_some(self.value)
    }
}

#[derive(Clone)]
pub struct Files {
    /// In the runtime directory. All workers read it.
    pub current: PathBuf,
    /// A copy in /dev/shm, because the runtime directory can be deleted while the data remain.
    pub spare: PathBuf,
    /// The group that may read them.
    pub gid: Option<u32>,
}

impl Files {
    fn pending(&self) -> PathBuf {
        self.current.with_extension("functions.pending")
    }

    fn committed(&self, logged: u64) -> Option<Vec<u8>> {
        fs::read(self.pending()).ok().filter(|packed| digest(packed) == logged)
    }

    fn read_spare(&self, logged: u64) -> Option<Vec<u8>> {
        // Any user can create a file in /dev/shm.
        fs::symlink_metadata(&self.spare)
            .ok()
            .filter(|file| file.is_file() && file.uid() == crate::system::user_id())?;
        fs::read(&self.spare)
            .ok()
            .filter(|packed| logged == 0 || digest(packed) == logged)
    }

    /// The libraries; None if the instance never had any. `logged`: the header's digest.
    pub fn read(&self, logged: u64) -> io::Result<Option<Vec<u8>>> {
        match self.committed(logged).map_or_else(|| fs::read(&self.current), Ok) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(self.read_spare(logged)),
            found => found.map(Some),
        }
    }

    fn create(&self, path: &Path, packed: &[u8]) -> io::Result<()> {
        let _ = fs::remove_file(path);
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
        let mode = if self.gid.is_some() { 0o640 } else { 0o600 };
        file.write_all(packed)
            .and_then(|()| std::os::unix::fs::fchown(&file, None, self.gid))
            .and_then(|()| file.set_permissions(Permissions::from_mode(mode)))
            .inspect_err(|_| drop(fs::remove_file(path)))
    }

    fn replace(&self, path: &Path, packed: &[u8]) -> io::Result<()> {
        let fresh = self.current.with_extension(format!("functions.{}", std::process::id()));
        self.create(&fresh, packed).and_then(|()| fs::rename(&fresh, path))
    }

    pub fn prepare(&self, packed: &[u8]) -> io::Result<()> {
        self.replace(&self.pending(), packed)
    }

    /// Make the pending file, which has these bytes, the current one. Only a deleted directory makes that fail.
    pub fn publish(&self, packed: &[u8]) {
        let _ = fs::rename(self.pending(), &self.current);
        let _ = self.create(&self.spare, packed);
    }

    pub fn discard(&self) {
        let _ = fs::remove_file(self.pending());
    }

    /// Write the current file again, after a cleaner of temporary files has deleted it.
    pub fn restore(&self, packed: &[u8]) -> io::Result<()> {
        self.replace(&self.current, packed)
    }
}

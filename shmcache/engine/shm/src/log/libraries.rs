//! Function libraries in the write log, and the files that hold their current state.
//!
//! Shard 0 writes the *pending* file before it logs a record. After the commit it stores the value's digest in its header,
//! and renames that file to the *current* one. So a pending file with the header's digest is committed, and any other is not.

use super::skim::skim_all;
use super::{Body, Record};
use std::fs::{self, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// An empty MessagePack array: no function libraries.
pub const NONE: &[u8] = b"\x90";

/// A hash of the function libraries. It is never 0, which in a shard's header means that none were logged.
pub fn digest(packed: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(packed) | 1
}

pub struct Libraries<'a> {
    /// Their texts, as a MessagePack array.
    pub packed: &'a [u8],
    /// Set if the record only repeats unchanged libraries, so its stamp is not the time of a change. The value is the record's
    /// Unix time in a log, and 0 in a snapshot.
    pub stated_ms: Option<u64>,
}

/// A record for a snapshot that restates these function libraries.
pub fn statement(packed: &[u8]) -> Vec<u8> {
    let (body, mut out) = (
        Body::Libraries(Libraries {
            packed,
            stated_ms: Some(0),
        }),
        Vec::new(),
    );
    Record::deletion(&[]).storing(&body, |record| record.encode(&mut out));
    out
}

/// Whether one of these records restates the function libraries as of a later time than this one (`Libraries::stated_ms`).
pub fn stated_after(records: &[u8], time_ms: u64) -> bool {
    skim_all(records).any(|record| matches!(record.body(), Body::Libraries(found) if found.stated_ms > Some(time_ms)))
}

#[derive(Clone)]
pub struct Files {
    /// The file in the runtime directory that all workers read.
    pub current: PathBuf,
    /// A copy in /dev/shm, because the runtime directory can be deleted while the data remain.
    pub spare: PathBuf,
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

    /// The libraries; None if the instance never had any. `logged` is the digest in the shard's header.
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

    /// Rename the pending file to `current`, and write `packed` to `spare`. Errors are ignored.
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

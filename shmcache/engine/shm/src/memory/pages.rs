//! The small regions whose layout Python defines: directory, cluster, replication, persistence.

use super::{object_bytes, object_inode, Mapping};
use crate::layout::{padded, WORD};
use crate::sync::{fence, Ordering};
use std::io;
use std::os::fd::BorrowedFd;

/// A mapping of a whole region. Every access is an atomic access to an aligned word. Stores release and loads acquire, so a
/// process that sees one store also sees the earlier stores of the same writer.
///
/// It keeps no descriptor: a program that closes all descriptors, as a daemon does, would reuse the number for another file.
pub struct Pages {
    mapping: Mapping,
    bytes: u64,
    inode: u64,
    is_writable: bool,
}

impl Pages {
    pub fn new(fd: BorrowedFd) -> io::Result<Pages> {
        Pages::map(fd, false)
    }

    pub fn map(fd: BorrowedFd, is_writable: bool) -> io::Result<Pages> {
        let bytes = object_bytes(fd)?;
        // The padding lies in the object's last page.
        let mapping = Mapping::new(fd, padded(bytes), is_writable)?;
        Ok(Pages {
            mapping,
            bytes,
            inode: object_inode(fd)?,
            is_writable,
        })
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn inode(&self) -> u64 {
        self.inode
    }

    pub fn is_writable(&self) -> bool {
        self.is_writable
    }

    /// Panics outside of the region.
    #[inline]
    pub fn word(&self, at: u64) -> u64 {
        // Rust allows only relaxed loads on read-only memory. The fence pairs with the release in `store` and `write`.
        let word = self.mapping.word(at).load(Ordering::Relaxed);
        fence(Ordering::Acquire);
        word
    }

    /// Each word of the copy is an old or a new one. Consistency across words needs a serial or a checksum.
    pub fn read(&self, at: u64, out: &mut [u8]) {
        self.mapping.copy_out(at, out);
        fence(Ordering::Acquire);
    }

    /// Panics outside of the region, or if it is read-only.
    pub fn store(&self, at: u64, value: u64) {
        assert!(self.is_writable);
        self.mapping.word(at).store(value, Ordering::Release);
    }

    /// For a word that several processes change. Panics as `store`.
    pub fn set_bits(&self, at: u64, bits: u64) {
        assert!(self.is_writable);
        self.mapping.word(at).fetch_or(bits, Ordering::Relaxed);
    }

    /// Clear these bits, and return those of them that were set. Panics as `store`.
    pub fn take_bits(&self, at: u64, bits: u64) -> u64 {
        assert!(self.is_writable);
        let word = self.mapping.word(at);
        match word.load(Ordering::Relaxed) & bits {
            0 => 0,
            _ => word.fetch_and(!bits, Ordering::Relaxed) & bits,
        }
    }

    /// One atomic write for each word, in ascending order. The other bytes of a partly covered word keep their values.
    pub fn write(&self, mut at: u64, mut data: &[u8]) {
        assert!(self.is_writable);
        while !data.is_empty() {
            let skipped = (at % WORD) as usize;
            let (part, rest) = data.split_at(data.len().min(WORD as usize - skipped));
            if let Ok(whole) = part.try_into() {
                self.store(at, u64::from_le_bytes(whole));
            } else {
                let merge = |old: u64| {
                    let mut bytes = old.to_le_bytes();
                    bytes[skipped..skipped + part.len()].copy_from_slice(part);
                    Some(u64::from_le_bytes(bytes))
                };
                let word = self.mapping.word(at - skipped as u64);
                word.try_update(Ordering::Release, Ordering::Relaxed, merge)
                    .expect("`merge` always has a result");
            }
            (at, data) = (at + part.len() as u64, rest);
        }
    }
}

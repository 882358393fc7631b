//! A copy of a part of the data region that only its owner sees. A large one is a copy-on-write mapping, so its cost
//! depends on the pages that are used, and not on its size.

use super::Mapping;
use crate::system;
use std::os::fd::{AsRawFd, BorrowedFd};

/// The part of the region must stay as it is for as long as the copy is used.
pub struct PrivateCopy(Bytes);

enum Bytes {
    Copied(Vec<u8>),
    /// The mapping begins at a page, `skipped` bytes before the copy.
    Mapped {
        mapping: Mapping,
        skipped: usize,
    },
}

impl From<&[u8]> for PrivateCopy {
    fn from(bytes: &[u8]) -> PrivateCopy {
        PrivateCopy(Bytes::Copied(bytes.to_vec()))
    }
}

impl PrivateCopy {
    /// None if the system refuses the mapping.
    pub(super) fn mapped(fd: BorrowedFd, at: u64, bytes: u64) -> Option<PrivateCopy> {
        let skipped = at % system::page_bytes();
        let (start, bytes) = ((at - skipped) as libc::off_t, skipped + bytes);
        let (protection, flags) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_NORESERVE);
        // SAFETY: a fresh mapping at an address of the kernel's choice aliases nothing.
        let base = unsafe { libc::mmap(std::ptr::null_mut(), bytes as usize, protection, flags, fd.as_raw_fd(), start) };
        let mapping = (base != libc::MAP_FAILED).then(|| Mapping {
            base: base.cast(),
            bytes,
        })?;
        Some(PrivateCopy(Bytes::Mapped {
            mapping,
            skipped: skipped as usize,
        }))
    }

    pub fn bytes(&self) -> &[u8] {
        match &self.0 {
            Bytes::Copied(bytes) => bytes,
            // SAFETY: the range is within the mapping. Only this process writes the region, and it leaves the range alone.
            Bytes::Mapped { mapping, skipped } => unsafe {
                std::slice::from_raw_parts(mapping.base.add(*skipped), mapping.bytes as usize - skipped)
            },
        }
    }

    pub fn bytes_mut(&mut self) -> &mut [u8] {
        match &mut self.0 {
            Bytes::Copied(bytes) => bytes,
            // SAFETY: as in `bytes`. Stores go to private pages.
            Bytes::Mapped { mapping, skipped } => unsafe {
                std::slice::from_raw_parts_mut(mapping.base.add(*skipped), mapping.bytes as usize - *skipped)
            },
        }
    }
}

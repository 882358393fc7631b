//! The gateway's side: it publishes the view, and writes a permit for each connection that has asked.

use crate::layout::*;
use crate::view::View;
use shm::layout::PAGE_BYTES;
use shm::memory::{commit, format_object, Pages};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub struct Issuer {
    region: Pages,
    object: OwnedFd,
    name: String,
    /// Free places that have memory. The lock also makes the header's writer the only one.
    free: Mutex<Vec<u64>>,
}

/// End all local reads under the permits of this region, whose gateway may have been killed.
pub fn revoke(object: BorrowedFd) -> io::Result<()> {
    // A region without the magic may have no memory, and a store would then be a SIGBUS on a full /dev/shm.
    let mut magic = [0; 8];
    File::from(object.try_clone_to_owned()?).read_at(&mut magic, MAGIC_AT)?;
    if u64::from_le_bytes(magic) == MAGIC && shm::memory::object_bytes(object)? == REGION_BYTES {
        let region = Pages::map(object, true)?;
        region.store(VIEW_SERIAL, region.word(VIEW_SERIAL) | 1);
    }
    Ok(())
}

impl Issuer {
    /// `object` is new, and has this name.
    pub fn create(object: OwnedFd, name: String) -> io::Result<Issuer> {
        format_object(object.as_fd(), REGION_BYTES, PAGE_BYTES)?;
        let region = Pages::map(object.as_fd(), true)?;
        region.store(TOKEN, shm::entropy::random_u64());
        region.store(CLOCKS, own_clocks());
        region.store(MAGIC_AT, MAGIC);
        Ok(Issuer {
            region,
            object,
            name,
            free: Mutex::default(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, Vec<u64>> {
        self.free.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads under the former view that are not complete are discarded. Without a view, or memory for it, no read is local.
    pub fn publish(&self, view: Option<&View>) {
        let _lock = self.lock();
        let fits = |bytes: &Vec<u8>| {
            bytes.len() as u64 <= VIEW_BYTES_MAX && commit(self.object.as_fd(), 0, VIEW + bytes.len() as u64).is_ok()
        };
        let bytes = view.map(View::encode).filter(fits).unwrap_or_default();
        let serial = self.region.word(VIEW_SERIAL) | 1;
        self.region.store(VIEW_SERIAL, serial);
        self.region.store(VIEW_BYTES, bytes.len() as u64);
        self.region.write(VIEW, &bytes);
        self.region.store(VIEW_SERIAL, serial.wrapping_add(1));
    }

    /// A permit that grants nothing yet. None if /dev/shm is full.
    pub fn issue(self: &Arc<Self>, holder: u64) -> Option<Permit> {
        let mut free = self.lock();
        if free.is_empty() {
            let first = self.region.word(PLACES);
            let end = Some(first + PAGE_BYTES / PERMIT_BYTES).filter(|&end| end <= PLACES_MAX)?;
            commit(self.object.as_fd(), permit_at(first), PAGE_BYTES).ok()?;
            self.region.store(PLACES, end);
            free.extend((first..end).rev());
        }
        let mut permit = Permit {
            issuer: self.clone(),
            place: free.pop()?,
            terms: Terms::default(),
        };
        permit.write(Terms { holder, ..permit.terms });
        Some(permit)
    }
}

/// Dropping it ends its connection's local reads.
pub struct Permit {
    issuer: Arc<Issuer>,
    place: u64,
    terms: Terms,
}

impl Permit {
    pub fn ticket(&self) -> Ticket<'_> {
        Ticket {
            region: &self.issuer.name,
            token: self.issuer.region.word(TOKEN),
            place: self.place,
            holder: self.terms.holder,
        }
    }

    pub fn terms(&self) -> &Terms {
        &self.terms
    }

    #[inline]
    pub fn write(&mut self, terms: Terms) {
        if terms != self.terms {
            self.terms = terms;
            terms.store(&self.issuer.region, permit_at(self.place));
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.write(Terms::default());
        self.issuer.lock().push(self.place);
    }
}

//! A vector in an anonymous mapping of its own, for the owner's private structures that grow with the data.
//!
//! The C library keeps freed memory that lies below memory in use, and copies a buffer to grow it. This vector grows
//! without a copy and returns its pages as it shrinks, so it takes its length plus at most `SPARE_BYTES_MAX`.

use crate::system::{self, Advice};
use std::alloc::{handle_alloc_error, Layout};
use std::ops::{Deref, DerefMut};
use std::ptr::{self, NonNull};

/// With more unused memory than this, all but half of it goes back.
const SPARE_BYTES_MAX: usize = 24 << 10;
const MAPPED_BYTES_MIN: usize = 64 << 10;

pub struct PrivateVec<T> {
    /// Dangling while `mapped_bytes` is 0.
    base: NonNull<T>,
    length: usize,
    mapped_bytes: usize,
    /// No page beyond these bytes has memory.
    touched_bytes: usize,
}

// SAFETY: the vector owns its elements, as `Vec` does.
unsafe impl<T: Send> Send for PrivateVec<T> {}
// SAFETY: as above.
unsafe impl<T: Sync> Sync for PrivateVec<T> {}

impl<T> Default for PrivateVec<T> {
    fn default() -> Self {
        const { assert!(size_of::<T>() > 0 && align_of::<T>() <= 4096) };
        PrivateVec {
            base: NonNull::dangling(),
            length: 0,
            mapped_bytes: 0,
            touched_bytes: 0,
        }
    }
}

impl<T> PrivateVec<T> {
    pub fn push(&mut self, element: T) {
        self.reserve(self.length + 1);
        // SAFETY: `reserve` has mapped the place, and no element is there.
        unsafe { self.base.add(self.length).write(element) };
        self.length += 1;
    }

    pub fn pop(&mut self) -> Option<T> {
        self.length = self.length.checked_sub(1)?;
        // SAFETY: the place holds an element, which the new length no longer covers.
        let element = unsafe { self.base.add(self.length).read() };
        self.release_spare();
        Some(element)
    }

    pub fn resize(&mut self, length: usize, element: T)
    where
        T: Copy,
    {
        self.reserve(length);
        for index in self.length..length {
            // SAFETY: `reserve` has mapped the place.
            unsafe { self.base.add(index).write(element) };
        }
        self.length = length;
        self.release_spare();
    }

    #[inline]
    fn reserve(&mut self, length: usize) {
        let bytes = length.checked_mul(size_of::<T>()).expect("a length that fits into memory");
        if bytes > self.mapped_bytes {
            self.remap(bytes.next_power_of_two().max(MAPPED_BYTES_MIN));
        }
        self.touched_bytes = self.touched_bytes.max(bytes);
    }

    #[cold]
    fn remap(&mut self, bytes: usize) {
        // SAFETY: the mapping is this vector's own, and no reference into it exists while `self` is borrowed mutably.
        let base = unsafe { system::grow_private(self.base.as_ptr().cast(), self.mapped_bytes, bytes) };
        let Some(mapped) = NonNull::new(base.cast()).filter(|_| base != libc::MAP_FAILED) else {
            handle_alloc_error(Layout::array::<u8>(bytes).expect("a size that fits into memory"));
        };
        // A huge page would take up to 2 MB beyond the length. Kernels without huge pages refuse the advice.
        // SAFETY: advice on the mapping that was just made; it changes no content.
        let _ = unsafe { system::advise(base.cast(), bytes, Advice::SmallPages) };
        (self.base, self.mapped_bytes) = (mapped, bytes);
    }

    #[inline]
    fn release_spare(&mut self) {
        let used = self.length * size_of::<T>();
        if self.touched_bytes - used <= SPARE_BYTES_MAX {
            return;
        }
        let kept = (used + SPARE_BYTES_MAX / 2).next_multiple_of(system::page_bytes() as usize);
        if kept < self.touched_bytes {
            let bytes = self.touched_bytes - kept;
            // SAFETY: the range lies in the mapping, beyond the last element. After an error it merely keeps its memory.
            unsafe { libc::madvise(self.base.as_ptr().byte_add(kept).cast(), bytes, libc::MADV_DONTNEED) };
            self.touched_bytes = kept;
        }
    }
}

impl<const COUNT: usize> PrivateVec<[u16; COUNT]> {
    /// It takes constant time: a new mapping has only zeros, and gets its pages when they are written.
    pub fn zeros(length: usize) -> Self {
        let mut zeros = Self::default();
        zeros.reserve(length);
        zeros.length = length;
        zeros
    }
}

impl<T> Deref for PrivateVec<T> {
    type Target = [T];

    #[inline]
    fn deref(&self) -> &[T] {
        // SAFETY: the first `length` places hold elements.
        unsafe { std::slice::from_raw_parts(self.base.as_ptr(), self.length) }
    }
}

impl<T> DerefMut for PrivateVec<T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut [T] {
        // SAFETY: as in `deref`, and `self` is borrowed mutably.
        unsafe { std::slice::from_raw_parts_mut(self.base.as_ptr(), self.length) }
    }
}

impl<T> Drop for PrivateVec<T> {
    fn drop(&mut self) {
        if self.mapped_bytes > 0 {
            // SAFETY: the elements and the mapping are this vector's own, and are not used again.
            unsafe {
                ptr::drop_in_place::<[T]>(&mut **self);
                libc::munmap(self.base.as_ptr().cast(), self.mapped_bytes);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_survive_growth_and_the_release_of_pages() {
        let mut numbers = PrivateVec::default();
        for length in [100_000, 1_000, 0, 300_000u64] {
            while numbers.len() as u64 > length {
                assert_eq!(numbers.pop().map(|boxed: Box<u64>| *boxed), Some(numbers.len() as u64));
            }
            (numbers.len() as u64..length).for_each(|number| numbers.push(Box::new(number)));
            assert!(numbers.iter().map(|boxed| **boxed).eq(0..length));
            assert!(numbers.touched_bytes <= length as usize * 8 + SPARE_BYTES_MAX + system::page_bytes() as usize);
        }
    }
}

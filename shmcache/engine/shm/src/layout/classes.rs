//! Size classes: every 8 bytes up to 512, then eight to each doubling up to 16 KiB.

use crate::layout::{BUCKET_BYTES, MAX_SLAB_ENTRY_BYTES, PAGE_BYTES, SLAB_BYTES, SMALL_BUCKET_BYTES};

const FINE_BYTES: u64 = 512;
const FINE_CLASSES: usize = 64;
/// Classes of entries.
pub const ENTRY_CLASSES: usize = FINE_CLASSES + 40;
/// Overflow buckets have classes of their own, because they have marks and are moved in another way.
pub const BUCKET_CLASS: usize = ENTRY_CLASSES;
pub const SMALL_BUCKET_CLASS: usize = ENTRY_CLASSES + 1;
pub const CLASSES: usize = ENTRY_CLASSES + 2;

#[inline]
pub const fn is_bucket_class(class: usize) -> bool {
    class >= ENTRY_CLASSES
}

/// The class of overflow buckets of `bytes`.
pub fn bucket_class(bytes: u64) -> usize {
    if bytes == SMALL_BUCKET_BYTES {
        SMALL_BUCKET_CLASS
    } else {
        BUCKET_CLASS
    }
}

/// The smallest class that holds `bytes` (1..=MAX_SLAB_ENTRY_BYTES).
#[inline]
pub fn class_of(bytes: u64) -> usize {
    debug_assert!(bytes > 0 && bytes <= MAX_SLAB_ENTRY_BYTES);
    if bytes <= FINE_BYTES {
        return (bytes.div_ceil(8) - 1) as usize;
    }
    let last = bytes - 1;
    let doubling = 63 - last.leading_zeros();
    FINE_CLASSES + (doubling as usize - 9) * 8 + (last >> (doubling - 3) & 7) as usize
}

/// Bytes of a class' places.
#[inline]
pub const fn class_bytes(class: usize) -> u64 {
    if is_bucket_class(class) {
        return if class == SMALL_BUCKET_CLASS { SMALL_BUCKET_BYTES } else { BUCKET_BYTES };
    }
    if class < FINE_CLASSES {
        return (class as u64 + 1) * 8;
    }
    let coarse = (class - FINE_CLASSES) as u64;
    let base = FINE_BYTES << (coarse / 8);
    base + (coarse % 8 + 1) * (base / 8)
}

/// Places and footprint of each class, so that no write has to divide.
static SHAPES: [(u16, u16); CLASSES] = {
    let (mut shapes, mut class) = ([(0, 0); CLASSES], 0);
    while class < CLASSES {
        let (bytes, places) = (class_bytes(class), SLAB_BYTES / class_bytes(class));
        shapes[class] = (places as u16, if bytes <= FINE_BYTES { bytes } else { SLAB_BYTES / places } as u16);
        class += 1;
    }
    shapes
};

/// Places in a slab of this class.
#[inline]
pub fn class_places(class: usize) -> u64 {
    SHAPES[class].0.into()
}

/// What a place counts against the limit. Above 512 bytes that includes its share of the slab's unused end, which can be a fifth of it.
#[inline]
pub fn class_footprint(class: usize) -> u64 {
    SHAPES[class].1.into()
}

/// What a large collection's record in the worker's private memory counts against the memory limit.
pub const COLLECTION_BYTES: u64 = 100;

/// What an entry of `bytes` takes.
#[inline]
pub fn entry_footprint(bytes: u64) -> u64 {
    if bytes <= MAX_SLAB_ENTRY_BYTES {
        class_footprint(class_of(bytes))
    } else {
        bytes.next_multiple_of(PAGE_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_size_gets_the_smallest_class_that_holds_it() {
        for bytes in 1..=MAX_SLAB_ENTRY_BYTES {
            let class = class_of(bytes);
            assert!(class < ENTRY_CLASSES);
            assert!(class_bytes(class) >= bytes);
            assert!(class == 0 || class_bytes(class - 1) < bytes);
        }
        assert_eq!(class_of(MAX_SLAB_ENTRY_BYTES), ENTRY_CLASSES - 1);
    }
}

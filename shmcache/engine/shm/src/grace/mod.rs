//! Grace periods: the owner learns that no reader is still in a lookup that began before some memory became unreachable.
//! Only then may it punch a hole there. A reader in a hole takes a new page, or gets SIGBUS if /dev/shm is full.
//!
//! ```text
//! reader                               owner
//! counter = busy                       make the memory unreachable
//! barrier  [R]                         barrier  [O]
//! look up                              note the busy counters
//! counter = idle (release)             when each has moved on (acquire): punch
//! ```
//! If [R] comes first, the owner sees the counter. If [O] comes first, the reader cannot reach the memory. [O] is
//! `membarrier`, which runs a fence on every processor with a registered process. So their [R] costs nothing.
//!
//! Each client's place in the hints has two counters of 32 bits:
//! ```text
//!          31                                   1   0
//! serial  | lookups                              | busy |    one lookup at a time: plain stores
//!          31                 16 15                  0
//! shared  | times it became idle | lookups under way    |    any threads: atomic operations and a real fence
//! ```
//! A reader holds a *read* lock on its place.

pub mod period;
pub mod registration;

use crate::sync::{fence, Ordering};
use std::sync::atomic::compiler_fence;

const UNDER_WAY: u32 = 0xffff;

/// A counter in a mapping, or loom's.
trait Counter {
    fn get(&self, order: Ordering) -> u32;
    /// Release: pairs with the owner's loads.
    fn set(&self, value: u32);
    fn increment(&self);
    fn replace(&self, next: impl FnMut(u32) -> Option<u32>);
}

macro_rules! counter {
    ($atomic:ty) => {
        impl Counter for $atomic {
            #[inline(always)]
            fn get(&self, order: Ordering) -> u32 {
                self.load(order)
            }

            #[inline(always)]
            fn set(&self, value: u32) {
                self.store(value, Ordering::Release);
            }

            #[inline(always)]
            fn increment(&self) {
                self.fetch_add(1, Ordering::SeqCst);
            }

            #[inline(always)]
            fn replace(&self, next: impl FnMut(u32) -> Option<u32>) {
                let _ = self.try_update(Ordering::Release, Ordering::Relaxed, next);
            }
        }
    };
}

counter!(std::sync::atomic::AtomicU32);

/// Returns the odd value that `leave_serial` needs. A damaged counter is right again after one lookup.
#[inline(always)]
fn enter_serial(counter: &impl Counter) -> u32 {
    let busy = counter.get(Ordering::Relaxed) | 1;
    counter.set(busy);
    compiler_fence(Ordering::SeqCst); // [R], by the owner's `membarrier`
    busy
}

#[inline(always)]
fn leave_serial(counter: &impl Counter, busy: u32) {
    counter.set(busy.wrapping_add(1));
}

#[inline]
fn enter_shared(counter: &impl Counter) {
    counter.increment();
    // On x86 the locked addition is a full fence already.
    if cfg!(any(loom, not(target_arch = "x86_64"))) {
        fence(Ordering::SeqCst); // [R]
    }
}

#[inline]
fn leave_shared(counter: &impl Counter) {
    counter.replace(|value| Some(if value & UNDER_WAY > 1 { value - 1 } else { next_idle(value) }));
}

fn next_idle(shared: u32) -> u32 {
    (shared | UNDER_WAY).wrapping_add(1)
}

/// A counter that was busy when a grace period began.
#[derive(Clone, Copy)]
struct Busy {
    value: u32,
    is_shared: bool,
}

impl Busy {
    /// After [O].
    fn note(counter: &impl Counter, is_shared: bool) -> Option<Busy> {
        let value = counter.get(Ordering::Acquire);
        (value & if is_shared { UNDER_WAY } else { 1 } != 0).then_some(Busy { value, is_shared })
    }

    /// Whether all lookups of that moment have ended.
    fn is_over(self, counter: &impl Counter) -> bool {
        (counter.get(Ordering::Acquire) ^ self.value) & if self.is_shared { !UNDER_WAY } else { u32::MAX } != 0
    }
}

/// [O]. False if the kernel refuses.
fn barrier() -> bool {
    // With one processor online the kernel returns at once.
    fence(Ordering::SeqCst);
    crate::system::barrier()
}

#[cfg(all(test, loom))]
mod models {
    use super::*;
    use loom::sync::atomic::AtomicU32;
    use loom::sync::Arc;
    use loom::thread;

    counter!(AtomicU32);

    fn full_fence() {
        fence(Ordering::SeqCst);
    }

    /// The owner unlinks a page and punches it if the grace period passes. `membarrier` is a fence on both sides.
    /// With a serial counter the reader looks twice; with a shared one the owner's thread also looks meanwhile.
    fn race(is_shared: bool, readers_fence: fn(), owners_fence: fn()) {
        loom::model(move || {
            let words = Arc::new([0; 3].map(AtomicU32::new));
            let theirs = words.clone();
            let reader = thread::spawn(move || {
                let [counter, is_unlinked, is_punched] = &*theirs;
                let look = || is_unlinked.load(Ordering::Acquire) == 0 && is_punched.load(Ordering::Relaxed) == 1;
                if is_shared {
                    enter_shared(counter);
                    let met_hole = look();
                    leave_shared(counter);
                    return met_hole;
                }
                (0..2).any(|_| {
                    let busy = enter_serial(counter);
                    readers_fence();
                    let met_hole = look();
                    leave_serial(counter, busy);
                    met_hole
                })
            });
            let [counter, is_unlinked, is_punched] = &*words;
            is_unlinked.store(1, Ordering::Release);
            owners_fence();
            let busy = Busy::note(counter, is_shared);
            if is_shared {
                enter_shared(counter);
                leave_shared(counter);
            }
            if busy.is_none_or(|busy| busy.is_over(counter)) {
                is_punched.store(1, Ordering::Relaxed);
            }
            assert!(!reader.join().unwrap(), "a reader met a hole");
        });
    }

    #[test]
    fn no_reader_meets_a_hole() {
        race(false, full_fence, full_fence);
        race(true, full_fence, full_fence);
    }

    #[test]
    #[should_panic(expected = "a reader met a hole")]
    fn the_readers_fence_is_needed() {
        race(false, || (), full_fence);
    }

    #[test]
    #[should_panic(expected = "a reader met a hole")]
    fn the_owners_fence_is_needed() {
        race(false, full_fence, || ());
    }
}

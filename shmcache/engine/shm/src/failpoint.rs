//! Named places in the engine's mutations where a test may end the owner, as `kill -9` would.
//!
//! Always compiled in (a relaxed load and a never-taken branch), so that what is tested is what is installed.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

macro_rules! fail_points {
    ($($name:ident),* $(,)?) => {
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[repr(u32)]
        pub enum FailPoint { $($name),* }

        /// All points, in the order of their numbers.
        pub const FAIL_POINTS: &[(&str, FailPoint)] = &[$((stringify!($name), FailPoint::$name)),*];
    };
}

fail_points! {
    SlabMarked, HeapGrown, IndexGrown,
    EntryWritten, LogTailMoved, LogWritten, LogPublished,
    BucketOdd, WordSwung, BucketEven, EntryFreed,
    ValueOverwritten, DeadlineStored, NodeStored, StampStored, Applied,
    OverflowFilled, OverflowLinked, ChainTrimmed,
    SplitFilled, SplitPublished, SplitMoved, MergeMoved, MergePublished,
    FlushEpoch, FlushBuckets,
    GroupLogged, GroupHalfApplied, EntryMoved, HeadWritten,
    PreparedWritten, GroupPrepared, DecisionNoted, PreparedPublished,
    TombstoneWritten, TombstoneLinked,
    IntentsSet,
    RunForAnother, PreparedForAnother, CommittedForAnother,
    OthersAsked, OthersPrepared, DecidedForOthers, SomeOthersTold,
    RunUnlinked, RunSetAside, PinsAdopted,
    EntryCopied, SlabDropped, HoleMarked, HolePunched, HoleFilled, IndexPunched,
}

const NONE: u32 = u32::MAX;

struct Armed {
    point: AtomicU32,
    passages: AtomicU32,
}

impl Armed {
    const fn new() -> Armed {
        Armed {
            point: AtomicU32::new(NONE),
            passages: AtomicU32::new(0),
        }
    }
}

#[cfg(not(feature = "testing"))]
#[inline(always)]
fn with_armed(work: impl FnOnce(&Armed)) {
    static ARMED: Armed = Armed::new();
    work(&ARMED)
}

/// Rust's tests are threads of one process, and a test must not crash another test's owner.
#[cfg(feature = "testing")]
fn with_armed(work: impl FnOnce(&Armed)) {
    thread_local!(static ARMED: Armed = const { Armed::new() });
    ARMED.with(work)
}

/// With the feature `testing` a crash is a panic that the test catches, dropping the owner's private state.
#[cfg(feature = "testing")]
pub const SIMULATED_CRASH: &str = "simulated crash";

/// End the process at the `after`+1-th passage of the point.
pub fn arm(point: Option<FailPoint>, after: u32) {
    with_armed(|armed| {
        armed.passages.store(after, Relaxed);
        armed.point.store(point.map_or(NONE, |point| point as u32), Relaxed);
    });
}

#[inline(always)]
pub fn pass(point: FailPoint) {
    with_armed(|armed| {
        if armed.point.load(Relaxed) == point as u32 {
            fire(armed);
        }
    });
}

#[cold]
fn fire(armed: &Armed) {
    if armed.passages.load(Relaxed) > 0 {
        armed.passages.fetch_sub(1, Relaxed);
        return;
    }
    armed.point.store(NONE, Relaxed);
    // Unlike a panic, this prints no message.
    #[cfg(feature = "testing")]
    std::panic::resume_unwind(Box::new(SIMULATED_CRASH));
    #[cfg(not(feature = "testing"))]
    die();
}

#[cfg(not(feature = "testing"))]
#[allow(unsafe_code)]
fn die() {
    // SAFETY: plain system calls; SIGKILL to ourselves does not return.
    unsafe {
        libc::kill(libc::getpid(), libc::SIGKILL);
    }
    std::process::abort();
}

#[cfg(all(test, feature = "testing"))]
mod tests {
    use super::*;

    #[test]
    fn a_point_crashes_only_the_thread_that_has_armed_it() {
        arm(Some(FailPoint::Applied), 0);
        assert!(std::thread::spawn(|| pass(FailPoint::Applied)).join().is_ok());
        assert!(std::panic::catch_unwind(|| pass(FailPoint::Applied)).is_err());
    }
}

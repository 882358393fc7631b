//! Anonymous memory, simulated systems and seeded random numbers, for tests.
#![allow(unsafe_code)]

use std::cell::Cell;
use std::fs::File;
use std::ops::Range;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;

/// What `system` pretends in this thread.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Simulated {
    Nothing,
    Portable,
    /// Linux with pages of so many bytes.
    Pages(u64),
}

thread_local! {
    /// SHMCACHE_TEST_SYSTEM, `portable` or a page size, sets it for all tests.
    static SIMULATED: Cell<Simulated> = Cell::new(match std::env::var("SHMCACHE_TEST_SYSTEM").as_deref() {
        Err(_) => Simulated::Nothing,
        Ok("portable") => Simulated::Portable,
        Ok(bytes) => Simulated::Pages(bytes.parse().expect("`portable` or a page size")),
    });
}

pub fn simulated() -> Simulated {
    SIMULATED.get()
}

/// Each test has a thread of its own.
pub fn simulate(system: Simulated) {
    SIMULATED.set(system);
}

/// What tmpfs does with the ends of a hole that are not whole pages. Returns the whole pages.
pub fn zero_partial_pages(fd: BorrowedFd, bytes: Range<u64>) -> Option<Range<u64>> {
    let Simulated::Pages(page) = simulated() else {
        return Some(bytes);
    };
    let start = bytes.start.next_multiple_of(page).min(bytes.end);
    let end = (bytes.end / page * page).max(start);
    let file = File::from(fd.try_clone_to_owned().unwrap());
    for part in [bytes.start..start, end..bytes.end] {
        let (mut content, zeros) = (vec![0; (part.end - part.start) as usize], vec![0; page as usize]);
        let read = file.read_at(&mut content, part.start).unwrap();
        if content != zeros[..content.len()] {
            file.write_all_at(&zeros[..read], part.start).unwrap();
        }
    }
    (start < end).then_some(start..end)
}

pub fn memory() -> OwnedFd {
    #[cfg(target_os = "linux")]
    if !crate::system::is_portable() {
        // SAFETY: a constant name; the new descriptor is ours.
        return unsafe {
            let fd = libc::memfd_create(c"shmcache-test".as_ptr(), libc::MFD_CLOEXEC);
            assert!(fd >= 0);
            std::os::fd::FromRawFd::from_raw_fd(fd)
        };
    }
    let path = std::env::temp_dir().join(format!("shmcache-test-{:x}", crate::entropy::random_u64()));
    let file = File::create_new(&path).unwrap();
    std::fs::remove_file(path).unwrap();
    file.into()
}

/// xorshift64 (Marsaglia 2003), seeded so that a failure can be repeated.
pub struct Random(pub u64);

impl Random {
    pub fn number(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.number() % bound
    }
}

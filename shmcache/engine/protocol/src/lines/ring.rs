//! One direction of a line: a ring with one writer and one reader, neither of which overtakes the other.
//!
//! ```text
//! writer                                        reader
//! tail (acquire)  [F]: room up to tail + size   head (acquire)          -- pairs with [P]
//! write [own head, new head)                    copy [own tail, head)
//! head = new head (release)  [P]                tail = head (release)   -- pairs with [F]
//! ```
//! Each side keeps its own position to itself and believes the other's only within the bounds: a client that writes nonsense there gets
//! nonsense, or is cut off. Who finds nothing, or no room, may sleep as `log/waiting.rs` says, where the head, or the tail, is what it waits for.
#![allow(unsafe_code)]

use shm::layout::line::{DATA_WAITED, HEAD, SPACE_WAITED, TAIL};
use shm::layout::{padded, WORD};
use shm::log::ring::{publish, readable_to};
use shm::log::waiting;
use shm::memory::SharedMap;

/// The other side does not keep to the protocol.
#[derive(Debug, PartialEq, Eq)]
pub struct Broken;

/// Where a ring lies: its control words, its first byte, its size.
#[derive(Clone, Copy)]
pub struct Place {
    pub control: u64,
    pub data: u64,
    pub bytes: u64,
}

impl Place {
    #[inline]
    fn at(self, position: u64) -> u64 {
        self.data + (position & (self.bytes - 1))
    }

    /// Bytes between two positions, of which one is the other side's.
    #[inline]
    fn between(self, from: u64, to: u64) -> Result<u64, Broken> {
        let bytes = to.wrapping_sub(from);
        (bytes <= self.bytes && bytes.is_multiple_of(WORD))
            .then_some(bytes)
            .ok_or(Broken)
    }
}

pub struct Writer {
    place: Place,
    head: u64,
    /// The reader's position when it was last loaded.
    tail: u64,
}

impl Writer {
    pub fn new(place: Place) -> Writer {
        Writer { place, head: 0, tail: 0 }
    }

    pub fn head(&self) -> u64 {
        self.head
    }

    /// The reader's position.
    #[inline]
    pub fn taken(&self, map: &SharedMap) -> u64 {
        readable_to(map.word(self.place.control + TAIL)) // [F]
    }

    /// Bytes that can be put now; there may be more if that is at least `wanted`. Loading the reader's position costs both sides a cache miss.
    #[inline]
    pub fn room(&mut self, map: &SharedMap, wanted: usize) -> Result<usize, Broken> {
        if self.place.bytes - (self.head - self.tail) < wanted as u64 {
            self.tail = self.head - self.place.between(self.taken(map), self.head)?.min(self.head);
        }
        Ok((self.place.bytes - (self.head - self.tail)) as usize)
    }

    /// Write behind the head. The caller has seen the room.
    ///
    /// # Safety
    /// No other thread accesses this ring's data through `map` during the call.
    #[inline]
    pub unsafe fn put(&mut self, map: &SharedMap, data: &[u8]) {
        let place = self.place.at(self.head);
        let (first, rest) = data.split_at(data.len().min((self.place.data + self.place.bytes - place) as usize));
        // SAFETY: as the caller promises.
        unsafe { map.write_exclusive(place, first) };
        if !rest.is_empty() {
            // SAFETY: as the caller promises.
            unsafe { map.write_exclusive(self.place.data, rest) };
        }
        self.head += data.len() as u64;
    }

    /// Let the reader see what was put, padded to a word. True: it sleeps, and is to be woken.
    #[inline]
    pub fn publish(&mut self, map: &SharedMap) -> bool {
        self.head = padded(self.head);
        publish(map.word(self.place.control + HEAD), self.head); // [P]
        waiting::take(map.word(self.place.control + DATA_WAITED)) != 0
    }

    /// Announce a sleep until there is room. False: there is some.
    pub fn may_sleep(&self, map: &SharedMap) -> bool {
        let full = self.head.wrapping_sub(self.place.bytes);
        waiting::prepare(
            map.word(self.place.control + SPACE_WAITED),
            map.word(self.place.control + TAIL),
            1,
            full,
        )
    }
}

pub struct Reader {
    place: Place,
    tail: u64,
}

impl Reader {
    pub fn new(place: Place) -> Reader {
        Reader { place, tail: 0 }
    }

    pub fn tail(&self) -> u64 {
        self.tail
    }

    /// Bytes that can be taken now.
    #[inline]
    pub fn ready(&self, map: &SharedMap) -> Result<u64, Broken> {
        // A short frame's cache lines then arrive together with the head's, not after it.
        (0..3).for_each(|line| map.prefetch(self.place.at(self.tail + 64 * line)));
        let head = readable_to(map.word(self.place.control + HEAD)); // pairs with [P]
        self.place.between(self.tail, head)
    }

    /// Append so many bytes, which are ready, to `into`. True: the writer sleeps for want of room, and is to be woken.
    ///
    /// # Safety
    /// No other thread accesses this ring's data through `map` during the call.
    #[inline]
    pub unsafe fn take(&mut self, map: &SharedMap, bytes: u64, into: &mut Vec<u8>) -> bool {
        let place = self.place.at(self.tail);
        let first = bytes.min(self.place.data + self.place.bytes - place);
        // SAFETY: as the caller promises.
        unsafe { map.append_exclusive(place, first, into) };
        if first < bytes {
            // SAFETY: as the caller promises.
            unsafe { map.append_exclusive(self.place.data, bytes - first, into) };
        }
        self.tail += bytes;
        publish(map.word(self.place.control + TAIL), self.tail); // [F]
        waiting::take(map.word(self.place.control + SPACE_WAITED)) != 0
    }

    /// Announce a sleep until there is something. False: there is.
    #[inline]
    pub fn may_sleep(&self, map: &SharedMap) -> bool {
        waiting::prepare(
            map.word(self.place.control + DATA_WAITED),
            map.word(self.place.control + HEAD),
            1,
            self.tail,
        )
    }

    /// It is awake by itself.
    #[inline]
    pub fn is_awake(&self, map: &SharedMap) {
        waiting::cancel(map.word(self.place.control + DATA_WAITED), 1);
    }
}

#[cfg(all(test, loom))]
mod models {
    use super::*;
    use loom::sync::Arc;
    use loom::thread;
    use shm::sync::{AtomicU64, Ordering};

    /// A ring of two words, three to send: what is taken is what was put, in order, though words are written twice.
    fn nothing_is_overwritten_or_read_early(room_from: fn(&AtomicU64) -> u64) {
        loom::model(move || {
            let shared = Arc::new((AtomicU64::new(0), AtomicU64::new(0), [AtomicU64::new(0), AtomicU64::new(0)]));
            let ring = shared.clone();
            let writer = thread::spawn(move || {
                let mut head = 0;
                // Bounded: a full ring is looked at twice, then given up.
                for _ in 0..4 {
                    if head < 3 && head < room_from(&ring.1) + 2 {
                        ring.2[head as usize % 2].store(head + 100, Ordering::Relaxed);
                        head += 1;
                        publish(&ring.0, head);
                    }
                }
            });
            let mut tail = 0;
            for _ in 0..2 {
                while tail < readable_to(&shared.0) {
                    assert_eq!(
                        shared.2[tail as usize % 2].load(Ordering::Relaxed),
                        tail + 100,
                        "not what was put there"
                    );
                    tail += 1;
                    publish(&shared.1, tail);
                }
            }
            writer.join().unwrap();
        });
    }

    #[test]
    fn a_line_brings_what_was_put_into_it() {
        nothing_is_overwritten_or_read_early(readable_to);
    }

    /// Shows that the model can fail: this writer does not look how far the reader is.
    #[test]
    #[should_panic(expected = "not what was put there")]
    fn without_the_tail_words_are_overwritten() {
        nothing_is_overwritten_or_read_early(|_| 3);
    }
}

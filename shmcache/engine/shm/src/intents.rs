//! Intents: keys that one command writes together with others say so to readers.
//!
//! A bucket's version (`bucket.rs`) makes one key whole. But of several keys one is new before the other, and who has seen it must not find the other one old.
//! So all of them have an intent from before the first is linked until the last one is:
//!
//! ```text
//! owner                                   reader of one key            reader of several
//! intents, flag           (release) [S]   flag, its intent  (acquire)  look at each key
//! link each: its version  (release)         it has one: wait           flag, their intents  (acquire)  -- pairs with [C]
//! no intents, no flag     (release) [C]   look at the key                there is one: wait
//!                                                                      their versions: where one has changed look again
//! ```
//! Who has seen a new key has seen [S], by that key's version. So at the next key it finds the intent, or sees [C] and the key new. The reader of several looks
//! at the intents before the versions: the other way round the last key may be linked, and the intents go, in between.
//!
//! An intent is one of 512 bits, by the low 9 bits of the key's hash: who meets another key's waits in vain, and briefly.

use crate::sync::{Ordering, Word};

/// Bit of `header::READER_FLAGS`: there may be intents.
const FLAG: u64 = 1;
/// Words that they take.
pub const WORDS: usize = 8;

/// Those of some keys.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Intents([u64; WORDS]);

/// The word in which the intent of a key with this hash is.
#[inline]
pub fn word_of(hash: u64) -> usize {
    (hash >> 6) as usize % WORDS
}

impl Intents {
    /// Of every key.
    pub const ALL: Intents = Intents([u64::MAX; WORDS]);

    pub fn of(words: impl Fn(usize) -> u64) -> Intents {
        Intents(std::array::from_fn(words))
    }

    #[inline]
    pub fn add(&mut self, hash: u64) {
        self.0[word_of(hash)] |= 1 << (hash & 63);
    }

    pub fn with(self, other: Intents) -> Intents {
        Intents::of(|number| self.0[number] | other.0[number])
    }
}

/// Have intents in shared memory in place of those that stand there, `old`.
pub fn publish<'a, W: Word + 'a>(flags: &W, words: impl Fn(usize) -> &'a W, old: &Intents, new: &Intents) {
    for number in 0..WORDS {
        if old.0[number] != new.0[number] {
            words(number).store(new.0[number], Ordering::Release); // [S], [C]
        }
    }
    if *new == Intents::default() {
        flags.fetch_and(!FLAG, Ordering::Release); // [C]
    } else {
        flags.fetch_or(FLAG, Ordering::Release); // [S]
    }
}

/// 0 if no key has one.
#[inline(always)]
pub fn flag(flags: &impl Word) -> u64 {
    flags.load(Ordering::Acquire) & FLAG // pairs with [C]
}

/// Whether a key with this hash has one in its word.
#[inline]
pub fn is_set(word: &impl Word, hash: u64) -> bool {
    word.load(Ordering::Acquire) >> (hash & 63) & 1 == 1 // pairs with [C]
}

#[cfg(all(test, loom))]
mod models {
    use super::*;
    use crate::bucket::{begin_read, validate};
    use crate::sync::fence;
    use crate::sync::AtomicU64;
    use loom::sync::Arc;
    use loom::thread;

    /// Two keys with a bucket each, and a word with the intents of both.
    #[derive(Default)]
    struct Shared {
        flags: AtomicU64,
        intents: AtomicU64,
        versions: [AtomicU64; 2],
        values: [AtomicU64; 2],
    }

    fn of(bits: u64) -> Intents {
        Intents::of(|number| if number == 0 { bits } else { 0 })
    }

    fn set(shared: &Shared) {
        publish(&shared.flags, |_| &shared.intents, &of(0), &of(3));
    }

    fn clear(shared: &Shared) {
        publish(&shared.flags, |_| &shared.intents, &of(3), &of(0));
    }

    /// As `bucket::begin_change` and `end_change`, which load the version first. After a thread's load loom does not try its store before what others loaded.
    fn link(shared: &Shared, key: usize) {
        shared.versions[key].store(1, Ordering::Release);
        fence(Ordering::Release);
        shared.values[key].store(1, Ordering::Relaxed);
        shared.versions[key].store(2, Ordering::Release);
    }

    fn write(shared: &Shared) {
        set(shared);
        link(shared, 0);
        link(shared, 1);
        clear(shared);
    }

    fn waits(shared: &Shared, key: u64) -> bool {
        flag(&shared.flags) != 0 && is_set(&shared.intents, key)
    }

    /// A key's ticket and value.
    fn look(shared: &Shared, key: usize) -> Option<(u64, u64)> {
        let ticket = begin_read(&shared.versions[key])?;
        let value = shared.values[key].load(Ordering::Relaxed);
        validate(&shared.versions[key], ticket).then_some((ticket, value))
    }

    fn read(shared: &Shared, key: usize) -> Option<u64> {
        if waits(shared, key as u64) {
            return None;
        }
        look(shared, key).map(|(_, value)| value)
    }

    /// Fails if a reader of one key after the other meets the second one older.
    fn nobody_steps_back(write: fn(&Shared), read: fn(&Shared, usize) -> Option<u64>) {
        loom::model(move || {
            let shared = Arc::new(Shared::default());
            let owner = shared.clone();
            let writer = thread::spawn(move || write(&owner));
            if read(&shared, 0) == Some(1) {
                assert_ne!(read(&shared, 1), Some(0), "a step back");
            }
            writer.join().unwrap();
        });
    }

    /// Fails if a reader of both keys gets one new and one old.
    fn nobody_sees_one_half(write: fn(&Shared), is_settled: fn(&Shared, [u64; 2]) -> bool) {
        loom::model(move || {
            let shared = Arc::new(Shared::default());
            let owner = shared.clone();
            let writer = thread::spawn(move || write(&owner));
            if let (Some((first, a)), Some((second, b))) = (look(&shared, 0), look(&shared, 1)) {
                assert!(a == b || !is_settled(&shared, [first, second]), "one half");
            }
            writer.join().unwrap();
        });
    }

    fn are_free(shared: &Shared) -> bool {
        !waits(shared, 0) && !waits(shared, 1)
    }

    fn are_same(shared: &Shared, tickets: [u64; 2]) -> bool {
        (0..2).all(|key| validate(&shared.versions[key], tickets[key]))
    }

    #[test]
    fn who_has_seen_a_new_key_finds_no_old_one() {
        nobody_steps_back(write, read);
    }

    #[test]
    #[should_panic(expected = "a step back")]
    fn intents_after_the_first_key_are_too_late() {
        let late = |shared: &Shared| {
            link(shared, 0);
            set(shared);
            link(shared, 1);
            clear(shared);
        };
        nobody_steps_back(late, read);
    }

    #[test]
    #[should_panic(expected = "a step back")]
    fn intents_that_go_before_the_last_key_are_too_short() {
        let short = |shared: &Shared| {
            set(shared);
            link(shared, 0);
            clear(shared);
            link(shared, 1);
        };
        nobody_steps_back(short, read);
    }

    #[test]
    #[should_panic(expected = "a step back")]
    fn who_minds_no_intents_steps_back() {
        nobody_steps_back(write, |shared, key| look(shared, key).map(|(_, value)| value));
    }

    #[test]
    fn both_keys_are_new_or_old() {
        nobody_sees_one_half(write, |shared, tickets| are_free(shared) && are_same(shared, tickets));
    }

    #[test]
    #[should_panic(expected = "one half")]
    fn versions_are_looked_at_behind_the_intents() {
        nobody_sees_one_half(write, |shared, tickets| are_same(shared, tickets) && are_free(shared));
    }

    #[test]
    #[should_panic(expected = "one half")]
    fn intents_alone_do_not_do() {
        nobody_sees_one_half(write, |shared, _| are_free(shared));
    }

    #[test]
    #[should_panic(expected = "one half")]
    fn versions_alone_do_not_do() {
        nobody_sees_one_half(write, are_same);
    }
}

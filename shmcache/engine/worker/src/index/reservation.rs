//! Buckets for entries that are yet to come (`owner/loading.rs`).
//!
//! The count may be wrong, so a reservation lasts only while entries arrive and memory is not short. Then the index shrinks to
//! the size that its entries alone would have given it.

/// How often a reservation must show progress.
const REVIEW_MS: u64 = 60_000;
/// Progress: the entries have grown by the buckets divided by this.
const PROGRESS_DIVISOR: u64 = 64;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reservation {
    None,
    /// The index does not shrink. It had so many entries at that time, unix ms.
    Held {
        entries: u64,
        since_ms: u64,
    },
    /// The unused buckets are being merged.
    Released,
}

impl Reservation {
    pub fn release(&mut self) {
        if *self != Reservation::None {
            *self = Reservation::Released;
        }
    }

    /// Release it if entries no longer arrive.
    pub fn review(&mut self, entries_now: u64, buckets: u64, now_ms: u64) {
        let Reservation::Held { entries, since_ms } = *self else {
            return;
        };
        if now_ms.abs_diff(since_ms) < REVIEW_MS {
            return;
        }
        *self = match entries_now.abs_diff(entries) > buckets / PROGRESS_DIVISOR {
            true => Reservation::Held {
                entries: entries_now,
                since_ms: now_ms,
            },
            false => Reservation::Released,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_held_while_entries_arrive() {
        let mut reservation = Reservation::Held { entries: 0, since_ms: 0 };
        for (entries, now_ms) in [(0, REVIEW_MS - 1), (1000, REVIEW_MS), (2000, 2 * REVIEW_MS)] {
            reservation.review(entries, 6400, now_ms);
            assert!(matches!(reservation, Reservation::Held { .. }));
        }
        reservation.review(2010, 6400, 3 * REVIEW_MS);
        assert_eq!(reservation, Reservation::Released);
    }
}

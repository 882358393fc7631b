//! The pool: the part of an instance's memory limit that no shard claims (docs/internals/memory-limit.md, "The pool").
//!
//! No word holds its size, because a kill between two stores would lose or double memory. Each worker writes only its
//! own header, and derives the pool from all headers.

use crate::layout::header;
use crate::sync::{fence, Ordering, Word};

/// Two racing workers may both retreat, so each tries this often.
const ATTEMPTS: usize = 4;

/// What the shard with this header claims: its limit, or more while it still has the pages of a higher one.
pub fn claim_in<'a, W: Word + 'a>(word: impl Fn(u64) -> &'a W) -> u64 {
    // Pairs with each store of the loan: a lowered limit is never seen with an older count of pages.
    let loan = word(header::LOAN_BYTES).load(Ordering::Acquire) as i64;
    let [share, held, used] =
        [header::MEMORY_BYTES, header::HELD_BYTES, header::USED_BYTES].map(|at| word(at).load(Ordering::Relaxed));
    share.saturating_add_signed(loan).max(held).max(used)
}

/// Raise the own limit, and return it. `available` sums the other headers, and gives the highest limit that they leave.
/// `choose` picks a limit up to that one, or None if it is too low.
///
/// A worker that is killed in here may leave a claim that it has not checked. Its successor must trim the limit.
pub fn draw(loan: &impl Word, share_bytes: u64, available: impl Fn() -> u64, choose: impl Fn(u64) -> Option<u64>) -> Option<u64> {
    let before = loan.load(Ordering::Relaxed);
    for _ in 0..ATTEMPTS {
        let limit = choose(available())?;
        loan.store(limit.wrapping_sub(share_bytes), Ordering::Release);
        // Pairs with the same fence in other workers: of two that race, at least one sees the other's claim.
        fence(Ordering::SeqCst);
        if limit <= available() {
            return Some(limit);
        }
        loan.store(before, Ordering::Release);
    }
    None
}

#[cfg(all(test, loom))]
mod models {
    use super::*;
    use crate::sync::AtomicU64;
    use loom::thread;
    use std::collections::HashMap;
    use std::sync::Arc;

    const SHARE: u64 = 10;
    type Headers = Arc<[HashMap<u64, AtomicU64>; 2]>;

    fn model(run: fn()) {
        let mut builder = loom::model::Builder::new();
        builder.preemption_bound = Some(2);
        builder.check(run);
    }

    fn headers(limits: [u64; 2]) -> Headers {
        Arc::new(limits.map(|limit| {
            let words = [
                (header::MEMORY_BYTES, SHARE),
                (header::LOAN_BYTES, limit.wrapping_sub(SHARE)),
                (header::HELD_BYTES, 0),
                (header::USED_BYTES, 0),
            ];
            words.map(|(at, value)| (at, AtomicU64::new(value))).into()
        }))
    }

    fn claim(headers: &Headers, shard: usize) -> u64 {
        claim_in(|at| &headers[shard][&at])
    }

    fn draws(headers: &Headers, shard: usize, limit: u64) -> bool {
        let available = || 2 * SHARE - claim(headers, 1 - shard);
        let choose = |most| (limit <= most).then_some(limit);
        draw(&headers[shard][&header::LOAN_BYTES], SHARE, available, choose).is_some()
    }

    fn race(limit: u64) -> [bool; 2] {
        let headers = headers([1, 1]);
        let theirs = headers.clone();
        let other = thread::spawn(move || draws(&theirs, 1, limit));
        let won = [draws(&headers, 0, limit), other.join().unwrap()];
        let claims = [0, 1].map(|shard| claim(&headers, shard));
        assert_eq!(claims, won.map(|has_won| if has_won { limit } else { 1 }));
        won
    }

    #[test]
    fn two_workers_never_get_the_same_memory() {
        model(|| assert_ne!(race(SHARE + 1), [true, true]));
    }

    #[test]
    fn two_draws_that_fit_together_succeed() {
        model(|| assert_eq!(race(SHARE), [true, true]));
    }

    #[test]
    fn pages_stay_claimed_when_their_limit_falls() {
        model(|| {
            let headers = headers([1, 15]);
            let theirs = headers.clone();
            let other = thread::spawn(move || {
                theirs[1][&header::HELD_BYTES].store(15, Ordering::Relaxed);
                theirs[1][&header::LOAN_BYTES].store(1u64.wrapping_sub(SHARE), Ordering::Release);
            });
            assert!(!draws(&headers, 0, SHARE));
            other.join().unwrap();
        });
    }
}

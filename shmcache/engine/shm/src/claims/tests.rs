use super::*;
use crate::sync::AtomicU64;
use std::sync::Arc;

type Shared = Arc<[AtomicU64]>;

impl Words for Shared {
    type Word = AtomicU64;

    fn at(&self, number: usize) -> &AtomicU64 {
        &self[number]
    }
}

fn boards<const N: usize>() -> [Board<Shared>; N] {
    let words: Shared = (0..N * ROW_WORDS).map(|_| AtomicU64::new(0)).collect();
    std::array::from_fn(|worker| Board::join(words.clone(), worker as u16, N as u16))
}

#[cfg(not(loom))]
mod rules {
    use super::*;

    #[test]
    fn a_wide_waiter_is_overtaken_only_briefly_or_when_it_is_silent() {
        let [mut wide, mut narrow, mut holder] = boards();
        assert!(holder.claim(ShardSet::of([3]), None, 1));
        assert!(!wide.claim(ShardSet::ALL, Some(2), 2));
        for (now, overtakes) in [(3, true), (2 + PRIORITY_US, false), (2 + STALE_US, true)] {
            assert_eq!(narrow.claim(ShardSet::of([4]), None, now), overtakes);
            narrow.release(0, now);
        }
    }

    #[test]
    fn a_stalled_waiter_keeps_its_place_when_its_own_worker_overtakes() {
        let ([mut waiter, mut holder], late) = (boards(), 2 * LONG_HOLD_US);
        assert!(holder.claim(ShardSet::of([3]), None, 1));
        for (now, overtakes) in [(3, false), (late, true)] {
            assert!(!waiter.claim(ShardSet::ALL, Some(2), now));
            assert_eq!(waiter.claim(ShardSet::of([4]), Some(now), now), overtakes);
        }
        waiter.release(0, late);
        holder.release(0, late);
        assert_eq!(holder.to_wake, [0]);
        assert!(!holder.claim(ShardSet::of([3]), None, late));
    }

    #[test]
    fn repeated_tries_come_before_the_next_slow_script() {
        let ([mut consumer, mut holder], shard, late) = (boards(), ShardSet::of([3]), 2 * LONG_HOLD_US);
        assert!(holder.claim(shard, None, 1) && !consumer.claim(shard, Some(late), late));
        consumer.reserve(shard, late, late);
        let ended = late + PRIORITY_US;
        holder.release(0, ended);
        for now in [ended + RETRY_US, ended + STALE_US] {
            assert!(!holder.claim(shard, Some(ended), now) && consumer.claim(shard, Some(now), now));
            consumer.release(0, now);
        }
        assert!(holder.claim(shard, Some(ended), late + RESERVED_US));
    }

    #[test]
    fn only_short_holds_overtake_the_waiter_of_a_long_one() {
        let [mut wide, mut narrow, mut holder] = boards();
        assert!(holder.claim(ShardSet::of([3]), None, 1));
        for (now, overtakes) in [(2 * LONG_HOLD_US, true), (3 * LONG_HOLD_US, false)] {
            assert!(!wide.claim(ShardSet::ALL, Some(2), now));
            assert_eq!(narrow.claim(ShardSet::of([4]), None, now), overtakes);
            narrow.release(0, now + LONG_HOLD_US);
        }
    }

    #[test]
    fn a_release_wakes_the_oldest_waiter_for_each_shard() {
        let [mut holder, mut young, mut old, mut apart] = boards();
        assert!(holder.claim(ShardSet::ALL, None, 1));
        for (board, shard, since) in [(&mut old, 8, 2), (&mut young, 8, 3), (&mut apart, 9, 4)] {
            assert!(!board.claim(ShardSet::of([shard]), Some(since), since) && !board.may_claim(since, 5));
        }
        holder.release(77, 5);
        assert_eq!(
            (holder.to_wake, old.may_claim(2, 5), old.survey()),
            (vec![2, 3], true, (true, 77))
        );
    }

    #[test]
    fn a_claim_grows_only_by_free_shards() {
        let [mut one, mut other] = boards();
        assert!(one.claim(ShardSet::of([2]), None, 1) && other.claim(ShardSet::of([3]), None, 1));
        assert_eq!(
            [4, 3, 3, 2].map(|shard| one.extend(ShardSet::of([shard]))),
            [true, false, false, true]
        );
        assert!(!other.extend(ShardSet::of([4])));
    }

    #[test]
    fn only_the_overdue_claim_of_a_worker_that_does_not_run_is_ignored() {
        let [mut holder, mut waiter] = boards();
        assert!(holder.claim(ShardSet::ALL, None, 1));
        for (now, is_running, is_ignored) in [
            (OVERDUE_US, false, false),
            (2 * OVERDUE_US, true, false),
            (3 * OVERDUE_US, false, true),
        ] {
            waiter.check_holders(now, |_| is_running);
            assert_eq!(waiter.claim(ShardSet::ALL, Some(2), now), is_ignored);
        }
        assert!(!holder.leave() && !waiter.survey().0 && waiter.leave());
    }
}

#[cfg(loom)]
mod models {
    use super::*;
    use loom::thread;

    fn model(run: fn()) {
        let mut builder = loom::model::Builder::new();
        builder.preemption_bound = Some(2);
        builder.check(run);
    }

    fn claim(mut board: Board<Shared>) -> (bool, Vec<u16>) {
        (board.claim(ShardSet::ALL, Some(2), 2), board.to_wake)
    }

    #[test]
    fn of_two_claims_one_succeeds_or_a_waiter_is_woken() {
        model(|| {
            let [one, other] = boards();
            let other = thread::spawn(move || claim(other));
            let (one, other) = (claim(one), other.join().unwrap());
            assert!(!(one.0 && other.0));
            assert!(one.0 || other.0 || one.1.len() + other.1.len() > 0);
        });
    }

    #[test]
    fn a_waiter_does_not_miss_a_release() {
        model(|| {
            let [mut holder, waiter] = boards();
            assert!(holder.claim(ShardSet::ALL, None, 1));
            let waiter = thread::spawn(move || claim(waiter));
            holder.release(0, 2);
            let (has_claimed, woken) = waiter.join().unwrap();
            assert!(has_claimed || woken == [1] || holder.to_wake == [1]);
        });
    }
}

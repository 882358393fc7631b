//! A shard's leases and queues of waiters, in the owner's private memory (docs/internals/leases.md).
//!
//! A waiter is a request that the worker keeps under a ticket. The table says when that request is due to run again.

use shm::clock::monotonic_us;
use shm::databases::is_shown;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Load leases, permits and remembered failures of a shard.
pub const MAX_LEASES: usize = 65_536;
/// Their keys, and the details of failures, together.
pub const MAX_LEASE_KEYS_BYTES: usize = 64 << 20;
/// Set in the number of a line that carries many clients' requests: its end ends no lease.
pub const SHARED_LINE: u64 = 1 << 62;
/// The line of all callers in the owner's own process (`serving/embedded.rs`). It has no memory, and never ends.
pub const OWN_LINE: u64 = 1 << 61;
/// The ticket of a request that is passed on to the worker if it has to wait.
pub const TICKET_LATER: u64 = u64::MAX;

/// A waiter for a lock or permit that asks again within this time after its wait keeps its place.
const PLACE_KEPT_US: u64 = 2_000_000;
/// A permit whose holder has closed its line waits so long for a renewal. It is the default TTL of a lock.
const DETACHED_PERMIT_MS: u64 = 10_000;

type Bytes = Arc<[u8]>;
/// A waiter's group, and its number in the order of arrival.
type Place = (Bytes, u64);

/// What is asked for. A key has a queue for each.
#[derive(Clone, Copy, PartialEq)]
pub enum Want {
    Load,
    Permit,
    Lock,
    /// A turn to act on a key that has become ready (commands/readiness.rs).
    Turn,
}

#[derive(Clone, Copy)]
pub struct Claim<'a> {
    pub want: Want,
    pub key: &'a [u8],
    pub holder: &'a [u8],
    /// Waiters of one group compete, and are served in order. Only `Want::Turn` has several groups.
    pub group: &'a [u8],
}

/// The sender of the running batch.
#[derive(Clone, Copy, Default)]
pub struct Caller {
    /// 0: it has none.
    pub line: u64,
    /// 0: it cannot wait.
    pub ticket: u64,
    /// For the results of one unit.
    pub reply_room: protocol::reply::ReplyRoom,
}

/// What LEAVE with ERROR passes to waiters.
#[derive(Clone)]
pub struct Failure {
    pub text: Bytes,
    pub detail: Bytes,
}

/// Why a waiter was taken out of its queue.
#[derive(Clone)]
pub enum Dismissal {
    Withdrawn,
    Failed(Failure),
}

pub struct Lease {
    pub want: Want,
    /// The stamp that a write would have got when the lease began.
    pub stamp: u64,
    key: Bytes,
    holder: Bytes,
    line: u64,
    end_us: u64,
    /// KEEP: the token outlives the hold.
    is_kept: bool,
    /// The load has failed: the lease only remembers this.
    failure: Option<Failure>,
}

struct Waiter {
    want: Want,
    key: Bytes,
    holder: Bytes,
    line: u64,
    place: Place,
    until_us: u64,
    due_us: u64,
    dismissal: Option<Dismissal>,
}

#[derive(Default)]
struct Queue {
    /// By holder.
    tokens: BTreeMap<Bytes, u64>,
    /// By holder: valid tokens whose hold has ended.
    released: BTreeMap<Bytes, u64>,
    /// By holder.
    tickets: BTreeMap<Bytes, u64>,
    /// Tickets by place.
    order: BTreeMap<Place, u64>,
}

#[derive(Default)]
pub struct LeaseTable {
    pub caller: Caller,
    /// The running command waits; the ticket whose place it has taken, or 0.
    pub parked: Option<u64>,
    /// The running write changes only a deadline.
    pub keeps_value: bool,
    /// The token of the running FILL. Its write does not void later tokens, whose loads saw newer data.
    pub filling: Option<u64>,
    /// Since `Owner::log_permit_gap`, a permit may have ended without its holder's release.
    pub has_permit_gap: bool,
    /// Tests move the clock by this.
    pub ahead_us: u64,
    queues: HashMap<Bytes, [Queue; 4]>,
    leases: HashMap<u64, Lease>,
    /// Tokens of all but permits, the oldest first.
    loads: BTreeSet<u64>,
    /// (end, token)
    ends: BTreeSet<(u64, u64)>,
    /// (line, token)
    line_tokens: BTreeSet<(u64, u64)>,
    /// Lines that have lost a lease since the last turn of the owner's loop.
    released_lines: BTreeSet<u64>,
    waiters: HashMap<u64, Waiter>,
    /// (when, ticket)
    due: BTreeSet<(u64, u64)>,
    /// (line, ticket)
    line_tickets: BTreeSet<(u64, u64)>,
    /// By holder: the places of such waiters, and until when each is kept.
    kept_places: HashMap<Bytes, (u64, u64)>,
    kept_order: VecDeque<(u64, Bytes)>,
    keys_bytes: usize,
    last_token: u64,
    last_place: u64,
}

impl LeaseTable {
    pub fn new() -> LeaseTable {
        LeaseTable {
            // Apart from other owners' tokens whatever the clocks do, and exact as a double (Lua, JavaScript).
            last_token: shm::entropy::random_u64() >> 12,
            has_permit_gap: true,
            ..Default::default()
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    pub fn count(&self) -> usize {
        self.ends.len()
    }

    fn now_us(&self) -> u64 {
        monotonic_us() + self.ahead_us
    }

    fn queue(&self, want: Want, key: &[u8]) -> Option<&Queue> {
        self.queues.get(key).map(|queues| &queues[want as usize])
    }

    fn open_queue(&mut self, claim: Claim) -> (Bytes, &mut Queue) {
        let entry = self.queues.entry(claim.key.into());
        (entry.key().clone(), &mut entry.or_default()[claim.want as usize])
    }

    /// Take something out of a queue; then its first waiter tries again.
    fn shorten_queue(&mut self, want: Want, key: &[u8], group: &[u8], take: impl FnOnce(&mut Queue)) {
        let Some(queues) = self.queues.get_mut(key) else { return };
        take(&mut queues[want as usize]);
        if queues.iter().all(|queue| queue.tokens.is_empty() && queue.released.is_empty() && queue.order.is_empty()) {
            self.queues.remove(key);
        }
        self.wake_first(want, key, group);
    }

    // ------------------------------------------------------------ leases

    /// End the leases whose time is over.
    pub fn expire(&mut self) {
        let now_us = self.now_us();
        while let Some(&(_, token)) = self.ends.first().filter(|(end_us, _)| *end_us <= now_us) {
            self.release(token);
        }
    }

    /// Let the token outlive its hold.
    pub fn keep(&mut self, token: u64) {
        if let Some(lease) = self.leases.get_mut(&token) {
            lease.is_kept = true;
        }
    }

    /// End a hold, so that the next waiter loads. A kept token stays valid.
    fn release(&mut self, token: u64) {
        self.has_permit_gap |= self.leases.get(&token).is_some_and(|lease| lease.want == Want::Permit);
        let Some(lease) = self.leases.get(&token).filter(|lease| lease.is_kept) else {
            return self.end(token);
        };
        self.ends.remove(&(lease.end_us, token));
        if self.line_tokens.remove(&(lease.line, token)) {
            self.released_lines.insert(lease.line);
        }
        let (key, holder) = (lease.key.clone(), lease.holder.clone());
        self.shorten_queue(Want::Load, &key, b"", |queue| {
            queue.tokens.remove(&holder);
            queue.released.insert(holder, token);
        });
    }

    pub fn released_token(&self, claim: Claim) -> Option<u64> {
        self.queue(claim.want, claim.key)?.released.get(claim.holder).copied()
    }

    pub fn get(&self, key: &[u8], token: u64) -> Option<&Lease> {
        let lease = self.leases.get(&token)?;
        (*lease.key == *key && lease.failure.is_none()).then_some(lease)
    }

    pub fn token_of(&self, claim: Claim) -> Option<u64> {
        let token = *self.queue(claim.want, claim.key)?.tokens.get(claim.holder)?;
        self.get(claim.key, token).map(|_| token)
    }

    fn load_token(&self, key: &[u8]) -> Option<u64> {
        self.queue(Want::Load, key)?.tokens.values().next().copied()
    }

    pub fn failure(&self, key: &[u8]) -> Option<Failure> {
        self.leases[&self.load_token(key)?].failure.clone()
    }

    /// The holder's token: the one that it has, or a new one if fewer than `most` are out and it is its turn.
    pub fn grant(&mut self, claim: Claim, most: usize, hold_ms: u64, stamp: u64) -> Option<u64> {
        if let Some(token) = self.token_of(claim) {
            self.renew(token, hold_ms);
            return Some(token);
        }
        let given = self.queue(claim.want, claim.key).map_or(0, |queue| queue.tokens.len());
        if given >= most || !self.is_next(claim) {
            return None;
        }
        if let Some(token) = self.released_token(claim) {
            self.hold(claim, token, hold_ms);
            return Some(token);
        }
        self.issue(claim, hold_ms, stamp)
    }

    /// Renew the holder's permit. If it has none, it gets one ahead of all waiters while fewer than `most` are out.
    pub fn reclaim(&mut self, claim: Claim, most: usize, hold_ms: u64) -> Option<u64> {
        let Some(token) = self.token_of(claim) else {
            let given = self.queue(claim.want, claim.key).map_or(0, |queue| queue.tokens.len());
            return if given < most { self.issue(claim, hold_ms, 0) } else { None };
        };
        if self.leases[&token].line & SHARED_LINE != 0 {
            // The permit was detached, or the holder's node may have become the primary: from now on it ends with this line.
            self.hold(claim, token, hold_ms);
        } else {
            self.renew(token, hold_ms);
        }
        Some(token)
    }

    /// Whether the claim's holder gets its group's turn. The turn ends with the next write to the key, or after `hold_ms`.
    pub fn take_turn(&mut self, claim: Claim, hold_ms: u64) -> bool {
        let turn = Claim {
            holder: claim.group,
            ..claim
        };
        self.token_of(turn).is_none() && self.is_next(claim) && self.issue(turn, hold_ms, 0).is_some()
    }

    /// A new token; None if the table is full of permits.
    fn issue(&mut self, claim: Claim, hold_ms: u64, stamp: u64) -> Option<u64> {
        while self.leases.len() >= MAX_LEASES || self.keys_bytes + claim.key.len() > MAX_LEASE_KEYS_BYTES {
            self.end(*self.loads.first()?);
        }
        self.last_token += 1;
        let (token, line, holder) = (self.last_token, self.caller.line, Bytes::from(claim.holder));
        let (key, _) = self.open_queue(claim);
        self.keys_bytes += key.len();
        if claim.want == Want::Load {
            self.loads.insert(token);
        }
        let lease = Lease {
            want: claim.want,
            stamp,
            key,
            holder,
            line,
            end_us: 0,
            is_kept: false,
            failure: None,
        };
        self.leases.insert(token, lease);
        self.hold(claim, token, hold_ms);
        Some(token)
    }

    /// Start the hold of a new or released token, on the caller's line.
    fn hold(&mut self, claim: Claim, token: u64, hold_ms: u64) {
        let Some(lease) = self.leases.get_mut(&token) else { return };
        lease.line = self.caller.line;
        if lease.line & SHARED_LINE == 0 {
            self.line_tokens.insert((lease.line, token));
        }
        let holder = lease.holder.clone();
        let (_, queue) = self.open_queue(claim);
        queue.released.remove(&holder);
        queue.tokens.insert(holder, token);
        self.renew(token, hold_ms);
    }

    pub fn renew(&mut self, token: u64, hold_ms: u64) {
        let end_us = self.now_us() + hold_ms * 1000;
        let Some(lease) = self.leases.get_mut(&token) else { return };
        self.ends.remove(&(lease.end_us, token));
        lease.end_us = end_us;
        self.ends.insert((end_us, token));
    }

    pub fn end(&mut self, token: u64) {
        let Some(lease) = self.leases.remove(&token) else { return };
        self.loads.remove(&token);
        self.ends.remove(&(lease.end_us, token));
        if self.line_tokens.remove(&(lease.line, token)) {
            self.released_lines.insert(lease.line);
        }
        self.keys_bytes -= lease.key.len() + lease.failure.map_or(0, |failure| failure.detail.len());
        let group = if lease.want == Want::Turn { &lease.holder[..] } else { b"" };
        self.shorten_queue(lease.want, &lease.key, group, |queue| {
            queue.tokens.remove(&lease.holder);
            queue.released.remove(&lease.holder);
        });
    }

    /// End a load lease. Its waiters get the text, and so do callers within `lasts_ms`.
    pub fn fail(&mut self, token: u64, text: &[u8], detail: &[u8], lasts_ms: u64) {
        let Some(lease) = self.leases.get_mut(&token) else { return };
        if !self.ends.contains(&(lease.end_us, token)) {
            // The token is released: the waiters wait for another holder.
            return self.end(token);
        }
        let fits = self.keys_bytes + detail.len() <= MAX_LEASE_KEYS_BYTES;
        let failure = Failure {
            text: text.into(),
            detail: if fits { detail.into() } else { Bytes::default() },
        };
        self.keys_bytes += failure.detail.len();
        let key = lease.key.clone();
        (lease.failure, lease.is_kept) = (Some(failure.clone()), false);
        if self.line_tokens.remove(&(lease.line, token)) {
            self.released_lines.insert(lease.line);
        }
        while let Some(ticket) = self.first(Want::Load, &key, b"") {
            self.dismiss(ticket, Dismissal::Failed(failure.clone()));
        }
        self.renew(token, lasts_ms);
        self.expire();
    }

    /// Something has happened to a key: its waiters look again. True if that has voided a lease.
    #[cold]
    pub fn touch(&mut self, key: &[u8], voids: bool) -> bool {
        if !self.queues.contains_key(key) {
            return false;
        }
        self.wake_first(Want::Load, key, b"");
        self.wake_first(Want::Lock, key, b"");
        self.end_turns(key);
        let Some(queue) = self.queue(Want::Load, key).filter(|_| voids) else {
            return false;
        };
        let tokens: Vec<u64> = queue.tokens.values().chain(queue.released.values()).copied().collect();
        let mut was_held = false;
        for token in tokens {
            let is_valid = self.get(key, token).is_some();
            if !is_valid || self.filling.is_none_or(|filling| token <= filling) {
                self.end(token);
                was_held |= is_valid;
            }
        }
        was_held
    }

    /// End the turns at a key, and wake the first waiter of each group.
    fn end_turns(&mut self, key: &[u8]) {
        while let Some(&token) = self.queue(Want::Turn, key).and_then(|queue| queue.tokens.values().next()) {
            self.end(token);
        }
        let mut from: Place = (Bytes::default(), 0);
        while let Some(((group, _), &ticket)) = self.queue(Want::Turn, key).and_then(|queue| queue.order.range(from..).next()) {
            from = (group.clone(), u64::MAX);
            self.set_due(ticket, 0);
        }
    }

    /// Void the load leases of these keys; how many there were.
    pub fn void_where(&mut self, is_meant: impl Fn(&[u8]) -> bool) -> usize {
        self.expire();
        let keys: Vec<Bytes> = self.queues.keys().filter(|key| is_meant(key)).cloned().collect();
        keys.iter().filter(|key| self.touch(key, true)).count()
    }

    /// The same for keys that begin so, in the prefix's database.
    pub fn void_prefix(&mut self, prefix: &[u8]) -> usize {
        self.void_where(|key| key.starts_with(prefix) && is_shown(key, Some(prefix)))
    }

    /// End permits too, and have every queue try again.
    pub fn end_all(&mut self) {
        self.void_where(|_| true);
        self.has_permit_gap = true;
        while let Some(&(_, token)) = self.ends.first() {
            self.end(token);
        }
    }

    /// End all leases and permits of these keys, and have all their waiters try again.
    pub fn end_where(&mut self, is_meant: impl Fn(&[u8]) -> bool) {
        let tokens: Vec<u64> = self.leases.iter().filter(|(_, lease)| is_meant(&lease.key)).map(|(&token, _)| token).collect();
        tokens.into_iter().for_each(|token| self.end(token));
        let tickets: Vec<u64> = self.waiters.iter().filter(|(_, waiter)| is_meant(&waiter.key)).map(|(&ticket, _)| ticket).collect();
        tickets.into_iter().for_each(|ticket| self.set_due(ticket, 0));
    }

    /// End all that a holder has or waits for at a key. False if there is nothing.
    pub fn withdraw(&mut self, key: &[u8], holder: &[u8]) -> bool {
        let mut is_known = false;
        for want in [Want::Load, Want::Permit, Want::Lock, Want::Turn] {
            let claim = Claim {
                want,
                key,
                holder,
                group: b"",
            };
            if let Some(ticket) = self.ticket_of(claim) {
                self.dismiss(ticket, Dismissal::Withdrawn);
                is_known = true;
            }
            if let Some(token) = self.token_of(claim).or_else(|| self.released_token(claim)) {
                self.end(token);
                is_known = true;
            }
        }
        is_known
    }

    /// Whether a lease would end with this line.
    #[inline]
    pub fn has_line(&self, line: u64) -> bool {
        !self.line_tokens.is_empty() && self.line_tokens.range((line, 0)..=(line, u64::MAX)).next().is_some()
    }

    /// A line that has lost a lease. Each is named once.
    #[inline]
    pub fn next_released_line(&mut self) -> Option<u64> {
        self.released_lines.pop_first()
    }

    /// Let a line's permits outlast it, until `reclaim` moves them to another line.
    pub fn detach_permits(&mut self, line: u64) {
        let tokens: Vec<u64> = self.line_tokens.range((line, 0)..=(line, u64::MAX)).map(|pair| pair.1).collect();
        let end_us = self.now_us() + DETACHED_PERMIT_MS * 1000;
        for token in tokens {
            let Some(lease) = self.leases.get_mut(&token).filter(|lease| lease.want == Want::Permit) else { continue };
            self.line_tokens.remove(&(line, token));
            lease.line |= SHARED_LINE;
            if lease.end_us > end_us {
                self.renew(token, DETACHED_PERMIT_MS);
            }
        }
    }

    pub fn end_line(&mut self, line: u64) {
        let first = |set: &BTreeSet<(u64, u64)>| set.range((line, 0)..=(line, u64::MAX)).next().map(|pair| pair.1);
        while let Some(ticket) = first(&self.line_tickets) {
            self.dismiss(ticket, Dismissal::Withdrawn);
        }
        while let Some(token) = first(&self.line_tokens) {
            self.release(token);
        }
    }

    // ------------------------------------------------------------ waiters

    fn first(&self, want: Want, key: &[u8], group: &[u8]) -> Option<u64> {
        let ((found, _), &ticket) = self.queue(want, key)?.order.range((Bytes::from(group), 0)..).next()?;
        (**found == *group).then_some(ticket)
    }

    fn ticket_of(&self, claim: Claim) -> Option<u64> {
        self.queue(claim.want, claim.key)?.tickets.get(claim.holder).copied()
    }

    /// Whether nobody waits before this holder.
    pub fn is_next(&self, claim: Claim) -> bool {
        self.first(claim.want, claim.key, claim.group) == self.ticket_of(claim)
    }

    /// Of the running request.
    pub fn dismissal(&self) -> Option<Dismissal> {
        self.waiters.get(&self.caller.ticket)?.dismissal.clone()
    }

    /// Park the running request, unless it cannot wait or its time is over. `free_in_ms`: when the key expires.
    pub fn wait(&mut self, claim: Claim, wait_ms: u64, free_in_ms: Option<u64>) {
        let (ticket, now_us) = (self.caller.ticket, self.now_us());
        let known_us = self.waiters.get(&ticket).map(|waiter| waiter.until_us);
        let until_us = known_us.unwrap_or(now_us + wait_ms * 1000);
        if ticket == 0 || until_us <= now_us {
            return self.keep_place(ticket, now_us);
        }
        self.parked = Some(0);
        if ticket == TICKET_LATER {
            return;
        }
        // A waiter that returns to the front may have missed its wake-up.
        let free_in_ms = if known_us.is_none() && self.kept_places.contains_key(claim.holder) { Some(0) } else { free_in_ms };
        if known_us.is_none() {
            self.parked = Some(self.enqueue(claim, until_us));
        }
        let look_in_ms = free_in_ms
            .filter(|_| self.is_next(claim))
            .map_or(wait_ms, |ms| ms.min(wait_ms));
        self.set_due(ticket, until_us.min(now_us + look_in_ms * 1000));
    }

    fn keep_place(&mut self, ticket: u64, now_us: u64) {
        let Some(waiter) = self.waiters.get(&ticket).filter(|waiter| matches!(waiter.want, Want::Permit | Want::Lock)) else {
            return;
        };
        self.kept_places.insert(waiter.holder.clone(), (waiter.place.1, now_us + PLACE_KEPT_US));
        self.kept_order.push_back((now_us + PLACE_KEPT_US, waiter.holder.clone()));
        while self.kept_order.len() > MAX_LEASES || self.kept_order[0].0 <= now_us {
            let (until_us, holder) = self.kept_order.pop_front().expect("the newest one stays");
            if self.kept_places.get(&holder).is_some_and(|kept| kept.1 == until_us) {
                self.kept_places.remove(&holder);
            }
        }
    }

    /// A holder that waits already keeps its place: returns its former ticket, else 0.
    fn enqueue(&mut self, claim: Claim, until_us: u64) -> u64 {
        let Caller { line, ticket, .. } = self.caller;
        let former = self.ticket_of(claim).unwrap_or(0);
        self.last_place += 1;
        let kept = self.kept_places.remove(claim.holder).filter(|kept| kept.1 > self.now_us());
        let number = self.waiters.get(&former).map_or(kept.map_or(self.last_place, |kept| kept.0), |waiter| waiter.place.1);
        let place = (Bytes::from(claim.group), number);
        self.end_wait(former);
        let holder = Bytes::from(claim.holder);
        let (key, queue) = self.open_queue(claim);
        queue.tickets.insert(holder.clone(), ticket);
        queue.order.insert(place.clone(), ticket);
        self.line_tickets.insert((line, ticket));
        let waiter = Waiter {
            want: claim.want,
            key,
            holder,
            line,
            place,
            until_us,
            due_us: 0,
            dismissal: None,
        };
        self.waiters.insert(ticket, waiter);
        former
    }

    fn set_due(&mut self, ticket: u64, due_us: u64) {
        let Some(waiter) = self.waiters.get_mut(&ticket) else { return };
        self.due.remove(&(waiter.due_us, ticket));
        waiter.due_us = due_us;
        self.due.insert((due_us, ticket));
    }

    fn wake_first(&mut self, want: Want, key: &[u8], group: &[u8]) {
        if let Some(ticket) = self.first(want, key, group) {
            self.set_due(ticket, 0);
        }
    }

    fn dismiss(&mut self, ticket: u64, dismissal: Dismissal) {
        let Some(waiter) = self.waiters.get_mut(&ticket).filter(|waiter| waiter.dismissal.is_none()) else {
            return;
        };
        waiter.dismissal = Some(dismissal);
        self.line_tickets.remove(&(waiter.line, ticket));
        let (want, key, holder, place) = (waiter.want, waiter.key.clone(), waiter.holder.clone(), waiter.place.clone());
        self.set_due(ticket, 0);
        self.shorten_queue(want, &key, &place.0, |queue| {
            queue.tickets.remove(&holder);
            queue.order.remove(&place);
        });
    }

    /// The request has been answered.
    pub fn end_wait(&mut self, ticket: u64) {
        self.dismiss(ticket, Dismissal::Withdrawn);
        if let Some(waiter) = self.waiters.remove(&ticket) {
            self.due.remove(&(waiter.due_us, ticket));
        }
    }

    /// The ticket of a request that is to run again now.
    pub fn next_due(&mut self) -> Option<u64> {
        self.expire();
        let &(due_us, ticket) = self.due.first()?;
        (due_us <= self.now_us()).then_some(ticket)
    }

    /// How long the worker may sleep; None if nobody waits.
    #[inline]
    pub fn due_in(&self) -> Option<Duration> {
        let due_us = self.due.first()?.0.min(self.ends.first().map_or(u64::MAX, |end| end.0));
        Some(Duration::from_micros(due_us.saturating_sub(self.now_us())))
    }
}

//! Deletion of stream entries: XDEL, XDELEX, XACKDEL and trimming, and how they treat the consumer groups' references.

use super::args::{ids_arg, Keep, References, Trim};
use super::stream;
use crate::owner::collections::large::Large;
use crate::owner::collections::stream::StreamId;
use crate::owner::Owner;
use protocol::number::parse_int;
use protocol::reply::Sink;
use protocol::{Args, Fail, Refused};
use shm::events;

/// The replies of XDELEX and XACKDEL for one id.
const MISSING: i64 = -1;
const DELETED: i64 = 1;
const REFERENCED: i64 = 2;

/// The consumer groups that a policy concerns: none for KEEPREF.
struct Groups {
    policy: References,
    names: Vec<Vec<u8>>,
    /// Every group has read the entries up to this id.
    read_to: StreamId,
}

impl Groups {
    fn of(owner: &mut Owner, large: &Large, policy: References) -> Groups {
        let names = match policy {
            References::Keep => Vec::new(),
            _ => owner.groups(large),
        };
        let groups = names.iter().filter_map(|name| owner.group(large, name));
        let last = groups.map(|group| group.last).min().filter(|_| policy == References::Acked);
        let read_to = last.unwrap_or(StreamId::MAX);
        Groups { policy, names, read_to }
    }

    /// Whether ACKED keeps the entry.
    fn protect(&self, owner: &Owner, large: &Large, id: StreamId) -> bool {
        let is_pending = || self.names.iter().any(|name| owner.pending(large, name, id).is_some());
        self.policy == References::Acked && (id > self.read_to || is_pending())
    }

    /// Delete an entry, and its references if the policy is DELREF. False if there was no entry.
    fn remove(&self, owner: &mut Owner, large: &Large, id: StreamId) -> Result<bool, Refused> {
        if self.policy == References::Delete {
            self.names
                .iter()
                .try_for_each(|name| owner.remove_pending(large, name, id).map(drop))?;
        }
        owner.remove_entry(large, id)
    }

    /// The most writes that `remove` makes.
    fn writes_per_entry(&self) -> usize {
        1 + self.names.len() * (self.policy == References::Delete) as usize
    }
}

fn count_before(owner: &mut Owner, large: &Large, id: StreamId) -> usize {
    id.previous()
        .map_or(0, |last| owner.entry_ranks(large, StreamId::default(), last).end)
}

/// How many entries with generated ids can be added, up to `most`, while `trim` deletes nothing after any of them.
pub fn adds_before_trimming(owner: &mut Owner, large: &Large, by: Trim, most: usize) -> usize {
    let (count, state) = (owner.entry_count(large), owner.stream_state(large));
    let (kept, older) = match by.keep {
        Keep::Newest(kept) => (kept, 0),
        // A new entry might be too old itself.
        Keep::From(id) if id > state.last => return 0,
        Keep::From(id) => (usize::MAX, count_before(owner, large, id)),
    };
    let (node, gone) = (
        owner.compact_limits.stream_node(),
        (state.added as usize).saturating_sub(count),
    );
    let deletes_nothing = |&count: &usize| by.among(count, count.saturating_sub(kept).max(older), node, gone) == 0;
    (count + 1..=count + most).take_while(deletes_nothing).count()
}

/// Delete the oldest entries and return their number.
pub fn trim(owner: &mut Owner, key: &[u8], large: &Large, by: Trim) -> Result<usize, Fail> {
    let count = owner.entry_count(large);
    let (candidates, excess) = match by.keep {
        Keep::Newest(most) => (count, count.saturating_sub(most)),
        Keep::From(id) => {
            let older = count_before(owner, large, id);
            (older, older)
        }
    };
    if excess == 0 {
        return Ok(0);
    }
    let gone = (owner.stream_state(large).added as usize).saturating_sub(count);
    let most = by.among(count, excess, owner.compact_limits.stream_node(), gone);
    if most == 0 {
        return Ok(0);
    }
    let groups = Groups::of(owner, large, by.references);
    let mut ids = Vec::new();
    if !groups.names.is_empty() {
        owner.each_entry(large, 0..candidates, |id, _| {
            ids.extend((!groups.protect(owner, large, id)).then_some(id));
            id <= groups.read_to && ids.len() < most
        });
        if ids.is_empty() {
            return Ok(0);
        }
    }
    // An XADD that trims has both events.
    owner.next_command();
    owner.set_event(events::event("xtrim"));
    if ids.is_empty() {
        let ranks = 0..most.min(candidates);
        if owner.remove_range(key, large, ranks.clone()) {
            return Ok(ranks.len());
        }
        owner.each_entry(large, ranks, |id, _| {
            ids.push(id);
            true
        });
    }
    owner.several(key, ids.len() * groups.writes_per_entry() + 1, |owner| {
        ids.iter().try_for_each(|&id| groups.remove(owner, large, id).map(drop))?;
        owner.put_root(key, large)
    })?;
    Ok(ids.len())
}

/// Delete entries and return a reply for each. With `group`, only entries that are pending there, after acknowledging them.
fn remove(
    owner: &mut Owner,
    key: &[u8],
    large: &Large,
    ids: &[StreamId],
    policy: References,
    group: Option<&[u8]>,
) -> Result<Vec<i64>, Fail> {
    let groups = Groups::of(owner, large, policy);
    let writes = ids.len() * (groups.writes_per_entry() + group.is_some() as usize) + 1;
    owner.several(key, writes, |owner| {
        let (mut replies, mut highest) = (Vec::with_capacity(ids.len()), None);
        for &id in ids {
            replies.push(
                if group.map(|group| owner.remove_pending(large, group, id)).transpose()? == Some(false) {
                    MISSING
                } else if groups.protect(owner, large, id) {
                    REFERENCED
                } else if groups.remove(owner, large, id)? {
                    highest = highest.max(Some(id));
                    DELETED
                } else {
                    group.map_or(MISSING, |_| DELETED)
                },
            );
        }
        if let Some(highest) = highest {
            let mut state = owner.stream_state(large);
            state.max_deleted = state.max_deleted.max(highest);
            owner.put_stream_state(large, state)?;
            owner.put_root(key, large)?;
        }
        Ok(replies)
    })
}

/// XDEL key id ...
pub fn delete(owner: &mut Owner, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let replies = match stream(owner, args[1])? {
        Some(large) => remove(owner, args[1], &large, &ids_arg(&args[2..])?, References::Keep, None)?,
        None => Vec::new(),
    };
    out.int(replies.iter().filter(|&&reply| reply == DELETED).count() as i64);
    Ok(())
}

/// XDELEX key [policy] IDS count id ..., or XACKDEL with its `group` after the key.
pub fn delete_by_policy(owner: &mut Owner, args: &Args, group: Option<&[u8]>, out: &mut impl Sink) -> Result<(), Fail> {
    let found = stream(owner, args[1])?;
    let (mut policy, mut ids) = (None, None);
    let mut rest = &args[2 + group.is_some() as usize..];
    while let Some((word, after)) = rest.split_first() {
        rest = match after {
            [count, after @ ..] if word.eq_ignore_ascii_case(b"ids") => {
                let count = parse_int(count).filter(|&count| count > 0);
                let count = count.ok_or_else(|| Fail::err("Number of IDs must be a positive integer"))?;
                let (listed, after) = (after.split_at_checked(count as usize))
                    .ok_or_else(|| Fail::err("The `numids` parameter must match the number of arguments"))?;
                ids = Some(listed);
                after
            }
            _ => {
                policy = Some(
                    References::named(word)
                        .filter(|_| policy.is_none())
                        .ok_or_else(Fail::syntax)?,
                );
                after
            }
        };
    }
    let ids = ids.ok_or_else(|| Fail::err("IDS option is required"))?;
    let replies = match found.filter(|large| group.is_none_or(|name| owner.group(large, name).is_some())) {
        Some(large) => remove(owner, args[1], &large, &ids_arg(ids)?, policy.unwrap_or_default(), group)?,
        None => vec![MISSING; ids.len()],
    };
    out.array(replies.len());
    replies.into_iter().for_each(|reply| out.int(reply));
    Ok(())
}

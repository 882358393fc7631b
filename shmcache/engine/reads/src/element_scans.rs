//! HSCAN, SSCAN and ZSCAN.
//!
//! A scan walks a tree that is ordered by the hashes of the names, and a cursor is a prefix of a hash. So an element that
//! exists from the first step to the last is returned, whatever else changes. A compact collection is returned at once.

use crate::collections::{each, is_live, open, proceed_if, Collection, Large};
use crate::hashes::write_pair;
use crate::random::pairs_in;
use crate::scan::{cursor_arg, MAX_COUNT};
use crate::sets::ascending;
use crate::view::View;
use crate::zset_view::{sorts_below, write_one};
use protocol::number::int_arg;
use protocol::reply::{ReplyRoom, Sink};
use protocol::{Args, Fail, Refused};
use shm::compact::Compact;
use shm::glob;
use shm::layout::roots::score_of;
use shm::layout::Kind;
use shm::tree::{self, member_name, member_tag, score_sort, Element, Pages, Torn, Trees, PLAIN_MEMBER_BYTES_MAX};

/// A cursor of HSCAN or SSCAN is 1 more than a hash without so many low bits.
const CURSOR_SHIFT: u32 = 16;
/// A cursor of ZSCAN is the upper half of a hash, followed by these 16 bits. Those of 0.3.0 are even, and restart the scan.
const ZSCAN_MARK: u16 = 0x5ca1;
/// ZSCAN exceeds COUNT rather than pass many more members than this for each one that it returns.
const PASSED_PER_MEMBER: usize = 64;
/// A step of ZSCAN returns about so many bytes at most.
const BATCH_BYTES_MAX: u64 = 16 << 20;

struct Options<'a> {
    pattern: Option<&'a [u8]>,
    count: usize,
    values: bool,
}

impl<'a> Options<'a> {
    fn parse(args: &[&'a [u8]], kind: Kind) -> Result<Options<'a>, Fail> {
        let mut options = Options {
            pattern: None,
            count: 10,
            values: kind != Kind::Set,
        };
        let mut rest = args.iter();
        while let Some(word) = rest.next() {
            if kind != Kind::Set && word.eq_ignore_ascii_case(if kind == Kind::Hash { b"novalues" } else { b"noscores" }) {
                options.values = false;
                continue;
            }
            let value = *rest.next().ok_or_else(Fail::syntax)?;
            if word.eq_ignore_ascii_case(b"match") {
                options.pattern = Some(value);
            } else if word.eq_ignore_ascii_case(b"count") {
                let count = int_arg(value)?;
                if count < 1 {
                    return Err(Fail::syntax());
                }
                options.count = (count as u64).min(MAX_COUNT) as usize;
            } else {
                return Err(Fail::syntax());
            }
        }
        Ok(options)
    }

    fn keeps(&self, name: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| glob::matches(pattern, name))
    }
}

/// Copies of the elements that pass MATCH. The reply begins with the cursor and their number, which are known last.
struct Batch<'a> {
    options: Options<'a>,
    bytes: Vec<u8>,
    /// The sizes of each name and its value.
    sizes: Vec<(usize, usize)>,
    /// The limit of `bytes`.
    room: ReplyRoom,
    is_too_large: bool,
}

impl Batch<'_> {
    fn push(&mut self, name: &[u8], value: &[u8]) {
        if self.options.keeps(name) {
            let value = if self.options.values { value } else { &[] };
            self.is_too_large |= self.bytes.len() + name.len() + value.len() > self.room.0;
            if self.is_too_large {
                return;
            }
            self.bytes.extend_from_slice(name);
            self.bytes.extend_from_slice(value);
            self.sizes.push((name.len(), value.len()));
        }
    }

    fn push_compact(&mut self, kind: Kind, compact: Compact) {
        if kind == Kind::Zset {
            return compact
                .scored()
                .for_each(|(score, member)| self.push(member, &score.to_le_bytes()));
        }
        match (kind == Kind::Set).then(|| ascending(compact.strings())).flatten() {
            Some(members) => members.into_iter().for_each(|member| self.push(member, &[])),
            None => pairs_in(kind, Some(compact))
                .into_iter()
                .for_each(|(name, value)| self.push(name, value)),
        }
    }

    fn write(&self, kind: Kind, cursor: u64, out: &mut impl Sink) {
        let (mut rest, values) = (&self.bytes[..], self.options.values);
        begin_step(cursor, self.sizes.len() * (1 + values as usize), out);
        for &(name_bytes, value_bytes) in &self.sizes {
            let (name, value) = rest[..name_bytes + value_bytes].split_at(name_bytes);
            rest = &rest[name_bytes + value_bytes..];
            match kind {
                Kind::Zset => write_one((score_of(value), name), values, out),
                _ => write_pair((name, value), true, values, out),
            }
        }
    }
}

fn begin_step(cursor: u64, strings: usize, out: &mut impl Sink) {
    out.array(2);
    out.bytes(itoa::Buffer::new().format(cursor).as_bytes());
    out.array(strings);
}

/// `key cursor [MATCH pattern] [COUNT n] [NOVALUES | NOSCORES]`
pub fn scan<V: View>(view: &mut V, kind: Kind, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let cursor = cursor_arg(args[2])?;
    let mut batch = Options::parse(&args[3..], kind).map(|options| Batch {
        options,
        bytes: Vec::new(),
        sizes: Vec::new(),
        room: view.reply_room(),
        is_too_large: false,
    });
    let next = open(view, args[1], kind, |collection| match (collection, &mut batch) {
        (Collection::Small(None), _) => Ok(None),
        (_, Err(_)) => Ok(Some(0)),
        (Collection::Small(Some(compact)), Ok(batch)) => {
            batch.push_compact(kind, compact);
            Ok(Some(0))
        }
        (Collection::Large(large), Ok(batch)) if kind == Kind::Zset => step_members(large.trees, cursor, batch).map(Some),
        (Collection::Large(large), Ok(batch)) => step_names(large, cursor, batch).map(Some),
    })?;
    match next {
        Some(_) if batch.as_ref().is_ok_and(|batch| batch.is_too_large) => return Err(Refused::ReplyTooLarge.into()),
        Some(next) => batch?.write(kind, next, out),
        // Redis does not check the options if the key is missing.
        None => begin_step(0, 0, out),
    }
    Ok(())
}

/// Visit about `count` elements from the prefix `from` on, and return the next prefix. A prefix lacks `shift` bits of a hash.
fn step(
    tree: &mut tree::View<impl Pages>,
    shift: u32,
    from: u64,
    count: usize,
    mut visit: impl FnMut(Element),
) -> Result<Option<u64>, Torn> {
    let Some(sort) = from.checked_mul(1 << shift) else {
        return Ok(None);
    };
    let (skip, total, format) = (sorts_below(tree, sort)?, tree.top.count() as usize, tree.format);
    let (mut seen, mut last, mut next) = (0, None, None);
    tree.visit(skip as u64, false, |element, _| {
        // Elements with the same prefix are in one step.
        if seen + 1 >= count {
            let prefix = format.key(element.name, &[]).sort >> shift;
            next = last.replace(prefix).filter(|&last| last != prefix).map(|_| prefix);
        }
        if next.is_none() {
            visit(element);
            seen += 1;
        }
        proceed_if(next.is_none() && seen <= total)
    })?;
    // Otherwise the tree is corrupt, and the scan might never end.
    (seen <= total && next.is_none_or(|next| next > from))
        .then_some(next)
        .ok_or(Torn)
}

fn step_names(Large { trees, now_ms }: Large<impl Pages>, cursor: u64, batch: &mut Batch) -> Result<u64, Torn> {
    let next = step(
        &mut trees.view(0),
        CURSOR_SHIFT,
        cursor.saturating_sub(1),
        batch.options.count,
        |element| {
            if is_live(element.deadline, now_ms) {
                batch.push(element.name, element.value);
            }
        },
    )?;
    Ok(next.map_or(0, |next| next + 1))
}

/// The digest of a long member, and its tag.
type DigestName = [u8; PLAIN_MEMBER_BYTES_MAX + 4];

/// A long member as the tree of scores by member has it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Digest {
    sort: u64,
    tag: [u8; 4],
    name: DigestName,
}

/// The second tree has only digests of long members, so those are searched among the members of equal score in the first.
fn step_members(trees: &mut Trees<impl Pages>, cursor: u64, batch: &mut Batch) -> Result<u64, Torn> {
    let from = if cursor as u16 == ZSCAN_MARK { cursor >> u16::BITS } else { 0 };
    let count_max = (BATCH_BYTES_MAX * trees.count() as u64 / trees.head.bytes.max(1)).clamp(1, BATCH_BYTES_MAX) as usize;
    let mut count = batch.options.count.min(count_max);
    loop {
        let mut digests = Vec::new();
        let next = step(
            &mut trees.view(1),
            u32::BITS,
            from,
            count,
            |member| match DigestName::try_from(member.name) {
                Ok(name @ [.., a, b, c, d]) => digests.push(Digest {
                    sort: score_sort(score_of(member.value)),
                    tag: [a, b, c, d],
                    name,
                }),
                Err(_) => batch.push(member.name, member.value),
            },
        )?;
        digests.sort_unstable();
        let (tree, mut runs) = (&mut trees.view(0), Vec::new());
        for equal in digests.chunk_by(|one, other| one.sort == other.sort) {
            runs.push((
                sorts_below(tree, equal[0].sort)?..sorts_below(tree, equal[0].sort.saturating_add(1))?,
                equal,
            ));
        }
        // Long runs need a larger batch, or a whole scan would take quadratic time.
        let needed = (runs.iter().map(|(ranks, _)| ranks.len()).sum::<usize>() / PASSED_PER_MEMBER).min(count_max);
        if next.is_some() && needed >= 2 * count {
            count = needed;
            batch.bytes.clear();
            batch.sizes.clear();
            continue;
        }
        for (ranks, equal) in runs {
            each(tree, ranks, false, |member| {
                if is_among(member.name, equal) {
                    batch.push(member.name, member.value);
                }
            })?;
        }
        return Ok(next.map_or(0, |next| next << u16::BITS | u64::from(ZSCAN_MARK)));
    }
}

/// `digests` must be sorted, and have equal scores.
fn is_among(member: &[u8], digests: &[Digest]) -> bool {
    if member.len() <= PLAIN_MEMBER_BYTES_MAX {
        return false;
    }
    let tag = member_tag(member);
    digests.binary_search_by_key(&tag, |digest| digest.tag).is_ok() && {
        let name = member_name(member);
        digests
            .binary_search_by_key(&(tag, &name[..]), |digest| (digest.tag, &digest.name[..]))
            .is_ok()
    }
}

//! Collections as commands use them: opened by key, small ones rewritten whole, large ones changed a part at a time.
//!
//! A change of a large collection is the records of its parts, then its root written anew: so the root's stamp is that of the last change, which
//! is what WATCH and last-write-wins look at. One part may be changed without a group, for a kill between the two records leaves a change that
//! nobody was told of; several belong in one (`grouped`), up to what the log takes.

use super::long_names::key_of;
use super::order::{Item, Order, Position};
use super::{name_at, value_at};
use crate::index::{Found, PREFETCHED};
use crate::owner::{Entry, Owner};
use protocol::Refused;
use shm::compact::{string_bytes, Builder, Compact};
use shm::layout::roots::{has_long_names, root_id, root_value, score_of, FORM_COMPACT, ROOT_BYTES};
use shm::layout::*;
use shm::parts::{part_key, CollectionId, MAX_NAME_BYTES};
use shm::slots::slot_of;
use xxhash_rust::xxh3::xxh3_64;

/// Up to here a collection is one compact entry: elements, and bytes of each field, value or member.
#[derive(Clone, Copy, Debug, Default)]
pub struct CompactLimit {
    pub elements: usize,
    pub element_bytes: usize,
    /// Up to this size of all elements, `element_bytes` does not apply. No option sets it: see `compact_form.rs`.
    pub total_bytes: usize,
    /// Likewise, a set may have so many members if all are integers.
    pub integers: usize,
}

#[derive(Clone, Copy, Debug)]
pub struct CompactLimits {
    pub hash: CompactLimit,
    pub list: CompactLimit,
    pub set: CompactLimit,
    pub zset: CompactLimit,
    /// Entries of a stream that go together when it is trimmed roughly; 0: as many as by default.
    pub stream_node_entries: usize,
}

const STREAM_NODE_ENTRIES: usize = 100;
/// What a part takes beside name and value: head and name of its entry, its share of the index, its item in the order, rounding.
pub(in crate::owner) const PART_BYTES: u64 = 80;

impl Default for CompactLimits {
    fn default() -> CompactLimits {
        let limit = CompactLimit {
            elements: 128,
            element_bytes: 64,
            ..CompactLimit::default()
        };
        CompactLimits {
            hash: limit,
            list: limit,
            set: limit,
            zset: limit,
            stream_node_entries: STREAM_NODE_ENTRIES,
        }
    }
}

/// What an option may set them to at most: a compact collection is written anew with every change, and its elements may have to become parts.
pub const COMPACT_ENTRIES_MAX: usize = 65_536;
const COMPACT_BYTES_MAX: usize = MAX_NAME_BYTES;

impl CompactLimits {
    /// Every limit by the name of its option.
    pub fn options(&self) -> [(&'static str, usize); 9] {
        [
            ("hash_compact_entries", self.hash.elements),
            ("hash_compact_bytes", self.hash.element_bytes),
            ("list_compact_entries", self.list.elements),
            ("list_compact_bytes", self.list.element_bytes),
            ("set_compact_entries", self.set.elements),
            ("set_compact_bytes", self.set.element_bytes),
            ("zset_compact_entries", self.zset.elements),
            ("zset_compact_bytes", self.zset.element_bytes),
            ("stream_node_entries", self.stream_node_entries),
        ]
    }

    /// The limit that an option of `configure` sets, `hash_compact_entries`, `set_compact_bytes` and so on, and its largest value.
    pub fn by_option(&mut self, name: &str) -> Option<(&mut usize, usize)> {
        if name == "stream_node_entries" {
            return Some((&mut self.stream_node_entries, COMPACT_ENTRIES_MAX));
        }
        let (kind, what) = name.split_once('_')?;
        let limit = match kind {
            "hash" => &mut self.hash,
            "list" => &mut self.list,
            "set" => &mut self.set,
            "zset" => &mut self.zset,
            _ => return None,
        };
        match what {
            "compact_entries" => Some((&mut limit.elements, COMPACT_ENTRIES_MAX)),
            "compact_bytes" => Some((&mut limit.element_bytes, COMPACT_BYTES_MAX)),
            _ => None,
        }
    }

    pub fn stream_node(&self) -> usize {
        match self.stream_node_entries {
            0 => STREAM_NODE_ENTRIES,
            entries => entries,
        }
    }

    pub fn of(&self, kind: Kind) -> CompactLimit {
        match kind {
            Kind::Hash => self.hash,
            Kind::List => self.list,
            Kind::Set => self.set,
            Kind::Zset => self.zset,
            // Streams, which may be without entries, are always large.
            _ => CompactLimit::default(),
        }
    }
}

/// The key holds another kind of value.
#[derive(Debug, PartialEq, Eq)]
pub struct WrongKind;

/// A key, looked at as a collection. The entry is valid until the next write.
pub enum Opened {
    Missing,
    Compact(Entry),
    Large(Large),
}

/// A large collection that a command works on. It stays valid while the collection lives.
#[derive(Clone, Copy, Debug)]
pub struct Large {
    pub kind: Kind,
    pub id: u64,
    pub slot: u16,
    /// Of the key, unix ms; 0 = none.
    pub deadline: u64,
    /// As its root said when it was opened.
    pub has_long_names: bool,
}

impl Large {
    #[inline]
    pub fn collection(&self) -> CollectionId {
        CollectionId {
            slot: self.slot,
            id: self.id,
        }
    }
}

/// One element on its own: `name` is the field or member (empty in a list), `value` the hash's value, the list's element or the score's 8 bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Element {
    pub name: Vec<u8>,
    pub value: Vec<u8>,
    /// Of a hash's field, unix ms; 0 = none.
    pub deadline: u64,
}

impl Element {
    pub fn of_set(member: &[u8]) -> Element {
        Element {
            name: member.to_vec(),
            ..Element::default()
        }
    }

    pub fn of_list(value: &[u8]) -> Element {
        Element {
            value: value.to_vec(),
            ..Element::default()
        }
    }
}

impl Owner {
    /// Look at a key as a collection of this kind.
    pub fn open(&mut self, key: &[u8], kind: Kind) -> Result<Opened, WrongKind> {
        let Some(entry) = self.use_key(key) else {
            return Ok(Opened::Missing);
        };
        if entry.meta.kind_code() != kind as u8 {
            return Err(WrongKind);
        }
        Ok(self.opened(key, kind, entry))
    }

    /// As `open`, of an entry that was looked up.
    pub fn opened(&mut self, key: &[u8], kind: Kind, entry: Entry) -> Opened {
        let value = self.value(&entry);
        match root_id(value) {
            Some(id) => {
                let large = Large {
                    kind,
                    id,
                    slot: slot_of(key),
                    deadline: self.deadline(&entry),
                    has_long_names: has_long_names(value),
                };
                self.pin(large.collection());
                self.note_large(key, &large);
                Opened::Large(large)
            }
            None => Opened::Compact(entry),
        }
    }

    /// A compact collection's elements.
    pub fn small(&self, entry: &Entry) -> Compact<'_> {
        static NOTHING: [u8; 8] = [FORM_COMPACT, 0, 0, 0, 0, 0, 0, 0];
        Compact::parse(self.value(entry)).unwrap_or_else(|| Compact::parse(&NOTHING).expect("an empty value"))
    }

    // ------------------------------------------------------------ parts

    /// A live part by its name. `element_value` gives its value.
    pub fn part(&mut self, large: &Large, name: &[u8]) -> Option<Entry> {
        let entry = self.lookup(&key_of(large.collection(), name));
        if entry.is_none() {
            // It may have just expired, and been the last.
            self.drop_if_emptied(large.collection());
        }
        entry
    }

    /// The value of a part that has no deadline, without more ado: it counts as no access.
    pub fn part_value(&self, large: &Large, name: &[u8]) -> Option<&[u8]> {
        let offset = self.visible(&key_of(large.collection(), name))?;
        // On a peer a deleted part leaves a tombstone under its name.
        (!self.meta_of(offset).is_tombstone()).then(|| value_at(&self.map, offset.0))
    }

    pub fn put_part(&mut self, large: &Large, name: &[u8], value: &[u8], deadline: u64) -> Result<(), Refused> {
        if name.len() > MAX_NAME_BYTES {
            return self.put_long_part(large, name, value, deadline);
        }
        let key = part_key(large.slot, large.id, name);
        self.put(&key, large.kind.part(), value, deadline).map(|_| ())
    }

    /// As `put_part`, for a hash outside of transactions (see `replace_field`). `old`: the field as it was looked up just now.
    pub fn put_part_over(
        &mut self,
        old: Option<&Entry>,
        large: &Large,
        name: &[u8],
        value: &[u8],
        deadline: u64,
    ) -> Result<(), Refused> {
        if name.len() > MAX_NAME_BYTES {
            return self.put_long_part(large, name, value, deadline);
        }
        let key = part_key(large.slot, large.id, name);
        if self.in_group() && old.is_some_and(|old| old.place.is_some()) {
            return self.replace_field(&key, value, deadline);
        }
        self.put_over(old, &key, large.kind.part(), value, deadline).map(|_| ())
    }

    /// False if there is none.
    pub fn remove_part(&mut self, large: &Large, name: &[u8]) -> bool {
        self.remove(&key_of(large.collection(), name))
    }

    /// The parts in order. (After a restart the first look at any order waits until all parts are found.)
    pub fn order(&mut self, large: &Large) -> Order<'_> {
        // An error is found again, and told, by `tick`.
        let _ = self.find_parts();
        self.known_order(large)
    }

    /// As `order`, between changes of one command: `order` was called before.
    pub fn known_order(&self, large: &Large) -> Order<'_> {
        debug_assert!(self.knows_parts());
        self.collections.order(large.collection())
    }

    /// As `known_order(large).iter()`, for who looks at each entry: they are on their way to the cache before their turn.
    pub fn each_item(&self, large: &Large) -> impl Iterator<Item = Item> + '_ {
        let order = self.known_order(large);
        let mut ahead = order.iter().skip(PREFETCHED);
        order.iter().inspect(move |_| {
            if let Some(next) = ahead.next() {
                self.map.prefetch(next.at());
                // A short name may lie on the next line.
                self.map.prefetch(next.at() + BUCKET_BYTES / 2);
            }
        })
    }

    pub fn length(&mut self, large: &Large) -> usize {
        self.order(large).len()
    }

    #[inline]
    pub fn item_name(&self, item: Item) -> &[u8] {
        name_at(&self.map, item.at())
    }

    #[inline]
    pub fn item_value(&self, item: Item) -> &[u8] {
        value_at(&self.map, item.at())
    }

    /// Of a hash's field, unix ms; 0 = none.
    pub fn item_deadline(&self, item: Item) -> u64 {
        let offset = Offset(item.at());
        self.map.deadline(offset, self.meta_of(offset))
    }

    /// False for a hash's field whose deadline has passed, and that is not reclaimed yet.
    pub fn item_lives(&self, item: Item) -> bool {
        let deadline = self.item_deadline(item);
        deadline == 0 || deadline > self.expiry_ms()
    }

    /// What an entry says of itself.
    pub fn meta_of(&self, offset: Offset) -> Meta {
        self.map.meta(offset)
    }

    /// Where a part of this sort and name stands or would stand in the order.
    pub fn find_in_order(&self, large: &Large, sort: u64, name: &[u8]) -> (Position, bool) {
        self.known_order(large).find(sort, name, |at| name_at(&self.map, at))
    }

    // ------------------------------------------------------------ roots

    /// A new large collection, invisible until its root is written. Its parts are written first, each for itself: a kill leaves garbage, no half.
    pub fn new_large(&mut self, key: &[u8], kind: Kind, deadline: u64) -> Large {
        let stamp = self.next_stamp();
        // The shards of one transaction use equal stamps, so only the salt keeps their ids apart.
        let id = xxh3_64(&[stamp, self.id_salt].map(u64::to_le_bytes).concat());
        let large = Large {
            kind,
            id,
            slot: slot_of(key),
            deadline,
            has_long_names: false,
        };
        self.pin(large.collection());
        large
    }

    /// Write a large collection's root: make it visible, or say that it changed.
    pub fn put_root(&mut self, key: &[u8], large: &Large) -> Result<(), Refused> {
        let value = root_value(large.id, self.has_long_names(large));
        // In place where nobody else writes, as a deadline (`set_deadline`): what may be another node's root must come with its value.
        if self.has_one_writer() && !self.in_group() {
            let found = self.index.find(&self.map, self.index.hash(key), key);
            if let Some(found) = found.filter(|found| self.is_root_of(found, large, &value)) {
                let origin = self.next_origin();
                self.change_root(key, &found, origin);
                return Ok(());
            }
        }
        self.put(key, large.kind, &value, large.deadline).map(|_| ())
    }

    /// A large collection that was just written has changed so many times more: a stamp and a record for each, published together. Not in a group,
    /// nor among several writers.
    pub fn repeat_root(&mut self, key: &[u8], times: usize) {
        let found = self.index.find(&self.map, self.index.hash(key), key);
        let Some(found) = found.filter(|found| self.is_large_root(found)) else {
            return;
        };
        for left in (0..times).rev() {
            let origin = self.next_origin();
            if left == 0 {
                self.change_root(key, &found, origin);
            } else {
                self.stage_change(key, found.meta.kind(), None, origin);
            }
        }
    }

    /// Whether the entry is this collection's root as it is to be, but for its stamp. (Not a stale one: a sync may find it or miss it.)
    fn is_root_of(&self, found: &Found, large: &Large, value: &[u8; ROOT_BYTES]) -> bool {
        found.meta.kind_code() == large.kind as u8
            && !found.meta.is_stale()
            && self.map.deadline(found.offset, found.meta) == large.deadline
            && value_at(&self.map, found.offset.0) == value
    }

    pub(in crate::owner) fn is_large_root(&self, found: &Found) -> bool {
        found.meta.is_collection() && root_id(value_at(&self.map, found.offset.0)).is_some()
    }

    /// Give a key this collection, whatever it had, compact if it is small; without elements the key is deleted. Elements of a sorted set come in order.
    pub fn store(&mut self, key: &[u8], kind: Kind, elements: &[Element], deadline: u64) -> Result<(), Refused> {
        if elements.is_empty() {
            self.remove(key);
            return Ok(());
        }
        let strings = elements.iter().flat_map(|element| {
            let name = (kind != Kind::List).then_some(&element.name[..]);
            let value = matches!(kind, Kind::Hash | Kind::List).then_some(&element.value[..]);
            name.into_iter().chain(value)
        });
        let score_bytes = if kind == Kind::Zset { 8 * elements.len() } else { 0 };
        let bytes = strings.clone().map(string_bytes).sum::<usize>() + score_bytes;
        if self.compact_limit(kind).fits(elements.len(), bytes, strings) && elements.iter().all(|element| element.deadline == 0) {
            let value = encode(kind, elements);
            return self.put(key, kind, &value, deadline).map(|_| ());
        }
        self.store_large(key, kind, elements, deadline).map(|_| ())
    }

    /// As `store`, large however small it is.
    pub fn store_large(&mut self, key: &[u8], kind: Kind, elements: &[Element], deadline: u64) -> Result<Large, Refused> {
        let bytes = elements
            .iter()
            .map(|element| bytes_within(kind, &element.name, &element.value));
        self.store_filled(key, kind, deadline, bytes.sum(), |owner, large| {
            owner.put_more(large, elements)
        })
    }

    /// As `store_large`, of elements that `fill` puts, and that take about so many bytes.
    pub fn store_filled<E: From<Refused>>(
        &mut self,
        key: &[u8],
        kind: Kind,
        deadline: u64,
        bytes: u64,
        fill: impl FnOnce(&mut Owner, &Large) -> Result<(), E>,
    ) -> Result<Large, E> {
        self.build_large(key, kind, deadline, bytes, |owner, large| {
            fill(owner, large)?;
            Ok(owner.put_root(key, large)?)
        })
    }

    /// As `store_filled`, but `write` also puts the root.
    fn build_large<E: From<Refused>>(
        &mut self,
        key: &[u8],
        kind: Kind,
        deadline: u64,
        bytes: u64,
        write: impl FnOnce(&mut Owner, &Large) -> Result<(), E>,
    ) -> Result<Large, E> {
        self.expire_if_due(key);
        let credit = self.make_room_for(key, bytes)?;
        let large = self.new_large(key, kind, deadline);
        let could_repeat = self.can_repeat();
        // Subkeys are invisible until their root is written, so they need no group for atomicity.
        let written = match credit {
            0 => self.within(|owner| write(owner, &large)),
            _ => self.with_credit(credit, |owner| owner.grouped(|owner| write(owner, &large))),
        };
        if let Err(error) = written {
            self.disregard_records(could_repeat);
            self.collections.condemn(large.collection());
            return Err(error);
        }
        // Repay the credit now, or other shards would evict keys for it.
        while credit > 0 && self.used_bytes() > self.memory_bytes() && self.free_dying() {}
        Ok(large)
    }

    /// Parts of a new collection, a list's behind those that it has.
    pub fn put_more(&mut self, large: &Large, elements: &[Element]) -> Result<(), Refused> {
        if large.kind == Kind::List {
            return self.put_elements(large, elements);
        }
        for some in elements.chunks(PREFETCHED) {
            self.prefetch_parts(large, some.iter().map(|element| &element.name[..]));
            for element in some {
                self.put_part(large, &element.name, &element.value, element.deadline)?;
            }
        }
        Ok(())
    }

    /// Give a key a copy of a large collection, part by part. The key `deleted` goes in one group with the copy's root.
    pub fn copy_large(&mut self, from: &Large, key: &[u8], deleted: Option<&[u8]>) -> Result<(), Refused> {
        self.order(from);
        // Writing may move parts: all are read first.
        let mut bytes = Vec::new();
        let mut parts = Vec::new();
        for item in self.each_item(from) {
            if self.item_lives(item) {
                let (name, value) = (self.item_name(item), self.item_value(item));
                bytes.extend_from_slice(name);
                bytes.extend_from_slice(value);
                let kind = self.meta_of(Offset(item.at())).kind();
                parts.push((name.len(), value.len(), kind, self.item_deadline(item)));
            }
        }
        if parts.is_empty() {
            self.remove_all(&[&[key][..], deleted.as_slice()].concat());
            return Ok(());
        }
        let room = bytes.len() as u64 + parts.len() as u64 * PART_BYTES;
        self.build_large(key, from.kind, from.deadline, room, |owner, large| {
            let mut rest = &bytes[..];
            for some in parts.chunks(PREFETCHED) {
                let mut left = rest;
                owner.prefetch_parts(large, some.iter().map(|&(name, value, ..)| cut(&mut left, name, value).0));
                for &(name, value, kind, deadline) in some {
                    let (name, value) = cut(&mut rest, name, value);
                    match kind {
                        Kind::ListChunk => _ = owner.put(&part_key(large.slot, large.id, name), kind, value, deadline)?,
                        _ => owner.put_part(large, name, value, deadline)?,
                    }
                }
            }
            let Some(deleted) = deleted else {
                return owner.put_root(key, large);
            };
            owner.grouped(|owner| owner.put_root(key, large).map(|()| _ = owner.remove(deleted)))
        })
        .map(drop)
    }

    /// Make a compact collection large, its elements and deadline unchanged.
    pub fn enlarge(&mut self, key: &[u8], kind: Kind, entry: &Entry) -> Result<Large, Refused> {
        let deadline = self.deadline(entry);
        let elements = decode(kind, self.small(entry));
        let could_repeat = self.can_repeat();
        let stored = self.with_event(shm::events::ENLARGED, |owner| owner.store_large(key, kind, &elements, deadline));
        stored.inspect(|_| self.disregard_records(could_repeat))
    }

    /// All elements of a collection, in order (a hash's and a set's in none that means anything).
    pub fn elements(&mut self, key: &[u8], kind: Kind, entry: Entry) -> Vec<Element> {
        match self.opened(key, kind, entry) {
            Opened::Missing => Vec::new(),
            Opened::Compact(entry) => decode(kind, self.small(&entry)),
            Opened::Large(large) => {
                let length = self.length(&large);
                if kind == Kind::List {
                    return self.list_range(&large, 0..length).map(Element::of_list).collect();
                }
                self.each_item(&large).filter_map(|item| self.element(item)).collect()
            }
        }
    }

    /// A part as an element; None if it has expired.
    fn element(&self, item: Item) -> Option<Element> {
        if !self.item_lives(item) {
            return None;
        }
        Some(Element {
            name: self.item_name(item).to_vec(),
            value: self.item_value(item).to_vec(),
            deadline: self.item_deadline(item),
        })
    }
}

/// About what an element takes in a large collection. A list has several in a part.
pub fn bytes_within(kind: Kind, name: &[u8], value: &[u8]) -> u64 {
    let besides = if kind == Kind::List { 2 } else { PART_BYTES };
    (name.len() + value.len()) as u64 + besides
}

/// Cut a name and a value off from the front.
fn cut<'a>(left: &mut &'a [u8], name: usize, value: usize) -> (&'a [u8], &'a [u8]) {
    let (part, behind) = left.split_at(name + value);
    *left = behind;
    part.split_at(name)
}

/// A compact value of these elements.
pub fn encode(kind: Kind, elements: &[Element]) -> Vec<u8> {
    let room = elements
        .iter()
        .map(|element| element.name.len() + element.value.len() + 10)
        .sum();
    let mut builder = Builder::with_room(room);
    for element in elements {
        match kind {
            Kind::Hash => builder.pair(&element.name, &element.value),
            Kind::List => builder.string(&element.value),
            Kind::Set => builder.string(&element.name),
            Kind::Zset => builder.scored(score_of(&element.value), &element.name),
            other => unreachable!("{other:?} is no collection"),
        }
    }
    builder.finish()
}

/// The elements of a compact value.
pub fn decode(kind: Kind, compact: Compact) -> Vec<Element> {
    let element = |name: &[u8], value: &[u8]| Element {
        name: name.to_vec(),
        value: value.to_vec(),
        deadline: 0,
    };
    match kind {
        Kind::Hash => compact.pairs().map(|(field, value)| element(field, value)).collect(),
        Kind::List => compact.strings().map(Element::of_list).collect(),
        Kind::Set => compact.strings().map(|member| element(member, &[])).collect(),
        Kind::Zset => compact
            .scored()
            .map(|(score, member)| element(member, &score.to_le_bytes()))
            .collect(),
        // A stream is never compact, whatever a record of another host says.
        _ => Vec::new(),
    }
}

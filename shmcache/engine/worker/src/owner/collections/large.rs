//! Collections as commands use them: opened by key, small ones rewritten whole, large ones changed a part at a time.
//!
//! A change of a large collection is the records of its parts, then its root written anew: so the root's stamp is that of the last change, which
//! is what WATCH and last-write-wins look at. One part may be changed without a group, for a kill between the two records leaves a change that
//! nobody was told of; several belong in one (`grouped`), up to what the log takes.

use super::tree::items::{each_element, Item};
use super::value_at;
use crate::index::Found;
use crate::owner::{Entry, Owner};
use protocol::Refused;
use shm::compact::{string_bytes, Builder, Compact};
use shm::layout::roots::{has_long_names, root_id, root_value, score_of, FORM_COMPACT, ROOT_BYTES};
use shm::layout::*;
use shm::parts::{CollectionId, MAX_NAME_BYTES};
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
/// What a single leaf takes in addition to name and value: its header, its subkey, its slot, and rounding.
pub(in crate::owner) const PART_BYTES: u64 = 80;
/// The same for a packed element, with its share of the page's header and slot.
const PACKED_BYTES: u64 = 4;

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

    /// The number of elements, including expired fields; in a stream, of its entries.
    #[inline]
    pub fn length(&self, large: &Large) -> usize {
        self.items(large).count()
    }

    /// About what an element takes in a large collection.
    pub fn bytes_within(&self, kind: Kind, name_bytes: usize, value_bytes: usize) -> u64 {
        let bytes = (name_bytes + value_bytes) as u64;
        let is_packed = self.has_one_writer() && bytes <= shm::tree::PACKED_ELEMENT_BYTES_MAX as u64;
        let by_member = if kind == Kind::Zset { name_bytes.min(20) as u64 + 8 + PACKED_BYTES } else { 0 };
        bytes + by_member + if is_packed { PACKED_BYTES + bytes / 16 } else { PART_BYTES }
    }

    /// What an entry says of itself.
    pub fn meta_of(&self, offset: Offset) -> Meta {
        self.map.meta(offset)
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
            .map(|element| self.bytes_within(kind, element.name.len(), element.value.len()));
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
        let put = |element: &Element| self.put_part(large, &element.name, &element.value, element.deadline).map(drop);
        elements.iter().try_for_each(put)
    }

    /// Give a key a copy of a large collection, part by part. The key `deleted` goes in one group with the copy's root.
    pub fn copy_large(&mut self, from: &Large, key: &[u8], deleted: Option<&[u8]>) -> Result<(), Refused> {
        // Writing may move pages, so all elements are read first.
        let (mut bytes, mut parts, mut room) = (Vec::new(), Vec::new(), 0);
        each_element(&self.map, &self.head(from.collection(), from.kind), |item, _| {
            if self.is_live(&item) {
                bytes.extend_from_slice(item.name);
                bytes.extend_from_slice(item.value);
                parts.push((item.name.len(), item.value.len(), item.is_chunk, item.deadline));
                room += self.bytes_within(from.kind, item.name.len(), item.value.len());
            }
            true
        });
        if parts.is_empty() {
            self.remove_all(&[&[key][..], deleted.as_slice()].concat());
            return Ok(());
        }
        self.build_large(key, from.kind, from.deadline, room, |owner, large| {
            let mut rest = &bytes[..];
            for &(name, value, is_chunk, deadline) in &parts {
                let (name, value) = cut(&mut rest, name, value);
                owner.put_item(large, Item { name, value, deadline, is_chunk })?;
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
                let owned = |item: Item| Element {
                    name: item.name.to_vec(),
                    value: item.value.to_vec(),
                    deadline: item.deadline,
                };
                self.items(&large).all().filter(|item| self.is_live(item)).map(owned).collect()
            }
        }
    }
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

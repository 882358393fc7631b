//! Streams as Redis writes them: entries in listpacks that are named by their first id, then what is known of the stream and of its consumer groups.
//!
//! ```text
//! a listpack: count, deleted, number of fields, field …, 0, then its entries:
//!             flags, id less that of the listpack (2), value … | number of fields, field, value …, number of these elements
//! ```
//! An entry whose fields are those of the listpack has values only.

use super::packs::{Builder, Form, Pack};
use super::source::{Read, Source, Trouble};
use super::writing::{put_number, put_string};
use super::Visit;
use crate::owner::collections::stream::{entry_value, Consumer, Group, Part, Pending, State, StreamId};
use shm::compact::Compact;
use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};

const DELETED: i64 = 1;
const SAME_FIELDS: i64 = 2;
const NODE_ENTRIES: i64 = 100;
const NODE_BYTES: usize = 4096;
/// Bytes of a listpack before the number of its entries: its header and the byte that says how the number is written.
const COUNT_AT: usize = 7;

fn id_of(bytes: [u8; 16]) -> StreamId {
    let both = u128::from_be_bytes(bytes);
    StreamId {
        ms: (both >> 64) as u64,
        seq: both as u64,
    }
}

fn bytes_of(id: StreamId) -> [u8; 16] {
    ((id.ms as u128) << 64 | id.seq as u128).to_be_bytes()
}

fn id(source: &mut Source) -> Read<StreamId> {
    Ok(StreamId {
        ms: source.number()?,
        seq: source.number()?,
    })
}

/// `form`: 1 to 5, each with more than the one before: what is known of the stream, when a consumer was active, requests that came twice, entries that
/// were given back.
pub fn read(source: &mut Source, form: u8, visit: &mut Visit) -> Read<()> {
    for _ in 0..source.number()? {
        let first = <[u8; 16]>::try_from(&*source.string()?).map_err(|_| Trouble::Bad)?;
        let pack = source.string()?;
        read_entries(source, id_of(first), &pack, visit)?;
    }
    source.number()?;
    let mut state = State {
        last: id(source)?,
        ..State::default()
    };
    if form > 1 {
        id(source)?;
        state.max_deleted = id(source)?;
        state.added = source.number()?;
    }
    visit(&Part::State.name(), &state.to_value(), 0)?;
    for _ in 0..source.number()? {
        read_group(source, form, visit)?;
    }
    if form > 3 {
        for _ in 0..2 {
            source.number()?;
        }
        for _ in 0..source.number()? {
            source.string()?;
            for _ in 0..source.number()? {
                source.string()?;
                id(source)?;
            }
        }
        for _ in 0..2 {
            source.number()?;
        }
    }
    Ok(())
}

fn read_entries(source: &mut Source, first: StreamId, pack: &[u8], visit: &mut Visit) -> Read<()> {
    let mut pack = Pack::open(Form::Listpack, pack)?;
    let (count, deleted, width) = (pack.cell()?.number()?, pack.cell()?.number()?, pack.cell()?.number()?);
    let mut shared = Vec::new();
    for _ in 0..width {
        shared.push(pack.cell()?.text());
    }
    let shared_bytes: usize = shared.iter().map(|field| field.len()).sum();
    pack.cell()?;
    if count < 0 || deleted < 0 {
        return Err(Trouble::Bad);
    }
    let (mut read, mut fields) = (0, Vec::<Cow<[u8]>>::new());
    while let Some(flags) = pack.next()? {
        let flags = flags.number()?;
        let id = StreamId {
            ms: first.ms.wrapping_add(pack.cell()?.number()? as u64),
            seq: first.seq.wrapping_add(pack.cell()?.number()? as u64),
        };
        fields.clear();
        if flags & SAME_FIELDS != 0 {
            source.spend(shared_bytes)?;
            for field in &shared {
                fields.push(Cow::Borrowed(field));
                fields.push(pack.cell()?.text());
            }
        } else {
            for _ in 0..pack.cell()?.number()? {
                fields.push(pack.cell()?.text());
                fields.push(pack.cell()?.text());
            }
        }
        pack.cell()?;
        read += 1;
        if flags & DELETED == 0 {
            let fields: Vec<&[u8]> = fields.iter().map(|field| &**field).collect();
            visit(&Part::Entry(id).name(), &entry_value(&fields), 0)?;
        }
    }
    if count.checked_add(deleted) == Some(read) {
        Ok(())
    } else {
        Err(Trouble::Bad)
    }
}

fn read_group(source: &mut Source, form: u8, visit: &mut Visit) -> Read<()> {
    let name = source.string()?;
    let last = id(source)?;
    let read = if form > 1 { Some(source.number()?) } else { None };
    let group = Group {
        last,
        read: read.filter(|&read| read != u64::MAX),
    };
    visit(&Part::Group(&name).name(), &group.to_value(), 0)?;
    // Whose a pending entry is comes behind all of them.
    let (mut pendings, mut consumers) = (HashMap::new(), Vec::new());
    for _ in 0..source.number()? {
        let id = id_of(source.chunk()?);
        pendings.insert(id, (source.word()?, source.number()?, usize::MAX));
    }
    for _ in 0..source.number()? {
        let consumer = source.string()?;
        let seen_ms = source.word()?;
        let active_ms = if form > 2 { source.word()? } else { seen_ms };
        let known = Consumer { seen_ms, active_ms };
        source.spend(name.len())?;
        visit(&Part::Consumer(&name, &consumer).name(), &known.to_value(), 0)?;
        for _ in 0..source.number()? {
            let (_, _, whose) = pendings.get_mut(&id_of(source.chunk()?)).ok_or(Trouble::Bad)?;
            *whose = consumers.len();
        }
        consumers.push(consumer);
    }
    if form > 4 {
        for _ in 0..source.number()? {
            source.chunk::<16>()?;
        }
    }
    for (id, (delivered_ms, count, whose)) in pendings {
        let consumer = consumers.get(whose).map_or(&[][..], |name| name);
        // Each has both names here, and neither there.
        source.spend(name.len() + consumer.len())?;
        let pending = Pending {
            id,
            consumer: consumer.to_vec(),
            delivered_ms,
            count,
        };
        visit(&Part::Pending(&name, id).name(), &pending.to_value(), 0)?;
    }
    Ok(())
}

/// Entries that are being written together.
struct Node {
    first: StreamId,
    fields: Vec<Vec<u8>>,
    count: i64,
    pack: Builder,
}

#[derive(Default)]
pub struct OfGroup {
    /// None: what is left of one that is gone.
    pub group: Option<Group>,
    pub consumers: BTreeMap<Vec<u8>, Consumer>,
    pub pendings: BTreeMap<StreamId, Pending>,
}

/// What of a stream is no entry.
#[derive(Default)]
pub struct Besides {
    pub state: State,
    pub groups: BTreeMap<Vec<u8>, OfGroup>,
}

impl Besides {
    pub fn put(&mut self, part: Part, value: &[u8]) {
        match part {
            Part::Entry(_) => {}
            Part::State => self.state = State::of_value(value),
            Part::Group(name) => self.of_group(name).group = Some(Group::of_value(value)),
            Part::Consumer(of, name) => _ = self.of_group(of).consumers.insert(name.to_vec(), Consumer::of_value(value)),
            Part::Pending(of, id) => _ = self.of_group(of).pendings.insert(id, Pending::of_value(id, value)),
        }
    }

    fn of_group(&mut self, name: &[u8]) -> &mut OfGroup {
        self.groups.entry(name.to_vec()).or_default()
    }
}

/// A stream that is being written: its parts come in their order.
#[derive(Default)]
pub struct Writer {
    nodes: Vec<u8>,
    node_count: u64,
    node: Option<Node>,
    entries: u64,
    first: Option<StreamId>,
    last: StreamId,
    besides: Besides,
}

impl Writer {
    pub fn bytes(&self) -> usize {
        self.nodes.len() + self.node.as_ref().map_or(0, |node| node.pack.data.len())
    }

    /// What is no part is left out.
    pub fn put(&mut self, name: &[u8], value: &[u8]) {
        match Part::of_name(name) {
            Some(Part::Entry(id)) => self.put_entry(id, value),
            Some(part) => self.besides.put(part, value),
            None => {}
        }
    }

    fn put_entry(&mut self, id: StreamId, value: &[u8]) {
        let pairs = || Compact::parse(value).into_iter().flat_map(|compact| compact.pairs());
        self.first.get_or_insert(id);
        self.last = id;
        self.entries += 1;
        if self
            .node
            .as_ref()
            .is_some_and(|node| node.count >= NODE_ENTRIES || node.pack.data.len() >= NODE_BYTES)
        {
            self.end_node();
        }
        let node = self.node.get_or_insert_with(|| {
            let fields: Vec<Vec<u8>> = pairs().map(|(field, _)| field.to_vec()).collect();
            let mut pack = Builder::new();
            // Written in four bytes, so that the count fits in later.
            pack.number(i32::MAX as i64);
            pack.number(0);
            pack.number(fields.len() as i64);
            fields.iter().for_each(|field| pack.text(field));
            pack.number(0);
            Node {
                first: id,
                fields,
                count: 0,
                pack,
            }
        });
        node.count += 1;
        let has_same = pairs().map(|(field, _)| field).eq(node.fields.iter().map(|field| &field[..]));
        let pack = &mut node.pack;
        pack.number(if has_same { SAME_FIELDS } else { 0 });
        pack.number(id.ms.wrapping_sub(node.first.ms) as i64);
        pack.number(id.seq.wrapping_sub(node.first.seq) as i64);
        let width = pairs().count() as i64;
        if has_same {
            pairs().for_each(|(_, value)| pack.text(value));
            pack.number(width + 3);
        } else {
            pack.number(width);
            for (field, value) in pairs() {
                pack.text(field);
                pack.text(value);
            }
            pack.number(2 * width + 4);
        }
    }

    fn end_node(&mut self) {
        if let Some(mut node) = self.node.take() {
            node.pack.data[COUNT_AT..COUNT_AT + 4].copy_from_slice(&(node.count as i32).to_le_bytes());
            put_string(&mut self.nodes, &bytes_of(node.first));
            put_string(&mut self.nodes, &node.pack.finish());
            self.node_count += 1;
        }
    }

    /// `has_activity`: with the time when each consumer was given something, which Redis takes from 7.2 on.
    pub fn finish(mut self, out: &mut Vec<u8>, has_activity: bool) {
        self.end_node();
        put_number(out, self.node_count);
        out.append(&mut self.nodes);
        let put_id = |out: &mut Vec<u8>, id: StreamId| {
            put_number(out, id.ms);
            put_number(out, id.seq);
        };
        put_number(out, self.entries);
        put_id(out, self.besides.state.last.max(self.last));
        put_id(out, self.first.unwrap_or_default());
        put_id(out, self.besides.state.max_deleted);
        put_number(out, self.besides.state.added.max(self.entries));
        let mut groups = self.besides.groups;
        groups.retain(|_, of_group| of_group.group.is_some());
        put_number(out, groups.len() as u64);
        for (name, of_group) in groups {
            let group = of_group.group.expect("others are gone");
            let consumers = of_group.consumers.into_iter();
            let mut consumers: BTreeMap<_, _> = consumers.map(|(name, consumer)| (name, (consumer, Vec::new()))).collect();
            put_string(out, &name);
            put_id(out, group.last);
            put_number(out, group.read.unwrap_or(u64::MAX));
            put_number(out, of_group.pendings.len() as u64);
            for pending in of_group.pendings.into_values() {
                out.extend(bytes_of(pending.id));
                out.extend(pending.delivered_ms.to_le_bytes());
                put_number(out, pending.count);
                let unseen = Consumer {
                    seen_ms: pending.delivered_ms,
                    active_ms: pending.delivered_ms,
                };
                let consumer = consumers.entry(pending.consumer).or_insert((unseen, Vec::new()));
                consumer.1.push(pending.id);
            }
            put_number(out, consumers.len() as u64);
            for (name, (consumer, ids)) in consumers {
                put_string(out, &name);
                out.extend(consumer.seen_ms.to_le_bytes());
                if has_activity {
                    out.extend(consumer.active_ms.to_le_bytes());
                }
                put_number(out, ids.len() as u64);
                ids.into_iter().for_each(|id| out.extend(bytes_of(id)));
            }
        }
    }
}

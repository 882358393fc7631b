//! Union, intersection and difference of the sets and sorted sets of this shard. `cross/gather/algebra.rs` reads those of other shards.

pub mod operations;
pub mod request;

use super::zsets::changes::element_of;
use crate::owner::collections::large::{Element, Opened};
use crate::owner::Owner;
use operations::{combine, scores_among, Members, Sources};
use protocol::reply::{ReplyRoom, Sink};
use protocol::table::Command;
use protocol::{Args, Fail};
use request::{Options, Request};
use shm::events::event;
use shm::layout::roots::score_of;
use shm::layout::Kind;
use shm::tree::Format;

const DEL: u8 = event("del");

pub fn run(owner: &mut Owner, command: Command, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    let request = Request::parse(command, args)?;
    let opened = open_all(owner, &request)?;
    let mut sources = Local { owner, opened };
    let Some(all) = combine(&request, &Options::parse(&request)?, &mut sources, ReplyRoom::UNLIMITED, out)? else {
        return Ok(());
    };
    let elements: Vec<Element> = match request.kind {
        Kind::Set => all.into_iter().map(|(_, name)| Element::of_set(name)).collect(),
        _ => all.into_iter().map(element_of).collect(),
    };
    if elements.is_empty() {
        owner.set_event(DEL);
    }
    owner.store(args[1], request.kind, &elements, 0)?;
    out.int(elements.len() as i64);
    Ok(())
}

/// All keys are looked up before any is opened, so that expired ones are removed now, and no entry moves later.
fn open_all(owner: &mut Owner, request: &Request) -> Result<Vec<(Kind, Opened)>, Fail> {
    let is_set = |owner: &mut Owner, key| {
        owner
            .lookup(key)
            .is_some_and(|entry| Kind::from_code(entry.meta.kind_code()) == Some(Kind::Set))
    };
    let kinds: Vec<Kind> = (request.keys.iter())
        .map(|key| if is_set(owner, key) { Kind::Set } else { request.kind })
        .collect();
    (request.keys.iter().zip(kinds))
        .map(|(key, kind)| Ok((kind, owner.open(key, kind)?)))
        .collect()
}

struct Local<'a> {
    owner: &'a Owner,
    opened: Vec<(Kind, Opened)>,
}

impl<'a> Sources for Local<'a> {
    type Name = &'a [u8];
    type Cursor = Box<dyn Iterator<Item = (f64, &'a [u8])> + 'a>;

    fn size(&self, at: usize) -> usize {
        match &self.opened[at].1 {
            Opened::Missing => 0,
            Opened::Compact(entry) => self.owner.small(entry).count,
            Opened::Large(large) => self.owner.length(large),
        }
    }

    fn begin(&self, at: usize) -> Self::Cursor {
        let owner = self.owner;
        match &self.opened[at] {
            (_, Opened::Missing) => Box::new(std::iter::empty()),
            (Kind::Set, Opened::Compact(entry)) => Box::new(owner.small(entry).strings().map(|name| (1.0, name))),
            (_, Opened::Compact(entry)) => Box::new(owner.small(entry).scored()),
            (Kind::Set, Opened::Large(large)) => Box::new(owner.items(large).all().map(|item| (1.0, item.name))),
            (_, Opened::Large(large)) => Box::new(owner.items(large).all().map(|item| (score_of(item.value), item.name))),
        }
    }

    fn page(&mut self, at: usize, cursor: &mut Self::Cursor, count: usize) -> Result<Members<&'a [u8]>, Fail> {
        let Some(first) = cursor.next() else { return Ok(Vec::new()) };
        let mut page = Vec::with_capacity(count.min(self.size(at)));
        page.push(first);
        page.extend(cursor.take(count - 1));
        Ok(page)
    }

    fn scores(&mut self, at: usize, members: &[(f64, &'a [u8])]) -> Result<Vec<Option<f64>>, Fail> {
        let (owner, names) = (self.owner, members.iter().map(|&(_, name)| name));
        Ok(match &self.opened[at] {
            (_, Opened::Missing) => vec![None; members.len()],
            (Kind::Set, Opened::Compact(entry)) => scores_among(owner.small(entry).strings().map(|name| (1.0, name)), members),
            (_, Opened::Compact(entry)) => scores_among(owner.small(entry).scored(), members),
            (Kind::Set, Opened::Large(large)) => {
                let items = owner.items(large);
                names
                    .map(|name| items.find(Format::Members.key(name, &[])).map(|_| 1.0))
                    .collect()
            }
            (_, Opened::Large(large)) => names
                .map(|name| Some(score_of(owner.stored_part(large, name)?.value)))
                .collect(),
        })
    }

    /// The names stay in shared memory.
    fn reserve(&mut self, _at: usize) -> bool {
        true
    }
}

//! The worker's side of a large collection's trees (`shm/src/tree/`): drafting changes, and committing them.
//!
//! No command stores its collection in a tree yet (docs/internals/tree.md).

mod edit;

use super::large::Large;
use crate::owner::Owner;
pub(super) use edit::Draft;
use edit::Edit;
use protocol::Refused;
use shm::failpoint::{pass, FailPoint};
use shm::layout::{Kind, Meta, Offset, Origin};
use shm::log::{Effect, Record};
use shm::memory::OwnerMap;
use shm::parts::{part_key, CollectionId};
use shm::tree::*;

/// The uncommitted changes of one collection.
pub struct Change<'a> {
    owner: &'a mut Owner,
    draft: &'a mut Draft,
    large: Large,
    head: Head,
    origin: Origin,
}

impl Change<'_> {
    #[inline]
    fn prefetch_leaf(&mut self, tree: usize, key: Key) {
        let (format, top) = (formats_of(self.large.kind)[tree], self.head.tops[tree]);
        let _ = View {
            pages: &self.owner.map,
            format,
            top,
            buffers: &mut self.draft.buffers,
        }
        .prefetch_leaf(key);
    }

    /// Returns None if the key has not existed, and otherwise `Edit::old_score`.
    #[inline]
    fn edit(&mut self, tree: usize, key: Key, element: Option<Element>) -> Result<Option<[u8; 8]>, Refused> {
        let format = formats_of(self.large.kind)[tree];
        // Active-active peers need a stamp for each element. The scores by member are derived, and need none.
        let needs_stamp = !self.owner.has_one_writer() && format != Format::ScoresByMember;
        let single = element.filter(|element| {
            needs_stamp || element.name.len() + element.value.len() > PACKED_ELEMENT_BYTES_MAX || !format.can_pack(element)
        });
        let mut edit = Edit {
            single: single.map(|element| (kind_of(&self.large, &element), self.origin)),
            owner: self.owner,
            draft: self.draft,
            collection: self.large.collection(),
            format,
            key,
            element,
            has_found: false,
            old_score: [0; 8],
        };
        self.head.tops[tree] = edit.apply(self.head.tops[tree])?;
        Ok(edit.has_found.then_some(edit.old_score))
    }

    /// Store an element, or with `is_removal` remove that of its name. Returns whether the name has existed.
    #[inline]
    fn change(&mut self, element: Element, is_removal: bool) -> Result<bool, Refused> {
        let Element { name, value, .. } = element;
        let new = (!is_removal).then_some(element);
        if self.large.kind != Kind::Zset {
            let tree = usize::from(self.large.kind == Kind::Stream && name.first() != Some(&0));
            return Ok(self
                .edit(tree, formats_of(self.large.kind)[tree].key(name, value), new)?
                .is_some());
        }
        let (member, score) = (member_name(name), value.last_chunk::<8>().unwrap_or(&[0; 8]));
        let (by_member, by_score) = (Format::ScoresByMember.key(&member, &[]), Format::Scores.key(name, score));
        let scored = Element {
            name: &member,
            value: score,
            ..Element::default()
        };
        self.prefetch_leaf(1, by_member);
        if !is_removal {
            self.prefetch_leaf(0, by_score);
        }
        let old = self
            .edit(1, by_member, new.and(Some(scored)))?
            .map(|score| Format::Scores.key(name, &score));
        let moved = old
            .filter(|&old| is_removal || old != by_score)
            .inspect(|&old| self.prefetch_leaf(0, old));
        if !is_removal {
            self.edit(0, by_score, new)?;
        }
        if let Some(old) = moved {
            self.edit(0, old, None)?;
        }
        Ok(old.is_some())
    }

    /// Returns whether the element's name has existed.
    #[inline]
    pub fn put(&mut self, element: Element) -> Result<bool, Refused> {
        self.change(element, false)
    }

    #[inline]
    pub fn remove(&mut self, name: &[u8]) -> Result<bool, Refused> {
        self.change(
            Element {
                name,
                ..Element::default()
            },
            true,
        )
    }
}

fn kind_of(large: &Large, element: &Element) -> Kind {
    if element.is_chunk {
        Kind::ListChunk
    } else {
        large.kind.part()
    }
}

impl Owner {
    /// The committed head of a collection, which is empty if there is none.
    #[inline]
    pub fn tree_head(&self, collection: CollectionId) -> Head {
        let key = head_key(collection);
        let found = self.index.find(&self.map, self.index.hash(&key), &key);
        found.map_or_else(Head::default, |found| {
            Head::of(self.map.words(found.offset.at() + found.meta.value_at()))
        })
    }

    pub fn tree_view<'a>(&'a self, large: &Large, tree: usize, buffers: &'a mut Buffers) -> View<'a, OwnerMap> {
        View {
            pages: &self.map,
            format: formats_of(large.kind)[tree],
            top: self.tree_head(large.collection()).tops[tree],
            buffers,
        }
    }

    /// Make all changes of `change` visible atomically, or none after an error. `log` stages their records.
    #[inline]
    pub fn change_tree<T>(
        &mut self,
        large: &Large,
        change: impl FnOnce(&mut Change) -> Result<T, Refused>,
        log: impl FnOnce(&mut Owner, Origin, &T),
    ) -> Result<T, Refused> {
        let mut draft = self.collections.draft.take().unwrap_or_default();
        let (head, origin) = (self.tree_head(large.collection()), self.next_origin());
        let mut open = Change {
            owner: self,
            draft: &mut draft,
            large: *large,
            head,
            origin,
        };
        let result = change(&mut open).and_then(|result| {
            open.head.bytes = head.bytes.wrapping_add_signed(open.draft.grown_bytes);
            if open.head != head {
                open.owner
                    .commit_head(large.collection(), &open.head, origin, |owner| log(owner, origin, &result))?;
            }
            Ok(result)
        });
        draft.end(self, result.is_ok());
        self.collections.draft = Some(draft);
        result
    }

    #[inline]
    fn commit_head(
        &mut self,
        id: CollectionId,
        head: &Head,
        origin: Origin,
        log: impl FnOnce(&mut Owner),
    ) -> Result<(), Refused> {
        let (key, value) = (head_key(id), head.to_value());
        let meta = Meta::new(Kind::String, key.len(), Head::BYTES, false);
        let offset = self.allocate(meta.entry_bytes(), None)?;
        self.fill_entry(offset, meta, &key, value.as_flattened(), 0);
        self.map.set_stamp(offset, origin.stamp);
        let place = self.place_for(&key).inspect_err(|_| self.free_entry(offset))?;
        log(self);
        self.log.commit();
        pass(FailPoint::LogPublished);
        self.link(place, &key, offset);
        self.applied();
        Ok(())
    }

    /// Store one small element, and log the record that `put_part` logs for it.
    #[inline]
    pub fn put_in_tree(&mut self, large: &Large, element: Element) -> Result<bool, Refused> {
        let key = part_key(large.slot, large.id, element.name);
        let log = |owner: &mut Owner, origin, &has_existed: &bool| {
            owner.log.stage(Record {
                kind: kind_of(large, &element),
                created: !has_existed,
                deadline: element.deadline,
                value: element.value,
                ..owner.record(Effect::Set, origin, &key)
            })
        };
        self.change_tree(large, |change| change.put(element), log)
    }

    /// After a restart, tell the heap which pages a collection has. It frees all pages that it was not told of.
    pub fn see_tree(&mut self, large: &Large) -> Result<(), Torn> {
        let (head, mut buffers) = (self.tree_head(large.collection()), Buffers::default());
        for (format, top) in formats_of(large.kind).into_iter().zip(head.tops) {
            let view = View {
                pages: &self.map,
                format,
                top,
                buffers: &mut buffers,
            };
            view.each_page(&mut |at, bytes| self.heap.see(Offset(at), || bytes))?;
        }
        Ok(())
    }
}

//! Looking at elements of a collection from anywhere that can look at entries: the owner, or a lock-free reader.

use crate::view::{Busy, Part, View};
use protocol::Fail;
use shm::compact::Compact;
use shm::layout::roots::root_id;
use shm::layout::Kind;
use shm::parts::{part_key, CollectionId, MAX_NAME_BYTES};
use shm::slots::slot_of;

/// A root may be replaced under a concurrent reader's hands this often before it asks the owner.
pub const TRIES: usize = 8;

/// What a look at the key alone tells.
enum Root<T> {
    Answer(T),
    Large(u64),
    Missing,
}

/// During a sync, a missing key may be a large collection that has yet to arrive.
fn confirm_missing<V: View>(view: &mut V, key: &[u8]) -> Result<(), Busy> {
    let slot = slot_of(key);
    let before = view.syncs(slot);
    let is_missing = before.0 == 0 || view.look_again(key, |seen| seen.is_none())? && view.syncs(slot).is_idle_since(before);
    is_missing.then_some(()).ok_or(Busy)
}

/// Look for elements: `small` makes the answer from a compact value (or from none), `large` from the parts of these names (None: no such part),
/// in their order. Fails with WRONGTYPE.
pub fn look_for<V: View, T>(
    view: &mut V,
    key: &[u8],
    kind: Kind,
    names: &[&[u8]],
    mut small: impl FnMut(Option<Compact>) -> T,
    mut large: impl FnMut(Vec<Option<Vec<u8>>>) -> T,
) -> Result<T, Fail> {
    for _ in 0..TRIES {
        let root = view.look(key, Part::All, |seen| match seen {
            None => Ok(Root::Missing),
            Some(seen) if seen.kind_code != kind as u8 => Err(Fail::wrong_type()),
            Some(seen) => Ok(match root_id(seen.value) {
                Some(id) => Root::Large(id),
                None => Root::Answer(small(Compact::parse(seen.value))),
            }),
        })??;
        let id = match root {
            Root::Answer(answer) => return Ok(answer),
            Root::Missing => return Ok(confirm_missing(view, key).map(|()| small(None))?),
            Root::Large(id) => id,
        };
        let slot = slot_of(key);
        let before = view.syncs(slot);
        let (mut found, mut room) = (Vec::with_capacity(names.len()), view.reply_room());
        for name in names {
            let value = if name.len() > MAX_NAME_BYTES {
                view.long_part(CollectionId { slot, id }, name)?
            } else {
                view.look(&part_key(slot, id, name), Part::All, |seen| {
                    seen.map(|seen| seen.value.to_vec())
                })?
            };
            room.take(value.as_ref().map_or(0, Vec::len))?;
            found.push(value);
        }
        if !view.syncs(slot).is_idle_since(before) {
            break;
        }
        // The parts are of the collection that the key has only if it still has it.
        if !V::CONCURRENT || view.look_again(key, |seen| seen.and_then(|seen| root_id(seen.value)))? == Some(id) {
            return Ok(large(found));
        }
    }
    Err(Busy.into())
}

/// The answer that `small` makes of a compact value (or of none); None if the collection is large: then `View::large` comes next. Fails with WRONGTYPE.
pub fn if_small<V: View, T>(
    view: &mut V,
    key: &[u8],
    kind: Kind,
    small: impl FnOnce(Option<Compact>) -> T,
) -> Result<Option<T>, Fail> {
    let mut small = Some(small);
    let answer = view.look(key, Part::All, |seen| match seen {
        None => Ok(Root::Missing),
        Some(seen) if seen.kind_code != kind as u8 => Err(Fail::wrong_type()),
        Some(seen) => Ok(match root_id(seen.value) {
            Some(id) => Root::Large(id),
            None => Root::Answer(small.take().map(|small| small(Compact::parse(seen.value)))),
        }),
    })??;
    Ok(match answer {
        Root::Answer(answer) => answer,
        Root::Large(_) => None,
        Root::Missing => confirm_missing(view, key).map(|()| small.map(|small| small(None)))?,
    })
}

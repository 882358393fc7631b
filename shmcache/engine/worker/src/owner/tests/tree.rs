//! The trees of large collections against an ordered map: through refusals, kills, concurrent reads and corruption.

use crate::owner::collections::large::Large;
use crate::owner::collections::stream::entry_value;
use crate::owner::testing::Regions;
use crate::owner::Owner;
use protocol::Refused;
use shm::failpoint::{arm, FailPoint};
use shm::layout::classes::entry_footprint;
use shm::layout::policy::Policy;
use shm::layout::Kind;
use shm::testing::Random;
use shm::tree::*;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::sync::atomic::{AtomicBool, Ordering};

const KINDS: [Kind; 5] = [Kind::Hash, Kind::Set, Kind::Zset, Kind::List, Kind::Stream];

/// A name, and the value, expiry time and `is_chunk` of its element.
type Owned = (Vec<u8>, (Vec<u8>, u64, bool));
type Model = BTreeMap<Vec<u8>, (Vec<u8>, u64, bool)>;

fn element<'a>(name: &'a [u8], (value, deadline, is_chunk): &'a (Vec<u8>, u64, bool)) -> Element<'a> {
    Element {
        name,
        value,
        deadline: *deadline,
        is_chunk: *is_chunk,
    }
}

fn owned(element: Element) -> Owned {
    (
        element.name.to_vec(),
        (element.value.to_vec(), element.deadline, element.is_chunk),
    )
}

/// Element `number` of a collection. Its name depends only on the number.
fn some_element(random: &mut Random, kind: Kind, number: u64) -> Owned {
    let bytes = |random: &mut Random| vec![random.number() as u8; [0, 8, 12, 40, 150, 600][random.below(61) as usize / 12]];
    let name = format!(
        "{number:0width$}",
        width = [1, 7, 16, 17, 36, 700][(number % 101 / 20) as usize]
    )
    .into_bytes();
    match kind {
        Kind::Hash => (
            name,
            (
                bytes(random),
                random.below(9).saturating_sub(7) * (1 << 46 | random.below(1 << 46)),
                false,
            ),
        ),
        Kind::Set => (name, Default::default()),
        Kind::Zset => {
            let score = [0.0, -0.0, f64::INFINITY, random.below(500) as f64 - 250.5][random.below(4) as usize];
            (name, (score.to_le_bytes().to_vec(), 0, false))
        }
        Kind::List => {
            let (mut chunk, count) = (shm::compact::Builder::with_room(0), random.below(5));
            (0..count).for_each(|_| chunk.string(&bytes(random)));
            let value = if count == 0 { bytes(random) } else { chunk.finish() };
            ((number << 20).to_be_bytes().to_vec(), (value, 0, count > 0))
        }
        _ if number.is_multiple_of(10) => ([&[4], &name[..]].concat(), (bytes(random), 0, false)),
        _ => {
            let id = u128::from((number / 50) << (number / 700 * 9)) << 64 | u128::from(number);
            let field: &[u8] = if random.below(30) == 0 { b"other" } else { b"field" };
            (
                [&[0], &id.to_be_bytes()[..]].concat(),
                (entry_value(&[field, &bytes(random), b"n", b"1"]), 0, false),
            )
        }
    }
}

/// The elements that one of the two trees must have, in order.
fn expected(model: &Model, kind: Kind, tree: usize) -> Vec<Owned> {
    let format = formats_of(kind)[tree];
    let convert = |(name, rest): (&Vec<u8>, &(Vec<u8>, u64, bool))| match (kind, tree) {
        (Kind::Zset, 1) => Some((member_name(name).to_vec(), rest.clone())),
        _ => (tree == usize::from(kind == Kind::Stream && name[0] != 0)).then(|| (name.clone(), rest.clone())),
    };
    let mut all: Vec<Owned> = model.iter().filter_map(convert).collect();
    all.sort_by_cached_key(|(name, (value, ..))| (format.key(name, value).sort, name.clone()));
    all
}

fn listed<P: Pages>(view: &mut View<P>, skip: u64, is_reverse: bool, most: usize) -> Result<(Vec<Owned>, u64), Torn> {
    let (mut found, mut skipped) = (Vec::new(), 0);
    view.visit(skip, is_reverse, |element, within| {
        found.push(owned(element));
        skipped += within;
        if found.len() < most {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    })?;
    Ok((found, skipped))
}

/// Every slot must have the first sort number, the count and the earliest expiry time of what is below it.
fn check_slots<P: Pages>(view: &mut View<P>, slot: Slot) {
    view.top = slot;
    let below = listed(view, 0, false, usize::MAX).unwrap().0;
    let elements = || below.iter().map(|(name, rest)| element(name, rest));
    let first = elements().next().unwrap();
    assert_eq!(slot.sort(), view.format.key(first.name, first.value).sort);
    assert_eq!(slot.count(), elements().map(|each| each.count()).sum());
    assert_eq!(slot.expiry(), elements().map(|each| each.deadline).fold(0, Slot::earlier));
    let node = (!slot.is_single()).then(|| view.node(slot, u8::MAX).unwrap());
    if let Some(branch) = node.filter(|node| node.level > 0) {
        (0..branch.slots()).for_each(|number| check_slots(view, view.slot(branch, number)));
    }
}

fn view_of<'a>(owner: &'a Owner, large: &Large, tree: usize, buffers: &'a mut Buffers) -> View<'a, shm::memory::OwnerMap> {
    let (pages, top) = (&owner.map, owner.head(large.collection(), large.kind).tops[tree]);
    View {
        pages,
        format: formats_of(large.kind)[tree],
        top,
        buffers,
    }
}

fn check(owner: &Owner, large: &Large, model: &Model, random: &mut Random) {
    let (mut buffers, mut bytes) = (Buffers::default(), 0);
    for tree in 0..2 {
        let (mut view, all) = (view_of(owner, large, tree, &mut buffers), expected(model, large.kind, tree));
        assert!(listed(&mut view, 0, false, usize::MAX).unwrap().0 == all);
        let mut rank = 0;
        for (number, (name, rest)) in all.iter().enumerate() {
            let (key, count) = (view.format.key(name, &rest.0), element(name, rest).count());
            assert_eq!(view.rank(key), Ok((rank, true)));
            assert_eq!(view.get(key, owned), Ok(Some(all[number].clone())));
            if random.below(20) == 0 {
                let (within, after) = (random.below(count), view.top.count() - rank - count);
                assert_eq!(
                    listed(&mut view, rank + within, false, 1),
                    Ok((vec![all[number].clone()], within))
                );
                let before = all[..=number].iter().rev().take(30).cloned().collect();
                assert_eq!(listed(&mut view, after + within, true, 30), Ok((before, within)));
                let next = Key {
                    name: &[name, &b"\0"[..]].concat(),
                    ..key
                };
                assert_eq!(
                    (view.rank(next), view.get(next, |_| ())),
                    (Ok((rank + count, false)), Ok(None))
                );
            }
            rank += count;
        }
        view.each_page(&mut |_, size| bytes += entry_footprint(size)).unwrap();
        if let Some(top) = Some(view.top).filter(|top| !top.is_empty()) {
            check_slots(&mut view, top);
        }
    }
    assert_eq!(owner.head(large.collection(), large.kind).bytes, bytes);
}

/// Up to 20 changes. `removals` is their share in percent, and the numbers of the names lie in `numbers`.
fn some_changes(random: &mut Random, kind: Kind, numbers: (u64, u64), removals: u64) -> Vec<(Owned, bool)> {
    let count = if random.below(4) == 0 { 1 + random.below(20) } else { 1 };
    let change = |_| {
        let number = numbers.0 + random.below(numbers.1 - numbers.0);
        (some_element(random, kind, number), random.below(100) < removals)
    };
    (0..count).map(change).collect()
}

fn apply(owner: &mut Owner, large: &Large, changes: &[(Owned, bool)], end: Result<(), Refused>) -> Result<Vec<bool>, Refused> {
    let change = |owner: &mut Owner| {
        let each = changes.iter().map(|((name, rest), is_removal)| match is_removal {
            true => owner.remove_part(large, name),
            false => owner.put_item(large, element(name, rest)),
        });
        each.collect::<Result<Vec<_>, _>>().and_then(|found| end.map(|()| found))
    };
    match changes.len() == 1 && end.is_ok() && !owner.in_group() {
        true => change(owner),
        false => owner.grouped(change),
    }
}

fn apply_to_model(model: &mut Model, changes: Vec<(Owned, bool)>) -> Vec<bool> {
    let each = changes.into_iter().map(|((name, rest), is_removal)| match is_removal {
        true => model.remove(&name).is_some(),
        false => model.insert(name, rest).is_some(),
    });
    each.collect()
}

fn filled(regions: &Regions, kind: Kind, random: &mut Random, steps: u64) -> (Owner, Large, Model) {
    let mut owner = regions.create(32 << 20, 1 << 20, Policy::NoEviction);
    let (large, mut model) = (owner.new_large(b"key", kind, 0), Model::new());
    owner.put_root(b"key", &large).unwrap();
    owner.unpin();
    for _ in 0..steps {
        let changes = some_changes(random, kind, (0, 3000), 0);
        apply(&mut owner, &large, &changes, Ok(())).unwrap();
        apply_to_model(&mut model, changes);
    }
    (owner, large, model)
}

#[test]
fn a_tree_is_an_ordered_map_and_leaks_no_page() {
    for (kind, node) in KINDS.into_iter().flat_map(|kind| [(kind, 0), (kind, 1)]) {
        let random = &mut Random(7 + kind as u64);
        let (mut owner, large, mut model) = filled(&Regions::new(), kind, random, 1);
        owner.set_node(node).unwrap();
        // It grows at its end, grows at its start, is filled in, shrinks, and is used as a queue.
        let mut before = Model::new();
        for step in 0..5000 {
            let turn = step % 1000;
            let (numbers, removals) = match step / 1000 {
                0 => ((2000 + turn, 2002 + turn), 0),
                1 => ((1998 - turn, 2000 - turn), 0),
                2 => ((0, 3000), 20),
                3 => ((1000, 2200), 98),
                _ => ((3 * turn, 3 * turn + 3), 100),
            };
            let changes = some_changes(random, kind, numbers, removals);
            // Half of the changes are commands of a transaction, and some transactions are aborted.
            if turn % 10 == 0 {
                owner.open_group();
                before.clone_from(&model);
            }
            match random.below(20) {
                0 => assert!(apply(&mut owner, &large, &changes, Err(Refused::OutOfMemory)).is_err()),
                _ => assert_eq!(
                    apply(&mut owner, &large, &changes, Ok(())),
                    Ok(apply_to_model(&mut model, changes))
                ),
            }
            if turn % 100 == 4 {
                owner.abandon_group();
                model.clone_from(&before);
            } else if turn % 10 == 4 {
                owner.commit_group().unwrap();
            }
            if turn % 250 == 249 {
                owner.verify().unwrap();
            }
            if turn == 999 {
                check(&owner, &large, &model, random);
            }
        }
        let all: Vec<_> = model.into_iter().map(|each| (each, true)).collect();
        apply(&mut owner, &large, &all, Ok(())).unwrap();
        assert_eq!(owner.head(large.collection(), large.kind), Head::empty(kind));
        owner.verify().unwrap();
    }
}

#[test]
fn compaction_moves_pages_and_single_leaves() {
    for kind in KINDS {
        let random = &mut Random(2);
        let (mut owner, large, mut model) = filled(&Regions::new(), kind, random, 1);
        // Strings of all sizes share the pages' slabs, and leave them sparse.
        for number in 0..1500u64 {
            let changes = some_changes(random, kind, (0, 3000), 10);
            apply(&mut owner, &large, &changes, Ok(())).unwrap();
            apply_to_model(&mut model, changes);
            for part in 0..8 {
                owner
                    .put(
                        &(number * 8 + part).to_le_bytes(),
                        Kind::String,
                        &vec![0; 300 + part as usize * 64 + 4],
                        0,
                    )
                    .unwrap();
            }
        }
        (0..12_000u64).for_each(|number| assert!(owner.remove(&number.to_le_bytes())));
        while owner.compact(true) {}
        assert!(
            owner.counters.compactions > 0 && owner.heap.spare_pages() == owner.heap.pool.free.pages(),
            "{kind:?}"
        );
        check(&owner, &large, &model, random);
        owner.verify().unwrap();
    }
}

#[test]
fn removals_give_memory_back() {
    let (mut owner, large, _) = filled(&Regions::new(), Kind::Set, &mut Random(1), 0);
    let mut bytes_after = |is_removal: bool| {
        let numbers = (0..20_000u64).filter(|number| !is_removal || number % 10 > 0);
        let changes: Vec<_> = numbers
            .map(|number| ((number.to_le_bytes().to_vec(), Default::default()), is_removal))
            .collect();
        apply(&mut owner, &large, &changes, Ok(())).unwrap();
        owner.head(large.collection(), large.kind).bytes
    };
    assert!(bytes_after(false) < 20_000 * 11 && bytes_after(true) < 2_000 * 12);
}

#[test]
fn a_kill_leaves_the_old_or_the_new_tree() {
    use FailPoint::*;
    let points = [
        SlabMarked,
        EntryWritten,
        LogPublished,
        BucketOdd,
        WordSwung,
        BucketEven,
        EntryFreed,
        Applied,
        SlabDropped,
    ];
    for kind in KINDS {
        let (regions, random) = (Regions::new(), &mut Random(11 + kind as u64));
        let (mut owner, large, mut model) = filled(&regions, kind, random, 100);
        let mut kills = 0;
        for round in 0..45 {
            arm(Some(points[round % points.len()]), random.below(3) as u32);
            for _ in 0..20 {
                let (changes, before) = (some_changes(random, kind, (0, 600), 40), model.clone());
                let survived = catch_unwind(AssertUnwindSafe(|| apply(&mut owner, &large, &changes, Ok(())).unwrap()));
                apply_to_model(&mut model, changes);
                if survived.is_err() {
                    drop(owner);
                    owner = regions.attach().unwrap();
                    owner.verify().unwrap();
                    let is_old = |tree| {
                        let found = listed(
                            &mut view_of(&owner, &large, tree, &mut Buffers::default()),
                            0,
                            false,
                            usize::MAX,
                        );
                        found.unwrap().0 == expected(&before, kind, tree)
                    };
                    (model, kills) = (if is_old(0) && is_old(1) { before } else { model }, kills + 1);
                    check(&owner, &large, &model, random);
                }
            }
            arm(None, 0);
        }
        assert!(kills >= 25, "{kills}");
    }
}

/// Each write moves points from one member to another, so a torn read would have another sum.
#[test]
fn a_reader_sees_only_states_that_existed() {
    const MEMBERS: u64 = 200;
    let (regions, random) = (Regions::new(), &mut Random(5));
    let (mut owner, large, _) = filled(&regions, Kind::Zset, random, 0);
    let scored = |number: u64, score: f64| {
        (
            (number.to_le_bytes().to_vec(), (score.to_le_bytes().to_vec(), 0, false)),
            false,
        )
    };
    let mut scores = [0.0; MEMBERS as usize];
    apply(
        &mut owner,
        &large,
        &(0..MEMBERS).map(|number| scored(number, 0.0)).collect::<Vec<_>>(),
        Ok(()),
    )
    .unwrap();
    let (reader, is_done) = (regions.reader(), &AtomicBool::new(false));
    std::thread::scope(|scope| {
        let reads = scope.spawn(move || {
            let (mut buffers, mut successes) = (Buffers::default(), 0);
            while !is_done.load(Ordering::Relaxed) || successes == 0 {
                let found = reader.read_trees(large.collection(), |pages, head| {
                    let mut view = View {
                        pages,
                        format: Format::Scores,
                        top: head.tops[0],
                        buffers: &mut buffers,
                    };
                    listed(&mut view, 0, false, usize::MAX)
                });
                if let Ok(found) = found {
                    let scores = found
                        .unwrap()
                        .0
                        .into_iter()
                        .map(|(_, (score, ..))| shm::layout::roots::score_of(&score));
                    assert_eq!((scores.len() as u64, scores.sum::<f64>()), (MEMBERS, 0.0));
                    successes += 1;
                }
            }
        });
        for _ in 0..40_000 {
            let (from, to, points) = (
                random.below(MEMBERS / 2),
                MEMBERS / 2 + random.below(MEMBERS / 2),
                random.below(99) as f64,
            );
            scores[from as usize] -= points - 49.0;
            scores[to as usize] += points - 49.0;
            apply(
                &mut owner,
                &large,
                &[from, to].map(|number| scored(number, scores[number as usize])),
                Ok(()),
            )
            .unwrap();
        }
        is_done.store(true, Ordering::Relaxed);
        reads.join().unwrap();
    });
}

#[test]
fn a_corrupt_page_neither_crashes_nor_hangs_a_reader() {
    for kind in KINDS {
        let (regions, random) = (Regions::new(), &mut Random(3 + kind as u64));
        let (mut owner, large, model) = filled(&regions, kind, random, 200);
        let (reader, mut buffers, mut pages, mut errors) = (regions.reader(), Buffers::default(), Vec::new(), 0);
        view_of(&owner, &large, 0, &mut buffers)
            .each_page(&mut |at, bytes| pages.push((at, bytes)))
            .unwrap();
        let all = expected(&model, kind, 0);
        for _ in 0..1500 {
            // Half of the faults lie in the top branch, or in a header.
            let (page, bytes) = pages[(random.below(2) * random.below(pages.len() as u64)) as usize];
            let words = if random.below(2) == 0 { 3 } else { bytes / 8 };
            let at = page + 8 * random.below(words);
            let sound = owner.map.load(at);
            let other_page = pages[random.below(pages.len() as u64) as usize].0;
            owner.map.store(
                at,
                [random.number(), sound ^ 1 << random.below(64), other_page, u64::MAX][random.below(4) as usize],
            );
            let (name, (value, ..)) = &all[random.below(all.len() as u64) as usize];
            let found = reader.read_trees(large.collection(), |pages, head| {
                let mut view = View {
                    pages,
                    format: formats_of(kind)[0],
                    top: head.tops[0],
                    buffers: &mut buffers,
                };
                let rank = view.rank(view.format.key(name, value))?.0;
                view.get(view.format.key(name, value), |_| ())?;
                view.visit(rank, rank % 2 == 0, |_, _| ControlFlow::Continue(()))
            });
            errors += u64::from(found.is_err());
            owner.map.store(at, sound);
        }
        assert!(errors > 100, "{errors}");
    }
}

//! Compaction and holes: a kill at any of their steps loses nothing, and views keep their bytes.

use crate::owner::testing::{run, Regions};
use crate::owner::tests::crash::crash_once;
use crate::owner::Owner;
use shm::failpoint::FailPoint;
use shm::layout::policy::Policy;
use shm::layout::*;
use shm::pins::viewer::Viewer;
use shm::pins::Pin;
use shm::testing::{simulate, Random, Simulated};
use std::collections::BTreeSet;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

const MB: u64 = 1 << 20;
const KEYS: u64 = 12_000;

fn settle(owner: &mut Owner) {
    while owner.tick(Duration::from_millis(10)).expect("a sound region") {}
}

/// Free runs that contain no page of the system stay until there are enough to empty an extent.
fn stranded_bytes_max() -> u64 {
    match shm::system::page_bytes() {
        PAGE_BYTES => 0,
        _ => EXTENT_BYTES + 2 * SLAB_BYTES,
    }
}

fn data_bytes(regions: &Regions) -> u64 {
    std::fs::File::from(regions.data.try_clone().unwrap())
        .metadata()
        .unwrap()
        .blocks()
        * 512
}

/// Strings with both headers, large ones and fields of a hash, about 8 MB in all.
fn fill(owner: &mut Owner) {
    for number in 0..KEYS {
        let (name, bytes) = (
            number.to_string(),
            if number % 199 == 0 {
                40_000
            } else {
                [40, 400, 900][number as usize % 3]
            },
        );
        let value = vec![number as u8 ^ 9; bytes];
        match number % 7 {
            1 => run(owner, &[b"HSET", b"hash", name.as_bytes(), &value]),
            _ => run(owner, &[b"SET", name.as_bytes(), &value]),
        };
    }
}

/// A shard in which a random eighth of the entries is left.
fn scattered(regions: &Regions) -> Owner {
    let (mut owner, mut random) = (regions.create(16 * MB, 64 << 10, Policy::NoEviction), Random(3));
    fill(&mut owner);
    for name in (1..KEYS).filter(|_| random.below(8) != 0).map(|number| number.to_string()) {
        run(&mut owner, &[b"DEL", name.as_bytes()]);
        run(&mut owner, &[b"HDEL", b"hash", name.as_bytes()]);
    }
    owner
}

#[test]
fn a_kill_at_any_step_of_a_release_loses_no_entry_no_view_and_no_memory() {
    if shm::system::is_portable() {
        return;
    }
    let points = [
        (FailPoint::EntryCopied, 40),
        (FailPoint::BucketOdd, 40),
        (FailPoint::WordSwung, 40),
        (FailPoint::EntryMoved, 40),
        (FailPoint::SlabDropped, 3),
        (FailPoint::HoleMarked, 1),
        (FailPoint::HolePunched, 1),
        (FailPoint::IndexPunched, 0),
        (FailPoint::HoleFilled, 0),
    ];
    for (point, after) in points {
        let regions = Regions::new();
        let mut owner = scattered(&regions);
        let mut viewer = Viewer::new(format!("/dev/fd/{}", regions.hints.as_raw_fd()).into());
        let reader = regions.reader();
        let viewed = reader.read(b"0", |_, glimpse| {
            let at = glimpse.offset.at() + glimpse.meta.value_at();
            viewer.pin(&reader, Pin::of(at, 40_000)).map(|_| at)
        });
        let viewed = viewed.unwrap().unwrap().unwrap();
        run(&mut owner, &[b"SETRANGE", b"0", b"0", b"another value"]);
        while owner.shrink_index(64) {}
        let digest = owner.digest();
        let (mut owner, crashed) = crash_once(&regions, owner, point, after, |owner| {
            owner.set_memory(MB).unwrap();
            settle(owner);
            owner.set_memory(16 * MB).unwrap();
            run(owner, &[b"SET", b"large", &[1; MB as usize]]);
        });
        assert!(crashed, "{point:?}");
        assert_eq!(owner.digest(), digest, "{point:?}");
        owner.set_memory(MB).unwrap();
        settle(&mut owner);
        assert!(
            data_bytes(&regions) <= owner.taken_bytes() + 2 * shm::system::page_bytes(),
            "{point:?}"
        );
        // The hash's leaves leave a partly filled slab in each of many size classes.
        assert!(owner.taken_bytes() < 5 * MB / 2 + stranded_bytes_max(), "{point:?}");
        assert_eq!(owner.digest(), digest, "{point:?}");
        owner.set_memory(16 * MB).unwrap();
        fill(&mut owner);
        assert!(owner.map.slice(viewed, 40_000) == [9; 40_000], "{point:?}");
        owner.verify().unwrap();
    }
}

#[test]
fn idle_memory_goes_back_in_whole_extents_while_writes_go_on() {
    if shm::system::is_portable() {
        return;
    }
    let regions = Regions::new();
    let mut owner = scattered(&regions);
    settle(&mut owner);
    assert!(owner.budget.release.idle_since.is_some() && owner.counters.released_bytes == 0);
    owner.budget.release.is_shedding = true;
    let mut random = Random(5);
    while owner.tidy_heap() {
        let name = random.below(KEYS).to_string();
        run(&mut owner, &[b"SET", name.as_bytes(), &[1; 40]]);
        run(&mut owner, &[b"DEL", random.below(KEYS).to_string().as_bytes()]);
        owner.heap.verify().unwrap();
    }
    let pool = &owner.heap.pool;
    let is_hole = |extent: &u64| pool.holes.are_free(extent * EXTENT_PAGES, EXTENT_PAGES);
    assert!((0..pool.end / EXTENT_PAGES).filter(is_hole).count() >= 2);
    assert!(data_bytes(&regions) < 2 * MB + stranded_bytes_max());
    owner.verify().unwrap();
}

#[test]
fn a_bucket_in_a_punched_page_gets_a_version_that_it_never_had() {
    if shm::system::is_portable() {
        return;
    }
    let regions = Regions::new();
    let mut owner = regions.create(16 * MB, 64 << 10, Policy::NoEviction);
    let version = |owner: &Owner| owner.map.load(owner.index.bucket_at(1000));
    fill(&mut owner);
    let before = version(&owner);
    run(&mut owner, &[b"FLUSHALL"]);
    owner.budget.release.is_shedding = true;
    settle(&mut owner);
    assert_eq!(version(&owner), 0);
    fill(&mut owner);
    assert!(version(&owner) > before + 1000);
}

#[test]
fn compaction_inside_a_transaction_does_not_bring_deleted_elements_back() {
    let regions = Regions::new();
    let mut owner = regions.create(16 * MB, 1 << 20, Policy::NoEviction);
    let names: Vec<String> = (1000..3000).map(|number| number.to_string()).collect();
    for name in &names {
        run(&mut owner, &[b"HSET", b"hash", name.as_bytes(), &[1; 100]]);
    }
    for name in names.iter().filter(|name| !name.ends_with('0')) {
        run(&mut owner, &[b"HDEL", b"hash", name.as_bytes()]);
    }
    owner.open_group();
    for name in names.iter().skip(10).step_by(10) {
        run(&mut owner, &[b"HDEL", b"hash", name.as_bytes()]);
    }
    while owner.compact(false) {}
    assert_eq!(run(&mut owner, &[b"HLEN", b"hash"]), [1]);
    owner.commit_group().unwrap();
    owner.verify().unwrap();
}

/// The system's pages in a range of a region that have been written.
fn resident_bytes(region: &std::os::fd::OwnedFd, from: u64) -> u64 {
    let (page, fd) = (shm::system::page_bytes(), std::os::fd::AsFd::as_fd(region));
    let map = shm::memory::SharedMap::new(fd, shm::memory::object_bytes(fd).unwrap()).unwrap();
    let runs = std::iter::successors(map.next_data(from), |run| map.next_data(run.end));
    let pages: BTreeSet<u64> = runs.flat_map(|run| run.start / page..run.end.div_ceil(page)).collect();
    pages.len() as u64 * page
}

#[test]
fn large_pages_of_the_system_go_back_and_are_counted() {
    for page in [16 << 10, 64 << 10] {
        simulate(Simulated::Pages(page));
        let regions = Regions::new();
        let (mut owner, mut random) = (scattered(&regions), Random(7));
        for (round, memory) in [8, 3, 6, 2, 16, 1].into_iter().enumerate() {
            owner.set_memory(memory * MB).unwrap();
            for _ in 0..600 {
                let name = format!("large{}", random.below(200));
                match random.below(2) {
                    0 => run(&mut owner, &[b"DEL", name.as_bytes()]),
                    _ => run(
                        &mut owner,
                        &[b"SET", name.as_bytes(), &vec![7; 17_000 + random.below(50_000) as usize]],
                    ),
                };
                owner.tidy_heap();
            }
            let digest = owner.digest();
            if round == 3 {
                drop(owner);
                owner = regions.attach().unwrap();
            }
            owner.budget.release.is_shedding = true;
            settle(&mut owner);
            assert_eq!(owner.digest(), digest);
            owner.verify().unwrap();
            let kept = owner.used_bytes() / 16 + stranded_bytes_max();
            assert!(owner.releasable_bytes() <= kept, "{} of {kept}", owner.releasable_bytes());
            let grain = page / PAGE_BYTES;
            assert!(owner
                .heap
                .pool
                .holes
                .longest()
                .all(|hole| hole.start % grain == 0 && hole.end % grain == 0));
            let heap_base = owner.map.load(header::HEAP_BASE);
            assert!(resident_bytes(&regions.data, heap_base) <= owner.heap.committed_bytes());
            // Without the first page, which the index shares, and that of the pins.
            let (marks, counted) = (owner.index.mark_at(heap_base).next_multiple_of(page), owner.heap.idle_marks());
            assert!(resident_bytes(&regions.hints, marks) <= counted.bytes() + counted.needed_bytes() + page);
        }
        assert!(owner.counters.released_bytes > 4 * MB);
        run(&mut owner, &[b"FLUSHALL"]);
        owner.budget.release.is_shedding = true;
        settle(&mut owner);
        assert!(resident_bytes(&regions.data, 0) <= owner.taken_bytes() + 3 * page && owner.taken_bytes() < MB);
    }
}

#[test]
fn the_portable_backing_keeps_its_limit_and_its_views_without_holes() {
    simulate(Simulated::Portable);
    let regions = Regions::new();
    let mut owner = regions.create(2 * MB, 64 << 10, Policy::AllKeysLru);
    run(&mut owner, &[b"SET", b"viewed", &[9; 40_000]]);
    let (mut viewer, reader) = (
        Viewer::new(format!("/dev/fd/{}", regions.hints.as_raw_fd()).into()),
        regions.reader(),
    );
    let viewed = reader.read(b"viewed", |_, glimpse| {
        let at = glimpse.offset.at() + glimpse.meta.value_at();
        viewer.pin(&reader, Pin::of(at, 40_000)).map(|_| at)
    });
    let viewed = viewed.unwrap().unwrap().unwrap();
    for _ in 0..2 {
        run(&mut owner, &[b"FLUSHALL"]);
        owner.budget.release.is_shedding = true;
        settle(&mut owner);
        owner.heap.pins.as_mut().unwrap().sweep();
        (0..KEYS).for_each(|number| drop(run(&mut owner, &[b"SET", number.to_string().as_bytes(), &[1; 900]])));
        assert_eq!(reader.read(b"11999", |_, glimpse| glimpse.meta.value_bytes()), Ok(Some(900)));
    }
    assert!(owner.map.slice(viewed, 40_000) == [9; 40_000] && owner.viewed_bytes() > 0);
    assert!(owner.counters.released_bytes == 0 && data_bytes(&regions) <= super::release::taken_bytes_max(2 * MB, true));
    drop(viewer);
    owner.heap.pins.as_mut().unwrap().sweep();
    assert_eq!(owner.viewed_bytes(), 0);
    owner.verify().unwrap();
}

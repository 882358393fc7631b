//! The tree's memory, its writes beside those of one index entry for each element, and its reads beside a stream of writes
//! (docs/internals/tree.md).
//! cargo run --release -p worker --example tree_gate

use shm::compact::Builder;
use shm::layout::{policy::Policy, Kind};
use shm::reader::ShardReader;
use shm::tree::{Buffers, Element, Format, View};
use std::fs::File;
use std::ops::ControlFlow;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use worker::owner::collections::large::Large;
use worker::owner::collections::stream::entry_value;
use worker::owner::{Options, Owner};
use xxhash_rust::xxh3::xxh3_64;

const COLLECTIONS: u64 = 200;
const ELEMENTS: u64 = 1000;

fn shard() -> (Owner, ShardReader) {
    let [data, hints, log] = ["data", "hints", "log"].map(|name| {
        let path = format!("/dev/shm/shmcache.example.{}.{name}", std::process::id());
        let file = File::options().read(true).write(true).create_new(true).open(&path);
        std::fs::remove_file(&path).and(file).expect("/dev/shm takes a file")
    });
    let options = Options {
        memory_bytes: 512 << 20,
        capacity_bytes: 512 << 20,
        log_bytes: 16 << 20,
        shard: 0,
        shards: 1,
        is_spread: false,
        policy: Policy::NoEviction,
    };
    let owner = Owner::create(data.as_fd(), hints.as_fd(), log.as_fd(), &options).expect("a new region");
    (owner, ShardReader::open(data.as_fd(), hints.as_fd()).expect("that region"))
}

fn mix(number: u64) -> u64 {
    xxh3_64(&number.to_le_bytes())
}

fn text(number: u64, bytes: usize) -> Vec<u8> {
    format!("{:x>bytes$}", &format!("{:016x}", mix(number))[..bytes.min(16)]).into_bytes()
}

/// The name and value of an element. `version` changes a value or score, and scores are equal without `sizes.1`.
fn element(kind: Kind, sizes: (usize, usize), number: u64, version: u64) -> (Vec<u8>, Vec<u8>) {
    match kind {
        Kind::Hash | Kind::Set => (text(number, sizes.0), text(version, sizes.1)),
        Kind::Zset => (
            text(number, sizes.0),
            ((mix(version) >> 40) as f64 * sizes.1 as f64).to_le_bytes().to_vec(),
        ),
        Kind::List => ((number << 20).to_be_bytes().to_vec(), text(version, sizes.0)),
        _ => {
            let id = u128::from(1_800_000_000_000 + number) << 64;
            (
                [&[0], &id.to_be_bytes()[..]].concat(),
                entry_value(&[b"field", &text(version, sizes.0)]),
            )
        }
    }
}

fn collections(owner: &mut Owner, kind: Kind) -> Vec<Large> {
    let with_root = |number| {
        let key = format!("collection:{number}").into_bytes();
        let large = owner.new_large(&key, kind, 0);
        owner.put_root(&key, &large).map(|()| large).expect("room")
    };
    (0..COLLECTIONS).map(with_root).collect()
}

fn memory() {
    println!("bytes an element, with its key:");
    let rows = [
        (Kind::Hash, 1000, (8, 12)),
        (Kind::Hash, 1000, (8, 100)),
        (Kind::Hash, 10, (8, 12)),
        (Kind::Set, 1000, (12, 0)),
        (Kind::Set, 1000, (36, 0)),
        (Kind::Zset, 1000, (12, 1)),
        (Kind::Zset, 1000, (36, 1)),
        (Kind::List, 1000, (12, 0)),
        (Kind::List, 1000, (300, 0)),
        (Kind::Stream, 500, (12, 0)),
        (Kind::Stream, 500, (300, 0)),
    ];
    for (kind, count, sizes) in rows {
        let mut owner = shard().0;
        let (before, all) = (owner.used_bytes(), collections(&mut owner, kind));
        // A list's elements are chunks of up to 256 bytes, and the small hash's fields have TTLs.
        let together = if kind == Kind::List {
            (256 / (sizes.0 as u64 + 1)).max(1)
        } else {
            1
        };
        let deadline = if count == 10 { 1 << 42 } else { 0 };
        for (number, large) in (0..count)
            .step_by(together as usize)
            .flat_map(|n| all.iter().map(move |large| (n, large)))
        {
            let salt = if kind == Kind::List || kind == Kind::Stream {
                0
            } else {
                large.id
            };
            let (name, mut value) = element(kind, sizes, number ^ salt, number ^ large.id);
            if together > 1 {
                let mut chunk = Builder::with_room(256);
                (0..together.min(count - number)).for_each(|_| chunk.string(&value));
                value = chunk.finish();
            }
            owner
                .put_in_tree(
                    large,
                    Element {
                        name: &name,
                        value: &value,
                        deadline,
                        is_chunk: together > 1,
                    },
                )
                .expect("room");
        }
        let bytes = (owner.used_bytes() - before) as f64 / (COLLECTIONS * count) as f64;
        println!("  {kind:?} of {count} x {sizes:?}: {bytes:.1}");
    }
}

/// Nanoseconds for each new element, and for each replaced one.
fn write_times(kind: Kind, sizes: (usize, usize), in_tree: bool) -> [f64; 2] {
    let mut owner = shard().0;
    let all = collections(&mut owner, kind);
    [false, true].map(|replaces| {
        let write = |turn: u64| {
            let (collection, number) = match replaces {
                true => (mix(turn) % COLLECTIONS, mix(!turn) % ELEMENTS),
                false => (turn % COLLECTIONS, turn / COLLECTIONS),
            };
            (
                all[collection as usize],
                element(kind, sizes, number * COLLECTIONS + collection, 2 * turn + u64::from(replaces)),
            )
        };
        let writes: Vec<_> = (0..COLLECTIONS * ELEMENTS).map(write).collect();
        let begun = Instant::now();
        for (large, (name, value)) in &writes {
            if in_tree {
                owner
                    .put_in_tree(
                        large,
                        Element {
                            name,
                            value,
                            ..Element::default()
                        },
                    )
                    .expect("room");
            } else {
                // The commands look an element up before they write it.
                let old = owner.part(large, name);
                owner.put_part_over(old.as_ref(), large, name, value, 0).expect("room");
            }
        }
        begun.elapsed().as_nanos() as f64 / writes.len() as f64
    })
}

fn writes() {
    println!("ns a write among {COLLECTIONS} collections of {ELEMENTS}, tree / index, medians of 7 alternating runs:");
    let rows = [
        ("hash", Kind::Hash, (8, 12)),
        ("set", Kind::Set, (12, 0)),
        ("sorted set", Kind::Zset, (12, 1)),
        ("sorted set, 36 bytes", Kind::Zset, (36, 1)),
        ("sorted set, equal scores", Kind::Zset, (12, 0)),
        ("list", Kind::List, (130, 0)),
        ("stream", Kind::Stream, (12, 0)),
    ];
    for (label, kind, sizes) in rows {
        let runs: Vec<_> = (0..7)
            .map(|_| [true, false].map(|in_tree| write_times(kind, sizes, in_tree)))
            .collect();
        let median = |side: usize, phase: usize| {
            let mut times: Vec<f64> = runs.iter().map(|run| run[side][phase]).collect();
            times.sort_by(f64::total_cmp);
            times[times.len() / 2]
        };
        let [new, replaced] = [0, 1].map(|phase| format!("{:.0} / {:.0}", median(0, phase), median(1, phase)));
        println!("  {label}: new {new}, replaced {replaced}");
    }
}

fn reads() {
    const WRITE_INTERVAL: Duration = Duration::from_micros(20);
    let ((mut owner, reader), is_done) = (shard(), &AtomicBool::new(false));
    let large = collections(&mut owner, Kind::Zset)[0];
    let mut write = |turn: u64| {
        let (name, value) = element(Kind::Zset, (12, 1), turn % (10 * ELEMENTS), turn);
        owner
            .put_in_tree(
                &large,
                Element {
                    name: &name,
                    value: &value,
                    ..Element::default()
                },
            )
            .expect("room");
    };
    (0..10 * ELEMENTS).for_each(&mut write);
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let (mut buffers, mut reply, mut counts, begun) = (Buffers::default(), Vec::new(), [0u64; 2], Instant::now());
            while !is_done.load(Relaxed) {
                let found = reader.read_trees(large.collection(), |pages, head| {
                    reply.clear();
                    let mut view = View {
                        pages,
                        format: Format::Scores,
                        top: head.tops[0],
                        buffers: &mut buffers,
                    };
                    view.visit(0, true, |element, _| {
                        reply.extend_from_slice(element.name);
                        reply.extend_from_slice(element.value);
                        match reply.len() < 20 * (12 + 8) {
                            true => ControlFlow::Continue(()),
                            false => ControlFlow::Break(()),
                        }
                    })
                });
                counts[usize::from(found.is_err())] += 1;
            }
            let (all, ns) = ((counts[0] + counts[1]) as f64, begun.elapsed().as_nanos() as f64);
            println!(
                "top 20 beside 50,000 writes a second: {:.4} % succeed, {:.0} ns each",
                100.0 * counts[0] as f64 / all,
                ns / all
            );
        });
        let begun = Instant::now();
        for turn in 0..150_000 {
            while begun.elapsed() < WRITE_INTERVAL * turn {}
            write(mix(turn.into()));
        }
        is_done.store(true, Relaxed);
    });
}

fn main() {
    memory();
    writes();
    reads();
}

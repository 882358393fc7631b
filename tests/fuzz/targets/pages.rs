//! Corrupt pages and heads of trees: a lock-free reader neither crashes nor hangs, and its reply is one complete value or an error.
#![no_main]

use protocol::results::Results;
use reads::local::{Local, Scratch};
use reads::shards::Shards;
use shm::layout::{header, Kind, SLOT_COUNT};
use shm::memory::{object_bytes, OwnerMap};
use shm::reader::ShardReader;
use std::cell::RefCell;
use std::os::fd::AsFd;
use worker::owner::collections::large::Opened;

/// For each type: its key, how element `#` with value `@` is written, and its reads.
#[rustfmt::skip]
const TYPES: [(Kind, &str, &str, &str); 5] = [
    (Kind::Hash, "h", "HSETEX h PXAT 4000000000000 FIELDS 1 # @", "HGETALL h;HGET h 7;HSCAN h 0 COUNT 90;HRANDFIELD h 9"),
    (Kind::Set, "s", "SADD s #@", "SMEMBERS s;SISMEMBER s 7;SSCAN s 0 COUNT 90;SRANDMEMBER s -9"),
    (Kind::Zset, "z", "ZADD z 1 #@", "ZRANGE z 0 -1 REV;ZRANK z 7v;ZSCAN z 0 COUNT 90;ZLEXCOUNT z [3 (7;ZCOUNT z 0 1"),
    (Kind::List, "l", "RPUSH l #@", "LRANGE l 0 -1;LINDEX l -70;LRANGE l 200 300"),
    (Kind::Stream, "x", "XADD x #-1 f @", "XRANGE x - +;XREVRANGE x 300 - COUNT 90;XLEN x"),
];

struct Target {
    _shard: fuzz::Shard,
    map: OwnerMap,
    reader: Shards,
    /// For each type, the positions and sizes of its head and pages.
    pages: Vec<Vec<(u64, u64)>>,
}

fn filled() -> Target {
    let mut shard = fuzz::Shard::empty();
    for (number, (_, _, write, _)) in (1..600).flat_map(|number| TYPES.map(|each| (number, each))) {
        let value = "v".repeat([1, 1, 1, 30, 30, 600][number % 6]);
        let command = write.replace('#', &number.to_string()).replace('@', &value);
        shard.run(&command.split(' ').map(str::as_bytes).collect::<Vec<_>>()).unwrap();
    }
    let [data, hints, _] = shard.regions.each_ref().map(AsFd::as_fd);
    let (map, reader) = (
        OwnerMap::new(data, object_bytes(data).unwrap()).unwrap(),
        ShardReader::open(data, hints).unwrap(),
    );
    assert_eq!(map.load(header::ELEMENTS), header::ELEMENTS_IN_TREES);
    let pages = TYPES.map(|(kind, key, ..)| {
        let Ok(Opened::Large(large)) = shard.owner.open(key.as_bytes(), kind) else {
            panic!("a large collection")
        };
        let key = shm::tree::head_key(large.collection());
        let mut pages = Vec::from_iter(
            reader
                .read_raw(&key, |_, head| (head.offset.at(), head.meta.entry_bytes()))
                .unwrap(),
        );
        shard.owner.with_trees(shard.owner.head(large.collection(), kind), |trees| {
            (0..2).try_for_each(|tree| trees.view(tree).each_page(&mut |at, bytes| pages.push((at, bytes))))
        });
        pages
    });
    let reader = Shards {
        shards: [reader].into(),
        slots: vec![0; SLOT_COUNT].into(),
    };
    Target {
        _shard: shard,
        map,
        reader,
        pages: pages.into(),
    }
}

thread_local! {
    static TARGET: RefCell<Target> = RefCell::new(filled());
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let Some((&kind, faults)) = input.split_first() else { return };
    TARGET.with_borrow_mut(|Target { map, reader, pages, .. }| {
        let (kind, mut sound) = (usize::from(kind) % TYPES.len(), Vec::new());
        // A fault names a page and a word. It flips bits there, or links another page.
        for fault in faults.chunks_exact(12) {
            let page = |bytes: &[u8]| pages[kind][usize::from(u16::from_le_bytes([bytes[0], bytes[1]])) % pages[kind].len()];
            let ((start, bytes), bits) = (page(fault), u64::from_le_bytes(fault[4..].try_into().unwrap()));
            let at = start + 8 * (u64::from(fault[2]) % (bytes / 8));
            sound.push((at, map.load(at)));
            map.store(
                at,
                if fault[3] & 1 == 0 {
                    map.load(at) ^ bits
                } else {
                    page(&fault[4..]).0 | bits & !0 << 48
                },
            );
        }
        for command in TYPES[kind].3.split(';') {
            let (args, mut reply): (Vec<&[u8]>, _) = (command.split(' ').map(str::as_bytes).collect(), Vec::new());
            if Local::new(reader, &mut Scratch::default())
                .read(protocol::resolve(&args).unwrap(), &args, &mut reply)
                .is_ok()
            {
                let mut rest = Results(&reply);
                assert!(rest.skip(1).is_ok() && rest.0.is_empty(), "{command}");
            }
        }
        sound.into_iter().rev().for_each(|(at, word)| map.store(at, word));
    });
});

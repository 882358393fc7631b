//! What a SET of 64 bytes costs both sides of a line together, in one thread: no waiting, and no cache lines that go from core to core.
//! cargo run --release -p worker --example line_trip

use shm::clock::monotonic_coarse_us;
use worker::commands::latencies::Latencies;
use protocol::reply::Sink;
use protocol::dispatch::{ask, Request};
use shm::layout::line::{line_bytes, RING_BYTES};
use protocol::lines::{format, Line, Link};
use worker::serving::{Lines, Turn};
use worker::owner::{Options, Owner};
use shm::layout::policy::Policy;
use std::fs::File;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::time::Instant;

fn memory(name: &str) -> std::io::Result<File> {
    let path = format!("/dev/shm/shmcache.example.{}.{name}", std::process::id());
    let file = File::options().read(true).write(true).create_new(true).open(&path)?;
    std::fs::remove_file(&path)?;
    Ok(file)
}

fn main() -> std::io::Result<()> {
    let [data, hints, log, line] = ["data", "hints", "log", "line"].map(|name| memory(name).expect("/dev/shm takes a file"));
    let options = Options {
        memory_bytes: 64 << 20,
        capacity_bytes: 64 << 20,
        log_bytes: 16 << 20,
        shard: 0,
        shards: 1,
        is_spread: false,
        policy: Policy::NoEviction,
    };
    let mut owner = Owner::create(data.as_fd(), hints.as_fd(), log.as_fd(), &options).expect("an owner of nothing");
    line.set_len(line_bytes(RING_BYTES))?;
    format(line.as_fd())?;
    let (ours, theirs) = UnixStream::pair()?;
    theirs.set_nonblocking(true)?;
    let mut client = Link::Line(Line::client(line.as_fd(), ours.into(), 1 << 20)?);
    let mut lines = Lines::default();
    lines.add(1, Line::owner(line.as_fd(), theirs.into(), 1 << 20)?);
    let mut payload = Vec::new();
    payload.array(1);
    payload.array(3);
    payload.status("SET");
    payload.bytes(&[b'k'; 16]);
    payload.bytes(&[b'v'; 64]);
    let request = Request {
        flags: 0,
        slot: 0,
        epoch: 1,
        until_us: monotonic_coarse_us() + 3_600_000_000,
        ahead_us: 0,
    };
    let mut latencies = Latencies::default();
    lines.rule.epoch = 1;
    const TRIPS: u32 = 100_000;
    let mut rounds: Vec<[f64; 3]> = Vec::new();
    for _ in 0..21 {
        let mut times = [0.0; 3];
        for (place, parts) in [(0, false), (1, true)] {
            let begun = Instant::now();
            for _ in 0..TRIPS {
                if parts {
                    owner.execute(&payload, 0, &mut latencies).expect("a batch");
                } else {
                    let mut asked = ask(&mut client, &request, &payload, false).expect("a line");
                    lines.look(&mut owner, &mut latencies, &mut Turn::default());
                    asked.look(&mut client).expect("a line").expect("an answer");
                }
            }
            times[place] = begun.elapsed().as_nanos() as f64 / TRIPS as f64;
        }
        rounds.push(times);
    }
    for (place, what) in ["a trip", "of it the batch"].iter().enumerate() {
        let mut times: Vec<f64> = rounds.iter().map(|round| round[place]).collect();
        times.sort_by(f64::total_cmp);
        println!(
            "{what}: {:.0} ns (median of 21 rounds; {:.0} to {:.0})",
            times[10], times[0], times[20]
        );
    }
    Ok(())
}

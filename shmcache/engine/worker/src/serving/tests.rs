//! An owner that serves a line.

use super::held::{Body, Held, HeldReplies, Progress, Verdict};
use super::{Lines, Mode, Route};
use crate::ack::Ack;
use crate::commands::latencies::Latencies;
use crate::owner::testing::{set_record, Regions};
use crate::owner::Owner;
use protocol::lines::testing::{header, pair};
use protocol::lines::Line;
use protocol::reply::Sink;
use protocol::results::error_code;
use shm::layout::policy::Policy;

/// Two replicas count. Replies wait for a minute.
fn progress(positions: &[u64], durable: u64) -> Progress {
    Progress {
        positions: positions.to_vec(),
        replicas: 2,
        has_standby: false,
        has_relay: true,
        durable,
        disk_trouble: String::new(),
        timeouts_ms: [60_000; 2],
        limit: 100,
    }
}

#[test]
fn replies_to_writes_wait_for_the_disk() {
    let regions = Regions::new();
    let mut owner = regions.create(1 << 20, 1 << 16, Policy::NoEviction);
    let mut latencies = Latencies::default();
    let mut lines = Lines::default();
    let (mut client, served, _) = pair();
    lines.add(1, served);
    let mut ask = |client: &mut Line, lines: &mut Lines, number, payload: &[u8]| {
        client.send(&header(number), payload).unwrap();
        lines.wake(1, false);
        lines.rule.durable = Some(0);
        let turn = lines.turn(&mut owner, &mut latencies, &|| false);
        assert!(turn.served == 1 && turn.is_idle);
        owner.log_position()
    };
    let first = ask(&mut client, &mut lines, 1, b"\x91\x93\xa3SET\xa1k\xa1v");
    let second = ask(&mut client, &mut lines, 2, b"\x91\x93\xa3SET\xa1k\xa1w");
    // It writes nothing, but only because the one before has: that must be on the disk first.
    let third = ask(&mut client, &mut lines, 3, b"\x91\x94\xa3SET\xa1k\xa1x\xa2NX");
    assert!(first < second && second == third && lines.held.count() == 3);
    // A refusal promises nothing.
    ask(&mut client, &mut lines, 4, b"\x91\x93\xa5LPUSH\xa1k\xa1x");
    let place = client.wait().unwrap().unwrap();
    assert_eq!(client.frame(place).0[8], 4);
    lines.release(&progress(&[], first - 1), &mut owner);
    assert_eq!((client.take().unwrap(), lines.held.count()), (None, 3));
    lines.release(&progress(&[], first), &mut owner);
    let place = client.wait().unwrap().unwrap();
    assert_eq!(client.frame(place).0[8], 1);
    lines.release(
        &Progress {
            timeouts_ms: [60_000, 0],
            ..progress(&[], second - 1)
        },
        &mut owner,
    );
    for number in [2, 3] {
        let place = client.wait().unwrap().unwrap();
        let (answer, error) = client.frame(place);
        assert_eq!((answer[8], error_code(error)), (number, Some("NOTDURABLE")));
        assert!(error.ends_with(b"executed in memory only\x81\xa6reason\xa9in_memory"));
    }
    assert_eq!(lines.held.count(), 0);
}

#[test]
fn replies_behind_known_options_wait_for_replicas() {
    const OPTIONS: &[u8] = b"\x81\xa3ack\x01";
    let regions = Regions::new();
    let mut owner = regions.create(1 << 20, 1 << 16, Policy::NoEviction);
    let (mut latencies, mut lines) = (Latencies::default(), Lines::default());
    let (mut client, served, _) = pair();
    lines.add(1, served);
    const SET: &[u8] = b"\x91\x93\xa3SET\xa1k\xa1v";
    let mut ask = |client: &mut Line, lines: &mut Lines, owner: &mut Owner, number, payload: &[u8]| {
        let mut header = header(number);
        header[1] = if payload == SET { 16 } else { 16 | 2 };
        client.send(&header, &[OPTIONS, payload].concat()).unwrap();
        lines.wake(1, false);
        let turn = lines.turn(owner, &mut latencies, &|| false);
        (turn.served, turn.passed.len(), owner.log_position())
    };
    assert_eq!(
        ask(&mut client, &mut lines, &mut owner, 1, SET),
        (0, 1, 0),
        "nobody has said what these options mean"
    );
    lines.known_options.push((
        OPTIONS.to_vec(),
        super::Options {
            ack: Ack {
                level: 1,
                timeout_ms: None,
            },
            reply_room: None,
        },
    ));
    let (served, passed, position) = ask(&mut client, &mut lines, &mut owner, 2, SET);
    assert!((served, passed) == (1, 0) && position > 0 && lines.held.count() == 1);
    lines.release(&progress(&[position - 1], position), &mut owner);
    assert_eq!((client.take().unwrap(), lines.held.count()), (None, 1));
    lines.release(&progress(&[position], 0), &mut owner);
    let place = client.wait().unwrap().unwrap();
    assert_eq!((client.frame(place).0[8], lines.held.count()), (2, 0));
    // What reads waits for nobody.
    ask(&mut client, &mut lines, &mut owner, 3, b"\x91\x92\xa3GET\xa1k");
    let place = client.wait().unwrap().unwrap();
    assert_eq!((client.frame(place).0[8], lines.held.count()), (3, 0));
}

#[test]
fn what_a_relay_brings_is_applied_unless_somebody_has_to_say_why_not() {
    let regions = Regions::new();
    let mut owner = regions.create(1 << 20, 1 << 16, Policy::NoEviction);
    let (mut latencies, mut lines) = (Latencies::default(), Lines::default());
    let (mut client, served, _) = pair();
    lines.add(1, served);
    let mut records = set_record(b"k", b"v", 1 << 20);
    let mut ask = |records: &[u8], mode| {
        let mut call = b"\x92\xa5apply\x81\xa7records".to_vec();
        call.bytes(records);
        let mut control = header(1);
        control[1] = 4;
        client.send(&control, &call).unwrap();
        lines.wake(1, false);
        lines.rule.mode = mode;
        let turn = lines.turn(&mut owner, &mut latencies, &|| false);
        let answer = client.take().unwrap().map(|place| client.frame(place).1.to_vec());
        (answer, turn.passed.len())
    };
    assert_eq!(ask(&records, Mode::Answers), (Some(b"\x91\x81\xa9effective\x01".to_vec()), 0));
    assert_eq!(ask(&records, Mode::Answers), (Some(b"\x91\x81\xa9effective\x00".to_vec()), 0));
    assert_eq!(ask(&records, Mode::Passes), (None, 1));
    records[30] ^= 1;
    assert_eq!(ask(&records, Mode::Answers), (None, 1));
}

#[test]
fn an_owner_answers_plain_batches_itself_and_passes_the_rest_on() {
    let regions = Regions::new();
    let mut owner = regions.create(1 << 20, 1 << 16, Policy::NoEviction);
    let mut latencies = Latencies::default();
    let mut lines = Lines::default();
    let (mut client, served, _) = pair();
    lines.add(7, served);
    lines.rule.epoch = 5;
    client.send(&header(1), b"\x91\x93\xa3SET\xa1k\xa1v").unwrap();
    let turn = lines.turn(&mut owner, &mut latencies, &|| false);
    assert!(turn.is_idle && turn.served == 1);
    let place = client.wait().unwrap().unwrap();
    let (answer, payload) = client.frame(place);
    assert_eq!((answer[8], answer[4], payload[0]), (1, 5, 0x91));
    assert_eq!(answer[16..], owner.last_stamp().to_le_bytes());

    let mut control = header(2);
    control[1] = 4;
    let mut late = header(3);
    (late[1], late[16]) = (32, 1);
    for (odd, payload) in [
        (control, &b"\x91\x91\xa4PING"[..]),
        (late, b"\x91\x91\xa4PING"),
        (header(4), b"not a batch"),
    ] {
        client.send(&odd, payload).unwrap();
        lines.wake(7, false);
        let turn = lines.turn(&mut owner, &mut latencies, &|| false);
        assert_eq!((turn.served, turn.passed.len(), turn.is_idle), (0, 1, false));
        assert_eq!(
            (turn.passed[0].line, turn.passed[0].header, &turn.passed[0].payload[..]),
            (7, odd, payload)
        );
    }
    lines.reply(7, &header(9), b"by hand");
    let place = client.wait().unwrap().unwrap();
    assert_eq!(client.frame(place), (&header(9), &b"by hand"[..]));

    drop(client);
    // Also if nobody says so: it is found out when the bell is listened to, behind the rings that it still had.
    for _ in 0..2 * 64 {
        lines.wake(7, false);
    }
    assert_eq!(lines.count(), 0);
    lines.reply(7, &header(9), b"to nobody");
}

const ALL: i8 = !1;

/// A reply whose request id is `number`.
fn held(number: u64, level: i8, timeout_ms: u32) -> Held {
    Held {
        route: Route::Line(1),
        header: header(number),
        body: Body::Count,
        ack: Ack {
            level,
            timeout_ms: Some(timeout_ms),
        },
        needs_disk: false,
        shards: Vec::new(),
    }
}

fn verdict(acknowledged: u32, needed: u32, is_durable: bool) -> Verdict {
    Verdict {
        acknowledged,
        needed,
        is_durable,
    }
}

fn due(store: &mut HeldReplies, progress: &Progress, now_ms: u64) -> Vec<(u8, Verdict)> {
    let due = store.take_due(progress, now_ms * 1000, false);
    due.into_iter().map(|(verdict, held)| (held.header[8], verdict)).collect()
}

#[test]
fn held_replies_are_due_when_enough_replicas_have_them_or_when_they_time_out() {
    let mut store = HeldReplies::default();
    store.push(held(1, 1, 10), 100, 0);
    store.push(held(2, 2, 10), 200, 0);
    store.push(held(3, ALL, 5), 300, 0);
    assert_eq!(due(&mut store, &progress(&[150, 90, 0], 0), 1), [(1, verdict(1, 1, true))]);
    assert_eq!(due(&mut store, &progress(&[250, 210, 0], 0), 2), [(2, verdict(2, 2, true))]);
    assert_eq!(due(&mut store, &progress(&[310, 250, 0], 0), 5), [(3, verdict(1, 2, true))]);
    assert_eq!(store.count(), 0);
    // Nothing was ever written.
    store.push(held(4, 2, 10), 0, 0);
    assert_eq!(due(&mut store, &progress(&[], 0), 6), [(4, verdict(2, 2, true))]);
    store.push(
        Held {
            body: Body::Payload(Vec::new()),
            ..held(5, 1, 10)
        },
        100,
        0,
    );
    store.push(held(6, 1, 10), 100, 0);
    let without_relay = Progress {
        has_relay: false,
        ..progress(&[], 0)
    };
    assert_eq!(due(&mut store, &without_relay, 0), [(5, verdict(0, 1, true))]);
    assert_eq!(due(&mut store, &without_relay, 10), [(6, verdict(0, 1, true))]);
}

#[test]
fn no_sequence_of_acknowledgements_leaves_a_due_reply_behind() {
    let (mut store, mut waiting) = (HeldReplies::default(), Vec::new());
    let (mut positions, mut end, mut seed) = (vec![0; 3], 1, 1u64);
    let mut random = |below: u64| {
        seed = seed.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (seed >> 33) % below
    };
    for now_ms in 0..20_000 {
        end += random(3);
        let (number, level, timeout_ms) = (now_ms % 256, 1 + random(3), 50 + random(40));
        store.push(held(number, level as i8, timeout_ms as u32), end, now_ms * 1000);
        waiting.push((number as u8, end, level as usize, now_ms + timeout_ms));
        // A replica that connects again starts at 0, and then has no place in the list.
        let row = random(3) as usize;
        positions[row] = if random(10) == 0 {
            0
        } else {
            end.min(positions[row].max(end.saturating_sub(60)) + random(8))
        };
        let listed: Vec<u64> = positions.iter().copied().filter(|&position| position > 0).collect();
        let expected = waiting.extract_if(.., |&mut (_, position, level, until_ms)| {
            now_ms >= until_ms || listed.iter().filter(|&&reached| reached >= position).count() >= level
        });
        let expected: Vec<u8> = expected.map(|entry| entry.0).collect();
        let found = due(&mut store, &progress(&listed, 0), now_ms);
        assert_eq!(found.iter().map(|entry| entry.0).collect::<Vec<_>>(), expected, "at {now_ms}");
    }
}

#[test]
fn a_reply_beyond_the_limit_does_not_count_as_acknowledged() {
    let mut store = HeldReplies::default();
    (1..=101).for_each(|number| store.push(held(number, ALL, 10), 100, 0));
    assert_eq!(due(&mut store, &progress(&[], 0), 0), [(101, verdict(0, 2, true))]);
}

#[test]
fn a_reply_gets_the_worst_verdict_of_its_shards() {
    let mut store = HeldReplies::default();
    store.push(
        Held {
            shards: vec![1, 2],
            ..held(1, 2, 10)
        },
        100,
        0,
    );
    let (id, _, shards) = store.questions.pop().unwrap();
    assert_eq!(shards, [1, 2]);
    store.settle(id, verdict(1, 2, true));
    assert_eq!(due(&mut store, &progress(&[100, 100], 0), 20), []);
    store.settle(id, verdict(2, 2, false));
    assert_eq!(due(&mut store, &progress(&[100, 100], 0), 20), [(1, verdict(1, 2, false))]);
}

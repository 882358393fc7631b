//! An owner that serves a line.

use super::{Lines, Mode, Rule};
use crate::commands::latencies::Latencies;
use crate::owner::testing::{set_record, Regions};
use protocol::lines::testing::{header, pair};
use protocol::lines::Line;
use protocol::reply::Sink;
use shm::layout::policy::Policy;

fn rule(mode: Mode, durable: u64) -> Rule {
    Rule { mode, epoch: 5, durable }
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
        let turn = lines.turn(&mut owner, &mut latencies, &rule(Mode::Holds, 0));
        assert!(turn.served == 1 && turn.is_idle);
        owner.log_position()
    };
    let first = ask(&mut client, &mut lines, 1, b"\x91\x93\xa3SET\xa1k\xa1v");
    let second = ask(&mut client, &mut lines, 2, b"\x91\x93\xa3SET\xa1k\xa1w");
    // It writes nothing, but only because the one before has: that must be on the disk first.
    let third = ask(&mut client, &mut lines, 3, b"\x91\x94\xa3SET\xa1k\xa1x\xa2NX");
    assert!(first < second && second == third && lines.held() == 3);
    // A refusal promises nothing.
    ask(&mut client, &mut lines, 4, b"\x91\x93\xa5LPUSH\xa1k\xa1x");
    let place = client.wait().unwrap().unwrap();
    assert_eq!(client.frame(place).0[8], 4);
    lines.release(0, first - 1);
    assert_eq!((client.take().unwrap(), lines.held()), (None, 3));
    lines.release(0, first);
    let place = client.wait().unwrap().unwrap();
    assert_eq!(client.frame(place).0[8], 1);
    let overdue = lines.take_held(0, shm::clock::monotonic_us());
    assert_eq!(
        overdue
            .iter()
            .map(|held| (held.position, held.line, held.header[8]))
            .collect::<Vec<_>>(),
        [(second, 1, 2), (third, 1, 3)]
    );
    assert_eq!(lines.held(), 0);
}

#[test]
fn replies_behind_options_wait_in_a_queue_of_their_own() {
    const OPTIONS: &[u8] = b"\x81\xa3ack\x01";
    let regions = Regions::new();
    let mut owner = regions.create(1 << 20, 1 << 16, Policy::NoEviction);
    let (mut latencies, mut lines) = (Latencies::default(), Lines::default());
    let (mut client, served, _) = pair();
    lines.add(1, served);
    const SET: &[u8] = b"\x91\x93\xa3SET\xa1k\xa1v";
    let mut ask = |client: &mut Line, lines: &mut Lines, number, payload: &[u8]| {
        let mut header = header(number);
        header[1] = if payload == SET { 16 } else { 16 | 2 };
        client.send(&header, &[OPTIONS, payload].concat()).unwrap();
        lines.wake(1, false);
        let turn = lines.turn(&mut owner, &mut latencies, &rule(Mode::Answers, 0));
        (turn.served, turn.passed.len(), owner.log_position())
    };
    assert_eq!(
        ask(&mut client, &mut lines, 1, SET),
        (0, 1, 0),
        "nobody has said what these options mean"
    );
    let queue = lines.hold_behind(OPTIONS);
    let (served, passed, position) = ask(&mut client, &mut lines, 2, SET);
    assert!((served, passed) == (1, 0) && position > 0 && lines.held() == 1);
    lines.release(0, position);
    lines.release(queue, position - 1);
    assert_eq!((client.take().unwrap(), lines.held()), (None, 1));
    lines.release(queue, position);
    let place = client.wait().unwrap().unwrap();
    assert_eq!((client.frame(place).0[8], lines.held()), (2, 0));
    // What reads waits for nobody.
    ask(&mut client, &mut lines, 3, b"\x91\x92\xa3GET\xa1k");
    let place = client.wait().unwrap().unwrap();
    assert_eq!((client.frame(place).0[8], lines.held()), (3, 0));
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
        let turn = lines.turn(&mut owner, &mut latencies, &rule(mode, 0));
        let answer = client.take().unwrap().map(|place| client.frame(place).1.to_vec());
        (answer, turn.passed.len())
    };
    assert_eq!(ask(&records, Mode::Answers), (Some(b"\x91\x81\xa9effective\x01".to_vec()), 0));
    assert_eq!(ask(&records, Mode::Holds), (Some(b"\x91\x81\xa9effective\x00".to_vec()), 0));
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
    client.send(&header(1), b"\x91\x93\xa3SET\xa1k\xa1v").unwrap();
    let turn = lines.turn(&mut owner, &mut latencies, &rule(Mode::Answers, 0));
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
        let turn = lines.turn(&mut owner, &mut latencies, &rule(Mode::Answers, 0));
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

//! Both sides of a line, in threads.

use super::testing::{header, pair, BYTES, FRAME_BYTES_MAX};
use super::*;
use shm::layout::line::{HEAD, RING_BYTES};
use std::os::fd::AsFd;
use std::time::Duration;

pub(crate) fn payload(number: u64) -> Vec<u8> {
    // Of all sizes, some of them several times the ring's.
    let bytes = (number * 7919 % 61) << (number % 13);
    (0..bytes).map(|place| (place ^ number) as u8).collect()
}

#[test]
fn frames_of_all_sizes_arrive_whole_and_in_order() {
    let (mut client, mut owner, _) = pair();
    const COUNT: u64 = 20_000;
    let echo = std::thread::spawn(move || {
        let mut echoed = 0;
        while echoed < COUNT {
            owner.push().unwrap();
            if let Some(place) = owner.next_frame().unwrap() {
                let (header, payload) = owner.frame(place);
                let (header, payload) = (*header, payload.to_vec());
                let parts: Vec<_> = payload.chunks(1 + payload.len() / (1 + echoed as usize % 5)).collect();
                owner.send_parts(&header, &parts).unwrap();
                echoed += 1;
            } else if owner.may_sleep() {
                std::thread::sleep(Duration::from_micros(20));
                assert_ne!(owner.bell().hear(), Heard::Gone);
            }
        }
        while !owner.is_pushed() {
            owner.push().unwrap();
        }
        owner
    });
    let (mut sent, mut received) = (0, 0);
    while received < COUNT {
        // Several on their way at a time.
        while sent < COUNT && sent < received + 5 {
            client.send(&header(sent), &payload(sent)).unwrap();
            sent += 1;
        }
        if let Some(place) = client.wait().unwrap() {
            let (found, data) = client.frame(place);
            assert_eq!(*found, header(received));
            assert!(data == payload(received), "the payload of frame {received}");
            received += 1;
        }
    }
    echo.join().unwrap();
}

#[test]
fn a_side_that_waits_learns_that_the_other_is_gone_after_what_it_said() {
    let (mut client, mut owner, _) = pair();
    owner.send(&header(1), b"last words").unwrap();
    client.send(&header(2), b"taken").unwrap();
    let end = client.sent();
    assert!(client.taken() < end);
    owner.next_frame().unwrap().unwrap();
    client.send(&header(3), b"too late").unwrap();
    drop(owner);
    assert!(
        client.taken() == end && end < client.sent(),
        "it is known what was never taken"
    );
    let place = client.wait().unwrap().unwrap();
    assert_eq!(client.frame(place).1, b"last words");
    assert_eq!(client.wait(), Err(Gone));
}

#[test]
fn positions_and_lengths_that_cannot_be_end_the_line() {
    let nonsense = [1, 7, RING_BYTES + 8, u64::MAX, 1 << 63];
    for head in nonsense {
        let (_client, mut owner, object) = pair();
        let map = SharedMap::fixed(object.as_fd(), BYTES).unwrap();
        map.store(REQUESTS + HEAD, head);
        assert_eq!(owner.next_frame(), Err(Gone), "head {head}");
        map.store(REPLIES + line::TAIL, head);
        // The tail is loaded only when the known room is too small.
        assert_eq!(owner.send(&header(0), &[0; RING_BYTES as usize]), Err(Gone), "tail {head}");
    }
    for bytes in [FRAME_BYTES_MAX as u64 + 1, u64::MAX, 1 << 63] {
        let (_client, mut owner, object) = pair();
        let map = SharedMap::fixed(object.as_fd(), BYTES).unwrap();
        map.store(RINGS_AT, bytes);
        map.store(REQUESTS + HEAD, 8);
        assert_eq!(owner.next_frame(), Err(Gone), "a payload of {bytes}");
    }
}

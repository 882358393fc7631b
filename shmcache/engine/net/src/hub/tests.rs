//! A `Feed` against a `Hub`, both driven by the test's thread.

use super::feed::{Event, Feed};
use super::{Hub, Limits};
use protocol::hub_wire::{CHANNEL, PATTERN};
use std::os::fd::AsRawFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::time::Duration;

const LIMITS: Limits = Limits {
    message_bytes: 1 << 20,
    queue_frames: 10,
    queue_bytes: 8 << 20,
    replay_messages: 0,
    replay_seconds: 0,
    replay_bytes: 0,
    topics: 100,
    patterns: 1,
    cached_matches: 100,
    tracked_channels: 100,
    seen_messages: 100,
    hops: 8,
    streams: 100,
    stream_topics: 100,
};

struct Rig {
    hub: Hub,
    path: PathBuf,
    outer: (UnixStream, UnixStream),
}

impl Rig {
    fn new() -> Rig {
        let path = std::env::temp_dir().join(format!("hub-{:x}.sock", shm::entropy::random_u64()));
        let mut rig = Rig {
            hub: Hub::new(1, LIMITS).unwrap(),
            path,
            outer: UnixStream::pair().unwrap(),
        };
        rig.restart();
        rig
    }

    fn restart(&mut self) {
        let _ = std::fs::remove_file(&self.path);
        self.hub = Hub::new(1, LIMITS).unwrap();
        self.hub
            .listen(UnixListener::bind(&self.path).unwrap(), self.outer.0.as_raw_fd())
            .unwrap();
        self.hub.tick();
    }

    fn feed(&self) -> Feed {
        let mut feed = Feed::new(self.path.clone());
        assert!(feed.connect());
        feed
    }

    /// The events until all tickets are answered and the hub has nothing more to send.
    fn events(&mut self, feed: &mut Feed) -> Vec<String> {
        let mut events = Vec::new();
        let mut quiet_turns = 0;
        while quiet_turns < 3 {
            let before = events.len();
            feed.flush();
            assert!(self.hub.serve(Duration::ZERO).is_none(), "no request is left to Python");
            self.hub.flush();
            feed.receive(|event| events.push(describe(event)));
            quiet_turns = if events.len() > before || feed.is_waiting() || feed.wants_write() {
                0
            } else {
                quiet_turns + 1
            };
        }
        events
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

fn describe(event: Event) -> String {
    match event {
        Event::Published { ticket, result } => {
            format!("{ticket}: {}", result.map_or_else(|fail| fail.code.into(), |n| n.to_string()))
        }
        Event::Subscribed { ticket, result } => format!("{ticket}: {}", result.map_or_else(|fail| fail.code, |()| "ok")),
        Event::Message {
            topic, payload, clients, ..
        } => format!("{} {} {clients:?}", topic.escape_ascii(), payload.len()),
        Event::Dropped { clients } => format!("dropped {clients:?}"),
        Event::Lost => "lost".into(),
    }
}

#[test]
fn calls_keep_their_order_and_each_client_counts_once() {
    let mut rig = Rig::new();
    let mut feed = rig.feed();
    feed.subscribe(1, CHANNEL, b"news", 1);
    feed.publish(false, b"news", b"x", 2);
    feed.subscribe(2, CHANNEL, b"news", 3);
    feed.subscribe(2, CHANNEL, b"news", 4);
    feed.subscribe(3, PATTERN, b"n*", 5);
    feed.publish(false, b"news", b"xx", 6);
    let expected = [
        "1: ok",
        "news 1 [1]",
        "2: 1",
        "3: ok",
        "4: ok",
        "5: ok",
        "news 2 [1, 2]",
        "n* 2 [3]",
        "6: 3",
    ];
    assert_eq!(rig.events(&mut feed), expected);
    feed.unsubscribe(1, CHANNEL, b"news");
    feed.unsubscribe(3, PATTERN, b"n*");
    feed.unsubscribe(9, CHANNEL, b"news");
    feed.sync(7);
    feed.publish(true, b"news", b"x", 8);
    feed.publish(false, b"news", b"x", 9);
    assert_eq!(rig.events(&mut feed), ["news 1 [2]", "7: ok", "8: 0", "9: 1"]);
}

#[test]
fn errors_take_the_place_of_their_results() {
    let mut rig = Rig::new();
    let mut feed = rig.feed();
    feed.publish(false, b"", b"x", 1);
    feed.publish(false, b"__shmcache__:events", b"x", 2);
    feed.publish(false, b"a", &vec![0; LIMITS.message_bytes + 1], 3);
    feed.subscribe(1, CHANNEL, b"a\0", 4);
    feed.subscribe(1, PATTERN, b"a*", 5);
    feed.subscribe(1, PATTERN, b"b*", 6);
    feed.publish(false, b"b", b"x", 7);
    assert_eq!(
        rig.events(&mut feed),
        ["1: ERR", "2: ERR", "3: LIMIT", "4: ERR", "5: ok", "6: ERR", "7: 0"]
    );
}

#[test]
fn a_burst_is_dropped_only_beyond_the_byte_limit() {
    let mut rig = Rig::new();
    let (mut publisher, mut subscriber) = (rig.feed(), rig.feed());
    subscriber.subscribe(1, CHANNEL, b"a", 0);
    rig.events(&mut subscriber);
    for (count, is_lossy) in [(200, false), (1_000, true)] {
        (0..count).for_each(|ticket| publisher.publish(false, b"a", &[0; 20_000], ticket));
        assert_eq!(rig.events(&mut publisher).len() as u64, count);
        let events = rig.events(&mut subscriber);
        assert_eq!(events.last().unwrap() == "dropped [1]", is_lossy);
        let came = events.iter().filter(|event| event.starts_with("a ")).count() as u64;
        assert_eq!((came < count, came + rig.hub.channels.counts.dropped), (is_lossy, count));
    }
}

#[test]
fn a_lost_hub_fails_the_tickets_and_gets_the_subscriptions_back() {
    let mut rig = Rig::new();
    let mut feed = rig.feed();
    (1..3).for_each(|client| feed.subscribe(client, CHANNEL, b"a", 0));
    rig.events(&mut feed);
    feed.publish(false, b"a", b"x", 1);
    feed.subscribe(3, CHANNEL, b"a", 2);
    rig.restart();
    assert_eq!(rig.events(&mut feed), ["1: OUTCOMEUNKNOWN", "2: UNAVAILABLE", "lost"]);
    feed.publish(false, b"a", b"x", 3);
    assert!(feed.connect());
    feed.publish(false, b"a", b"x", 4);
    assert_eq!(rig.events(&mut feed), ["3: UNAVAILABLE", "a 1 [1, 2]", "4: 2"]);
}

#[test]
fn late_replies_to_expired_tickets_are_ignored() {
    let mut rig = Rig::new();
    let mut feed = rig.feed();
    feed.publish(false, b"a", b"x", 1);
    feed.subscribe(1, CHANNEL, b"a", 2);
    let mut expired = Vec::new();
    feed.expire(Duration::ZERO, |event| expired.push(describe(event)));
    assert_eq!(expired, ["1: OUTCOMEUNKNOWN", "2: UNAVAILABLE"]);
    feed.publish(false, b"a", b"x", 3);
    assert_eq!(rig.events(&mut feed), ["3: 0"]);
}

#[test]
fn unwatched_key_events_are_numbered_for_a_subscriber_that_returns() {
    let (mut channels, name) = (Hub::new(1, LIMITS).unwrap().channels, b"__keyspace@0__:key");
    let topic = protocol::hub_wire::topic_of(CHANNEL, name);
    assert!(!channels.is_watched(name) && channels.tracked.is_empty());
    channels.subscribe(None, &topic);
    assert!(channels.is_watched(name));
    channels.unsubscribe(None, &topic);
    assert!(!channels.is_watched(name));
    assert_eq!(channels.tracked[&topic].seq, 1);
    channels.subscribe(None, &protocol::hub_wire::topic_of(PATTERN, b"__keyspace@*:k*"));
    assert!(channels.is_watched(name) && !channels.is_watched(b"__keyspace@0__:other"));
}

//! `Routing` with real lines, whose workers the tests play, and with recorded replies.

use super::message::{Client, Outlet, ENVELOPE};
use super::routing::Routing;
use super::*;
use protocol::bundle::{self, Bundle};
use protocol::lines::{header as fields, testing, Header, Line, SESSION_PREFIX};
use protocol::reply::Sink;
use protocol::results::{Results, Value};
use protocol::sockets::Alarm;
use shm::layout::SLOT_COUNT;
use std::time::Instant;

const LIMITS: Limits = Limits {
    outstanding_per_client: 3,
    outstanding_per_shard: 5,
    waiters: 2,
    unavailable_wait: Duration::from_secs(1000),
    backlog_bytes: 1 << 20,
    deferred_requests: 4,
    deferred_bytes: 1 << 20,
    unread_bytes: [20_000, 40_000],
    sessions: SessionLimits {
        count: 2,
        replies: 4,
        bytes: 1 << 16,
        total_bytes: 1 << 20,
        age_us: 1 << 40,
        outcomes_bytes: 1 << 16,
    },
};
const EMPTY: &[u8] = b"\x90";

#[derive(Default)]
struct Recorded {
    /// The route, the request id, and the error's code or "OK".
    replies: Vec<(Route, u64, String)>,
    unread: Vec<clients::Queued>,
}

impl Outlet for Recorded {
    fn send(&mut self, route: &Route, header: &Header, payload: Payload) -> bool {
        let mut code = "OK".to_string();
        match payload {
            Payload::Small(payload) if bundle::is_bundle(header, payload) => {
                let parts = bundle::parts(header, payload).unwrap();
                code = format!(
                    "{:?}",
                    parts.iter().map(|part| fields::request_id(part.0)).collect::<Vec<_>>()
                );
            }
            Payload::Large(queued) => self.unread.push(queued),
            Payload::Small(payload) if header[1] & fields::ERROR != 0 => {
                let Ok(Value::Error(found, ..)) = Results(payload).value() else {
                    panic!("no error")
                };
                code = found.into();
            }
            Payload::Small(_) => {}
        }
        self.replies.push((route.clone(), fields::request_id(header), code));
        true
    }
}

struct Bench {
    routing: Routing<Recorded>,
    shared: Arc<Shared>,
    workers: [Option<Line>; 2],
    began: Instant,
}

fn view() -> View {
    let shard_of = (0..SLOT_COUNT).map(|slot| (slot * 2 / SLOT_COUNT) as u16).collect();
    View {
        shard_of,
        table_code: 2,
        ..View::default()
    }
}

fn primary() -> View {
    View {
        cluster: Some(Cluster {
            term: Some(b"1:a".to_vec()),
            epoch: 1,
            ..Cluster::default()
        }),
        ..view()
    }
}

fn header(id: u64, flags: u8) -> Header {
    let mut header = testing::header(id);
    header[1] = flags;
    header
}

fn client(name: &str) -> Client {
    name.as_bytes().into()
}

impl Bench {
    fn sharing(shared: Arc<Shared>, view: View) -> Bench {
        let mut routing = Routing::new(shared.clone(), 0, Arc::new(Alarm::new().unwrap()), Recorded::default());
        routing.set_view(view);
        Bench {
            routing,
            shared,
            workers: [None, None],
            began: Instant::now(),
        }
    }

    fn without_workers() -> Bench {
        Bench::sharing(Arc::new(Shared::new(2, LIMITS).unwrap()), view())
    }

    fn new() -> Bench {
        Bench::without_workers().started()
    }

    fn started(mut self) -> Bench {
        for shard in 0..2 {
            let (ours, theirs, _) = testing::pair();
            self.routing.add_line(shard, ours);
            self.workers[shard] = Some(theirs);
        }
        self
    }

    fn send(&mut self, name: &str, header: Header, payload: &[u8]) {
        self.routing.accept(client(name), b"", &[&header[..], payload]);
    }

    fn write(&mut self, name: &str, id: u64) {
        self.send(name, header(id, 0), EMPTY);
    }

    /// Its id is 100.
    fn bundle(&mut self, ids: &[u64]) {
        let mut bundle = Bundle::default();
        ids.iter().for_each(|&id| bundle.push(&header(id, 0), EMPTY));
        self.send("c", bundle.header(100), &bundle.payload);
    }

    fn forward(&mut self, id: u64, envelope: &[u8]) {
        self.routing.accept(
            client("node"),
            b"",
            &[&b"client"[..], &[ENVELOPE, envelope].concat(), &header(id, 0), EMPTY],
        );
    }

    /// The headers that a worker has received since the last call.
    fn taken(&mut self, shard: usize) -> Vec<Header> {
        let line = self.workers[shard].as_mut().unwrap();
        std::iter::from_fn(|| line.next_frame().unwrap().map(|place| *line.frame(place).0)).collect()
    }

    fn answer(&mut self, request: &Header, payload: &[u8]) {
        let reply = testing::header(fields::request_id(request));
        self.workers[0].as_mut().unwrap().send(&reply, payload).unwrap();
        self.routing.serve_lanes(|| self.began);
    }

    fn replies(&mut self) -> Vec<String> {
        let replies = std::mem::take(&mut self.routing.outlet.replies).into_iter();
        replies
            .map(|(route, id, code)| format!("{} {id} {code}", String::from_utf8_lossy(&route.client)))
            .collect()
    }

    fn assert_settled(&self) {
        let counters = self.shared.loads.iter().chain([&self.shared.waiters]);
        assert!(counters
            .map(|count| count.load(std::sync::atomic::Ordering::Relaxed))
            .all(|count| count == 0));
        assert_eq!((self.routing.counts.outstanding, self.routing.counts.waiting), (0, 0));
    }
}

#[test]
fn a_request_goes_to_the_shard_of_its_slot_and_its_reply_to_its_client() {
    let (mut bench, mut last) = (Bench::new(), header(7, 0));
    last[2..4].copy_from_slice(&fields::SLOT_MAX.to_le_bytes());
    bench.write("one", 7);
    bench.write("other", 7);
    bench.send("one", last, EMPTY);
    let first = bench.taken(0);
    assert_eq!((first.len(), bench.taken(1).len()), (2, 1));
    first.iter().rev().for_each(|request| bench.answer(request, EMPTY));
    assert_eq!(bench.replies(), ["other 7 OK", "one 7 OK"]);
    assert_eq!(bench.routing.counts.outstanding, 1);
}

#[test]
fn only_what_a_worker_never_took_is_refused_when_it_exits() {
    let mut bench = Bench::new();
    bench.write("c", 1);
    bench.taken(0);
    (2..4).for_each(|id| bench.write("c", id));
    bench.workers[0] = None;
    bench.routing.end_line(0);
    assert_eq!(bench.replies(), ["c 1 OUTCOMEUNKNOWN", "c 2 UNAVAILABLE", "c 3 UNAVAILABLE"]);
    bench.assert_settled();
}

#[test]
fn what_a_running_worker_may_still_take_has_an_unknown_outcome() {
    let mut bench = Bench::new();
    bench.write("c", 1);
    bench.routing.end_line(0);
    assert_eq!(bench.replies(), ["c 1 OUTCOMEUNKNOWN"]);
    bench.assert_settled();
}

#[test]
fn requests_wait_for_a_worker_in_order_and_for_a_limited_time() {
    let mut bench = Bench::without_workers();
    (1..3).for_each(|id| bench.write("c", id));
    bench = bench.started();
    bench.taken(0).iter().for_each(|request| bench.answer(request, EMPTY));
    assert_eq!(bench.replies(), ["c 1 OK", "c 2 OK"]);
    bench.routing.lane(0).is_draining = true;
    bench.write("c", 3);
    bench.send("c", header(4, 0), &vec![0; LIMITS.backlog_bytes]);
    bench.routing.serve_lanes(Instant::now);
    assert_eq!(
        (bench.replies(), bench.taken(0).len()),
        (vec!["c 4 UNAVAILABLE".to_string()], 0)
    );
    bench.routing.serve_lanes(|| Instant::now() + LIMITS.unavailable_wait);
    assert_eq!(bench.replies(), ["c 3 UNAVAILABLE"]);
    bench.assert_settled();
}

#[test]
fn the_limit_of_a_shard_holds_across_threads() {
    let mut one = Bench::new();
    let mut other = Bench::sharing(one.shared.clone(), view()).started();
    (1..5).for_each(|id| one.write("c", id));
    (1..4).for_each(|id| other.write("d", id));
    assert_eq!([one.replies(), other.replies()], [["c 4 LIMIT"], ["d 3 LIMIT"]]);
    let request = one.taken(0)[0];
    one.answer(&request, EMPTY);
    other.write("d", 4);
    assert_eq!(other.taken(0).len(), 3);
}

#[test]
fn a_full_line_is_refused_and_not_waited_for() {
    let mut bench = Bench::new();
    (1..3).for_each(|id| bench.send("c", header(id, 0), &vec![0; 2 * LIMITS.backlog_bytes]));
    assert_eq!(bench.replies(), ["c 2 UNAVAILABLE"]);
}

#[test]
fn requests_with_one_id_are_each_executed_and_answered() {
    let mut bench = Bench::new();
    (0..3).for_each(|_| bench.write("c", 1));
    bench.taken(0).iter().for_each(|request| bench.answer(request, EMPTY));
    assert_eq!(bench.replies(), ["c 1 OK"; 3]);
    bench.assert_settled();
}

#[test]
fn a_request_with_an_epoch_needs_a_session() {
    let (mut bench, mut tagged) = (Bench::new(), header(1, 0));
    for tag in [7u32, 0xff << 24 | 2] {
        tagged[4..8].copy_from_slice(&tag.to_le_bytes());
        bench.send("c", tagged, EMPTY);
        assert_eq!((bench.replies(), bench.taken(0).len()), (vec!["c 1 RELEASE".to_string()], 0));
    }
}

#[test]
fn waiters_have_a_limit_of_their_own() {
    let (mut bench, mut lease) = (Bench::new(), Vec::new());
    lease.array(1);
    lease.array(6);
    ["LEASE", "key", "me", "1000", "wait", "1000"]
        .iter()
        .for_each(|word| lease.status(word));
    (1..7).for_each(|id| bench.send("c", header(id, 0), &lease));
    assert_eq!(bench.replies(), ["c 6 LIMIT"]);
    bench.taken(0).iter().for_each(|request| bench.answer(request, EMPTY));
    bench.assert_settled();
}

#[test]
fn no_request_overtakes_one_that_python_has() {
    let mut bench = Bench::new();
    bench.send("c", header(1, fields::CONTROL), EMPTY);
    (2..7).for_each(|id| bench.write("c", id));
    bench.write("other", 1);
    assert!(!bench.routing.resume_clients());
    assert_eq!((bench.replies(), bench.taken(0).len()), (vec!["c 6 LIMIT".to_string()], 1));
    let Some(Event::Asked(request)) = bench.shared.events.take().pop() else {
        panic!("no event")
    };
    bench.routing.resume(&client("c"), Some(request));
    bench.routing.resume_clients();
    assert_eq!(
        bench.taken(0).iter().map(|header| header[1]).collect::<Vec<_>>(),
        [fields::CONTROL, 0, 0]
    );
}

#[test]
fn requests_wait_for_a_new_view() {
    let mut bench = Bench::new();
    bench.routing.expire_view();
    bench.write("c", 1);
    assert!(matches!(bench.shared.events.take()[..], [Event::Stale]));
    bench.routing.set_view(View {
        forwards: true,
        ..view()
    });
    bench.routing.resume_clients();
    let Some(Event::Write(request)) = bench.shared.events.take().pop() else {
        panic!("no event")
    };
    assert!(bench.taken(0).is_empty());
    bench.routing.finish(&request.route, 1);
    bench.assert_settled();
}

#[test]
fn unread_replies_defer_their_client_and_have_a_limit() {
    let mut bench = Bench::new();
    (1..4).for_each(|id| bench.write("c", id));
    bench.taken(0).iter().for_each(|request| bench.answer(request, &[0; 20_000]));
    assert_eq!(bench.replies(), ["c 1 OK", "c 2 OK"]);
    bench.write("c", 4);
    bench.write("other", 1);
    bench.routing.resume_clients();
    assert_eq!(bench.taken(0).len(), 1);
    bench.routing.outlet.unread.clear();
    bench.routing.resume_clients();
    assert_eq!(bench.taken(0).len(), 1);
}

#[test]
fn a_forwarded_write_counts_only_at_the_primary_of_its_term_and_in_time() {
    let envelope = |arrive_by_us: u64, term: &[u8]| [&arrive_by_us.to_le_bytes(), term].concat();
    let mut bench = Bench::new();
    bench.routing.set_view(primary());
    bench.forward(1, &envelope(u64::MAX, b"0:a"));
    bench.forward(2, &envelope(1, b"1:a"));
    bench.forward(3, b"short");
    // More than one client may have outstanding.
    (4..8).for_each(|id| bench.forward(id, &envelope(u64::MAX, b"1:a")));
    assert!(bench
        .routing
        .outlet
        .replies
        .iter()
        .all(|(route, ..)| route.envelope() == Some(&[])));
    assert_eq!(
        bench.replies(),
        ["node 1 UNAVAILABLE", "node 2 UNAVAILABLE", "node 3 UNAVAILABLE"]
    );
    assert_eq!(bench.taken(0).len(), 4);
    bench.workers[0] = None;
    bench.routing.end_line(0);
    assert_eq!(
        bench.replies(),
        (4..8).map(|id| format!("node {id} OUTCOMEUNKNOWN")).collect::<Vec<_>>()
    );
    bench.routing.set_view(View {
        forwards: true,
        ..primary()
    });
    bench.forward(8, &envelope(u64::MAX, b"1:a"));
    assert_eq!(bench.replies(), ["node 8 UNAVAILABLE"]);
}

#[test]
fn a_replica_settles_forwarded_writes_that_share_an_id() {
    let mut bench = Bench::new();
    bench.routing.set_view(View {
        forwards: true,
        ..primary()
    });
    [1, 1, 2].into_iter().for_each(|id| bench.forward(id, b""));
    let events = bench.shared.events.take();
    assert_eq!(events.len(), 3);
    for event in events {
        let Event::Write(request) = event else { panic!("no write") };
        bench
            .routing
            .finish(&request.route.clone().with_envelope(b"stamps"), request.id());
    }
    bench.assert_settled();
}

#[test]
fn a_plan_must_fit_the_slot_map_the_role_and_the_epoch() {
    let code = |tag: u32, epoch, is_direct| {
        let plan = Plan {
            epoch,
            table_code: 2,
            is_forwarded: false,
            is_direct,
        };
        plan_refusal(0xff << 24 | tag, &plan).map_or("", |fail| fail.code)
    };
    let (forwarded, epoch_5) = (1 << 16, 6 << 17);
    assert_eq!(
        [2, 3, 0, 2 | forwarded].map(|tag| code(tag, None, true)),
        ["", "REPLAN", "REPLAN", "REPLAN"]
    );
    assert_eq!(code(2 | forwarded, None, false), "");
    assert_eq!(
        [2, 0, 3].map(|tag| code(tag | epoch_5, Some(5 + 127), true)),
        ["", "", "REPLAN"]
    );
    assert_eq!([2 | epoch_5, 2].map(|tag| code(tag, Some(6), true)), ["UNAVAILABLE", ""]);
}

#[test]
fn a_closing_router_refuses_at_its_end_what_no_worker_has() {
    let mut bench = Bench::new();
    bench.write("c", 1);
    bench.routing.lane(0).is_draining = true;
    bench.write("c", 2);
    bench.routing.begin_close();
    bench.write("c", 3);
    let request = bench.taken(0)[0];
    bench.answer(&request, EMPTY);
    assert_eq!(bench.replies(), ["c 1 OK"]);
    bench.routing.close();
    bench.write("c", 4);
    assert_eq!(bench.replies(), ["c 2 UNAVAILABLE", "c 3 UNAVAILABLE", "c 4 UNAVAILABLE"]);
    bench.assert_settled();
}

#[test]
fn a_closed_router_tells_sessions_to_leave_their_connections() {
    let (mut bench, token) = (Bench::new(), [&SESSION_PREFIX[..], &[0u8; 17][..]].concat());
    let send = |bench: &mut Bench, header: Header| {
        bench.routing.accept(token.as_slice().into(), b"", &[&header[..], EMPTY]);
    };
    bench.routing.sessions.open(&token, b"", 0);
    bench.routing.lane(0).is_draining = true;
    send(&mut bench, header(1, 0));
    bench.routing.begin_close();
    send(&mut bench, header(2, 0));
    assert!(bench.replies().is_empty());
    bench.routing.close();
    send(&mut bench, header(3, 0));
    send(&mut bench, header(4, fields::CONTROL));
    let codes: Vec<_> = bench.routing.outlet.replies.iter().map(|reply| reply.2.as_str()).collect();
    assert_eq!(codes, ["NOSESSION", "NOSESSION", "NOSESSION", "UNAVAILABLE"]);
    bench.assert_settled();
}

#[test]
fn the_parts_of_a_bundle_meet_the_limits_and_have_one_reply() {
    let mut bench = Bench::new();
    bench.bundle(&[1, 2, 3, 4]);
    bench.write("other", 2);
    bench.taken(0).iter().rev().for_each(|request| bench.answer(request, EMPTY));
    assert_eq!(bench.replies(), ["other 2 OK", "c 100 [4, 3, 2, 1]"]);
    assert_eq!((bench.routing.counts.refused, bench.routing.prepare_sleep()), (1, None));
    bench.assert_settled();
}

#[test]
fn a_late_worker_does_not_hold_back_the_rest_of_a_bundle() {
    let mut bench = Bench::new();
    bench.bundle(&[1, 2]);
    let taken = bench.taken(0);
    bench.answer(&taken[1], EMPTY);
    let wait = bench.routing.prepare_sleep().unwrap();
    bench.routing.serve_lanes(|| Instant::now() + wait);
    assert_eq!(bench.replies(), ["c 100 [2]"]);
    bench.answer(&taken[0], EMPTY);
    assert_eq!(bench.replies(), ["c 1 OK"]);
}

#[test]
fn deferred_reads_follow_the_other_parts_or_are_refused() {
    for is_late in [false, true] {
        let (mut bench, mut bundle) = (Bench::new(), Bundle::default());
        bundle.push(&header(1, 0), EMPTY);
        bundle.push(&header(2, fields::READ_ONLY), &[&[bundle::DEFERRED], EMPTY].concat());
        bench.send("c", bundle.header(100), &bundle.payload);
        let [write] = bench.taken(0)[..] else {
            panic!("only the write is sent")
        };
        if is_late {
            bench.routing.serve_lanes(|| Instant::now() + Duration::from_secs(1));
        }
        bench.answer(&write, EMPTY);
        bench.taken(0).iter().for_each(|reads| bench.answer(reads, EMPTY));
        assert_eq!(
            bench.replies().join(", "),
            if is_late { "c 2 ERR, c 1 OK" } else { "c 100 [1, 2]" }
        );
        bench.assert_settled();
    }
}

#[test]
fn nothing_of_a_malformed_bundle_is_executed() {
    let mut bench = Bench::new();
    for ids in [
        &[][..],
        &[1, 3],
        &[u64::MAX, 0],
        &Vec::from_iter(0..=bundle::PARTS_MAX as u64),
    ] {
        bench.bundle(ids);
        assert_eq!(
            (bench.replies(), bench.taken(0).len()),
            (vec!["c 100 PROTOCOL".to_string()], 0)
        );
    }
}

/// Random messages, views, answers and exits of workers.
#[test]
fn no_history_panics_or_leaves_a_request_counted() {
    let mut seed = 1u64;
    let mut random = |below: usize| {
        seed = seed.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (seed >> 33) as usize % below
    };
    let waiter = b"\x91\x96\xa5LEASE\xa1k\xa1h\x01\xa4WAIT\x01";
    let mut bench = Bench::new();
    for step in (0..40_000).rev() {
        let mut frames = vec![
            header(random(4) as u64, [0, 0, 2, 4, 16][random(5)]).to_vec(),
            waiter.to_vec(),
        ];
        if random(4) == 0 {
            let (mut bundle, first) = (Bundle::default(), random(4) as u64);
            (first..first + 3).for_each(|id| bundle.push(&header(id, frames[0][1]), waiter));
            frames = vec![bundle.header(100).to_vec(), bundle.payload];
        }
        for _ in 0..random(3) {
            let frame = &mut frames[random(2)];
            let at = random(frame.len());
            frame[at] = [0xff, 0xdd, 0x91, random(256) as u8][random(4)];
        }
        match random(30) {
            0 => frames.truncate(random(2)),
            1 => frames[random(2)].truncate(random(24)),
            2..6 => frames = [vec![vec![1], [ENVELOPE, &waiter[..random(12)]].concat()], frames].concat(),
            6 => frames = [vec![vec![]; 55 + random(10)], frames].concat(),
            7 => bench.routing.set_view(View {
                forwards: random(3) == 0,
                ..[view, primary][random(2)]()
            }),
            8 => bench.routing.expire_view(),
            _ => {}
        }
        bench.routing.accept(client(["a", "b", "c"][random(3)]), b"", &frames);
        if step == 0 {
            bench.routing.close();
        }
        for event in if step == 0 || random(3) == 0 {
            bench.shared.events.take()
        } else {
            Vec::new()
        } {
            match event {
                Event::Asked(request) => bench
                    .routing
                    .resume(&request.route.client.clone(), (random(2) == 0).then_some(request)),
                Event::Write(request) => bench.routing.finish(&request.route, request.id()),
                _ => bench.routing.set_view(view()),
            }
        }
        bench.routing.resume_clients();
        for request in if random(4) == 0 { bench.taken(0) } else { Vec::new() } {
            bench.answer(&request, EMPTY);
        }
        if step % 500 == 0 {
            (0..2).for_each(|shard| bench.routing.end_line(shard));
            bench = bench.started();
        }
    }
    let counts = bench.routing.counts;
    assert!(counts.replies > 5000 && counts.refused > 5000);
    bench.assert_settled();
}

//! The other side of `peers`: a worker that is held by another one's transaction.

use super::message::{Message, ASK, ASK_AND_PREPARE, BUSY, COMMIT, DONE, DROP, PREPARE, RECORDS, RUN, SWEEP_PART};
use crate::commands::batch::has_write;
use crate::owner::Owner;
use protocol::lines::{Gone, Header, Line};
use protocol::reply::ReplyRoom;
use protocol::Refused;
use shm::failpoint::{pass, FailPoint};

const LOOK_MS: i32 = 100;

/// How being held has ended.
#[derive(Debug, PartialEq, Eq)]
pub enum Ended {
    Done,
    /// The coordinator is gone, and this shard's part is prepared: the shard that decides, by its region, says what becomes of it.
    Orphaned {
        token: u64,
        decider: u64,
    },
}

/// Do what the coordinator at the other end of the line asks, and nothing else, until its transaction has ended.
pub fn serve(line: &mut Line, owner: &mut Owner, header: &Header, payload: &[u8]) -> Result<Ended, Gone> {
    let first = Message::read(header);
    if !matches!(first.kind, ASK | ASK_AND_PREPARE) {
        // The end of something that was given up before it began here.
        return Ok(Ended::Done);
    }
    let (token, decider) = (first.token, first.decider as u64);
    owner.begin_asked(first.moment);
    owner.set_coordinator_waits(first.may_wait);
    // The line may end while an answer goes out as well as between two requests.
    let ended = match serve_held(line, owner, first, payload.to_vec()) {
        Ok(()) => Ok(Ended::Done),
        Err(Gone) if owner.prepared() != 0 => Ok(Ended::Orphaned { token, decider }),
        Err(Gone) => {
            give_up(owner);
            Err(Gone)
        }
    };
    owner.set_coordinator_waits(false);
    owner.end_asked();
    ended
}

/// The shard holds a part whose coordinator has died.
pub fn refuse(line: &mut Line, owner: &Owner, header: &Header) -> Result<(), Gone> {
    let message = Message::read(header);
    if matches!(message.kind, ASK | ASK_AND_PREPARE) {
        reply(line, owner, &message, BUSY, &[])?;
    }
    Ok(())
}

fn serve_held(line: &mut Line, owner: &mut Owner, first: Message, payload: Vec<u8>) -> Result<(), Gone> {
    let mut next = (first, payload);
    loop {
        let (message, payload) = next;
        owner.script_flushes += u64::from(message.flushes_scripts);
        match message.kind {
            ASK => match run(owner, &payload, &message, line.reply_room()) {
                Ok(results) => {
                    pass(FailPoint::RunForAnother);
                    line.send_buffer(&reply_header(owner, &message, DONE), results)?;
                }
                Err(refused) => reply(line, owner, &message, refused.number() + 1, &[])?,
            },
            PREPARE | ASK_AND_PREPARE => match run_and_prepare(owner, &message, &payload, line.reply_room()) {
                Ok((done, results)) => {
                    pass(FailPoint::PreparedForAnother);
                    line.send_buffer(&reply_header(owner, &message, done), results)?;
                }
                Err(refused) => {
                    // The coordinator will say DROP. A failed preparation has abandoned the group.
                    if !owner.in_group() {
                        owner.open_group();
                    }
                    reply(line, owner, &message, refused.number() + 1, &[])?;
                }
            },
            RECORDS | SWEEP_PART => {
                let done = owner.add_part(message.kind, &payload).map_or_else(|refused| refused.number() + 1, |()| DONE);
                reply(line, owner, &message, done, &[])?;
            }
            COMMIT => {
                owner.commit_prepared(&[]);
                pass(FailPoint::CommittedForAnother);
                owner.serve_ready();
                // Whoever hears of it may count the keys.
                owner.publish_gauges();
                let done = owner.sweep_failure.take().map_or(DONE, |refused| refused.number() + 1);
                return reply(line, owner, &message, done, &[]);
            }
            _ => {
                give_up(owner);
                return Ok(());
            }
        }
        next = loop {
            if let Some(place) = line.listen_awake(owner.round_spin(), LOOK_MS)? {
                let (header, payload) = line.frame(place);
                break (Message::read(header), payload.to_vec());
            }
        };
        debug_assert!(next.0.kind != DROP || next.0.token == message.token);
    }
}

/// Run the coordinator's commands. Workers change roles one by one, so a primary may ask a shard that is read-only. A
/// READONLY result would fail one command and let the others commit; a refusal aborts the transaction in all shards.
fn run(owner: &mut Owner, batch: &[u8], message: &Message, room: ReplyRoom) -> Result<Vec<u8>, Refused> {
    if owner.is_replica() && has_write(batch) {
        return Err(Refused::Unavailable);
    }
    owner.run_asked(batch, message.event, message.reserve, room)
}

/// The results of what there is to run. DONE: from here on the group can be committed whatever happens.
fn run_and_prepare(owner: &mut Owner, message: &Message, payload: &[u8], room: ReplyRoom) -> Result<(u8, Vec<u8>), Refused> {
    let (mark, batch) = payload
        .split_at_checked(message.mark_bytes as usize)
        .ok_or(Refused::Unavailable)?;
    let mark = owner.mark_in(mark);
    let mut results = Vec::new();
    if message.kind == ASK_AND_PREPARE {
        results = run(owner, batch, message, room)?;
        if mark.as_ref().is_some_and(|mark| !owner.fits(mark)) {
            return Ok((RUN, results));
        }
    }
    owner.prepare_group(message.token, message.decider as u64, mark)?;
    Ok((DONE, results))
}

fn give_up(owner: &mut Owner) {
    if owner.prepared() != 0 {
        owner.abandon_prepared();
    } else if owner.in_group() {
        owner.abandon_group();
    }
}

fn reply(line: &mut Line, owner: &Owner, to: &Message, what: u8, payload: &[u8]) -> Result<(), Gone> {
    // The rest of a long answer goes out while the next request is waited for.
    line.send(&reply_header(owner, to, what), payload)
}

fn reply_header(owner: &Owner, to: &Message, what: u8) -> Header {
    let message = Message {
        kind: what,
        event: 0,
        reserve: Default::default(),
        flushes_scripts: false,
        may_wait: false,
        decider: 0,
        mark_bytes: 0,
        token: to.token,
        moment: owner.last_stamp(),
    };
    message.header()
}

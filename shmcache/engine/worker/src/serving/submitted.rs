//! Batches that the worker hands to the engine: those of its ZeroMQ socket, and those that `Lines::turn` has passed on.

use super::admission::{admit, conclude, refused, reply_header, Admitted, Denied, Refusal, HAS_WRITTEN};
use super::{job_flags, request_id, Lines, Options, Route};
use crate::ack::Ack;
use crate::commands::batch::{may_only_read, Job, FLAG_READ_ONLY, FLAG_SCRIPTS};
use crate::commands::latencies::Latencies;
use crate::commands::suspended::{Outcome, Suspended};
use crate::owner::lease_table::{Caller, OWN_LINE};
use crate::owner::Owner;
use crate::parked;
use crate::scripting::Scripts;
use protocol::decode::{Batch, Decoder, Unfit};
use protocol::lines::Header;
use protocol::results::error_code;
use protocol::Fail;

pub struct Request<'a> {
    pub route: Route,
    pub header: Header,
    pub batch: &'a [u8],
    pub options: Options,
    /// Why the worker's role, replicas or disk do not allow this request now.
    pub refusal: Option<Refusal<'a>>,
    /// Lets the batch's only command wait for a lock or a load lease; 0: it must not.
    pub ticket: u64,
}

/// A batch that waits for room.
pub struct Waiting {
    pub job: Box<Suspended>,
    pub(super) frame: Admitted,
}

pub enum Submitted {
    /// The engine has answered, or will.
    Taken,
    /// It waits under its ticket. The number is the ticket whose place it has taken, or 0.
    Ticketed(u64),
    Suspended(Waiting),
}

fn library_changes(owner: &Owner) -> Option<u64> {
    owner.scripts.as_deref().map(Scripts::library_changes)
}

impl Admitted {
    /// In a cluster, a change of the libraries always waits for the standby.
    fn note_library_changes(&mut self, before: Option<u64>, owner: &Owner) {
        if self.ack.level == 0 && self.lease.is_some() && self.line != OWN_LINE && library_changes(owner) != before {
            self.ack.level = Ack::STANDBY;
        }
    }
}

impl Lines {
    pub fn submit(&mut self, request: Request, owner: &mut Owner, latencies: &mut Latencies) -> Submitted {
        let (route, header, batch, ack) = (request.route, request.header, request.batch, request.options.ack);
        let (line, ticket, flags) = (route.line(), request.ticket, job_flags(&header, request.options.reply_room));
        latencies.slow.request = request_id(&header);
        // Makes the check in `admit` exact.
        owner.lease_epoch();
        self.note_pause(owner);
        let admitted = admit(line, &header, request.options, owner);
        let paused = matches!(admitted, Err(Denied::Paused)).then(|| Denied::Paused.refusal());
        let mut frame = match (admitted, request.refusal.or(paused)) {
            (Ok(frame), None) => frame,
            (Err(denied), None) | (Err(denied @ Denied::Late), _) => {
                self.deny(route, &header, denied, owner);
                return Submitted::Taken;
            }
            (_, Some(refusal)) => {
                match execute_reads(batch, flags, refusal, owner, latencies) {
                    Some(reply) => self.send(route, (reply_header(&header, owner.last_stamp(), &self.rule), reply)),
                    None => self.refuse(route, &header, refusal, owner),
                }
                return Submitted::Taken;
            }
        };
        let reply_room = frame.room_within(self.lines.get(&line).map(|line| line.reply_room()).unwrap_or_default());
        let changes_before = library_changes(owner);
        let outcome = if let Some(command) = parked::command_of(batch).filter(|_| line != 0) {
            let reply = owner.park(
                parked::Origin {
                    line,
                    header,
                    ack,
                    reply_room,
                },
                command,
                latencies,
            );
            reply.map(|reply| reply.map(Outcome::Reply))
        } else {
            let note = |job: &Job| frame.note_writes(job, &self.rule);
            owner
                .execute_noting(
                    Caller {
                        line,
                        ticket,
                        reply_room,
                    },
                    batch,
                    flags,
                    latencies,
                    note,
                )
                .map(Some)
        };
        frame.note_library_changes(changes_before, owner);
        match outcome {
            Ok(None) => {}
            Ok(Some(Outcome::Reply(reply))) => self.finish(&frame, route, reply, &owner.take_rests(), owner),
            Ok(Some(Outcome::Suspended(job))) => return Submitted::Suspended(Waiting { job, frame }),
            Err(Unfit::Parked(former)) => return Submitted::Ticketed(former),
            Err(Unfit::Malformed(what)) => {
                self.refuse(route, &header, ("PROTOCOL", &format!("malformed payload: {what}")), owner)
            }
            Err(Unfit::TooLarge(what)) => self.refuse(route, &header, ("LIMIT", &what), owner),
        }
        Submitted::Taken
    }

    /// Whether a control call with this header may be executed. If not, it has been answered.
    pub fn admit_call(&mut self, route: Route, header: &Header, owner: &mut Owner) -> bool {
        owner.lease_epoch();
        let denied = admit(route.line(), header, Options::default(), owner).err();
        denied.inspect(|&denied| self.deny(route, header, denied, owner)).is_none()
    }

    /// Continue a batch if it would still be admitted. False if it waits again. `may_wait`: as the flags of `Suspended::resume`.
    pub fn resume(
        &mut self,
        route: Route,
        waiting: &mut Waiting,
        refusal: Option<Refusal>,
        may_wait: (bool, bool),
        owner: &mut Owner,
        latencies: &mut Latencies,
    ) -> bool {
        let Waiting { job, frame } = waiting;
        self.note_pause(owner);
        if let Some(refusal) = frame.denial(owner).map(Denied::refusal).or(refusal) {
            self.abandon(route, waiting, refusal, owner);
            return true;
        }
        // Other requests have written in the meantime.
        frame.before = if job.position() > 0 {
            HAS_WRITTEN
        } else {
            owner.log_position()
        };
        let changes_before = library_changes(owner);
        let reply = job.resume(owner, latencies, may_wait.0, may_wait.1);
        frame.note_library_changes(changes_before, owner);
        let Some(reply) = reply else {
            return false;
        };
        frame.note_writes(&job.job, &self.rule);
        self.finish(frame, route, reply, &job.rests, owner);
        true
    }

    /// Refuse a batch that waits for room. If some of its commands have run, the others get UNAVAILABLE.
    pub fn abandon(&mut self, route: Route, Waiting { job, frame }: &mut Waiting, refusal: Refusal, owner: &mut Owner) {
        if job.position() == 0 {
            return self.refuse(route, &frame.header, refusal, owner);
        }
        frame.before = HAS_WRITTEN;
        frame.note_writes(&job.job, &self.rule);
        let reply = job.abandon(owner, &Fail::new("UNAVAILABLE", refusal.1.to_owned()));
        self.finish(frame, route, reply, &job.rests, owner);
    }

    pub(super) fn finish(&mut self, frame: &Admitted, route: Route, reply: Vec<u8>, shards: &[u16], owner: &mut Owner) {
        if let Some(answer) = conclude(frame, &route, reply, shards, &mut self.held, owner, &self.rule) {
            self.send(route, answer);
        }
    }

    fn deny(&mut self, route: Route, request: &Header, denied: Denied, owner: &mut Owner) {
        self.fenced_writes += u64::from(denied == Denied::NoLease);
        self.refuse(route, request, denied.refusal(), owner);
    }

    pub(super) fn refuse(&mut self, route: Route, request: &Header, refusal: Refusal, owner: &mut Owner) {
        self.send(route, refused(reply_header(request, 0, &self.rule), refusal, &[], owner));
    }
}

/// The reply to a batch that turns out to only read, while too few replicas, a restart, a failing disk or an import forbid writes.
///
/// Clients cannot know whether a script writes, and the gateway does not flag transactions as read-only.
fn execute_reads(batch: &[u8], flags: u32, refusal: Refusal, owner: &mut Owner, latencies: &mut Latencies) -> Option<Vec<u8>> {
    let is_paused = refusal == Denied::Paused.refusal();
    // A script's error has the code that Redis uses.
    let code = match refusal.0 {
        "NOREPLICAS" => "NOREPLICAS",
        "NOTDURABLE" => "MISCONF",
        "LOADING" => "LOADING",
        // A script cannot catch this one: it is abandoned, and its sender repeats it.
        "UNAVAILABLE" if is_paused => "UNAVAILABLE",
        _ => return None,
    };
    if !may_only_read(&Batch::parse(batch, true).ok()?) {
        return None;
    }
    let has_scripts = flags & FLAG_SCRIPTS != 0;
    owner.scripts.as_mut()?.write_error = Some(Fail::new(code, refusal.1.to_owned()));
    let reply = owner.execute(batch, if has_scripts { flags } else { flags | FLAG_READ_ONLY }, latencies);
    owner.scripts.as_mut()?.write_error = None;
    reply.ok().filter(|reply| !(has_scripts && has_only_errors(reply, code)))
}

/// Whether a reply has results, and each is an error with this code.
fn has_only_errors(reply: &[u8], code: &str) -> bool {
    let mut results = Decoder { data: reply, at: 0 };
    let count = results.array().unwrap_or(0);
    count > 0 && (0..count).all(|_| results.value().is_ok_and(|result| error_code(result) == Some(code)))
}

//! A connection to a router, used as a line: messages of ZMTP 3 (rfc.zeromq.org/spec/23), behind a handshake without a mechanism.
//!
//! libzmq hands each message to a thread of its own, and each answer back; here who asks writes to the socket, and sleeps in it.
//!
//! ```text
//! | flags | length, 1 byte, or 8 with LONG | body |     a message is two of these: the header, with MORE, and the payload
//! ```

use super::bell::{Bell, Heard};
use super::buffers::{empty, reserve};
use super::{Gone, Header, Session};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

const MORE: u8 = 1;
const LONG: u8 = 2;
const COMMAND: u8 = 4;
const PING: &[u8] = b"\x04PING";
const PONG: &[u8] = b"\x04PONG";
/// Behind the name: how long the other side waits for the answer. The rest goes back as it is.
const PING_TTL_BYTES: usize = 2;

/// Room for what is read at a time.
const READ_BYTES: usize = 64 << 10;
/// How long `wait` waits, as the descriptor does.
const WAIT: Duration = Duration::from_millis(50);

pub struct Wire {
    bell: Bell,
    /// What was read, and looked at up to `parsed`.
    inbox: Vec<u8>,
    parsed: usize,
    /// What the kernel did not take, from `pushed` on.
    outbox: Vec<u8>,
    pushed: usize,
    /// Of the message that was found last.
    header: Header,
    frame_bytes_max: usize,
    pub(super) session: Session,
}

impl Wire {
    /// `came`: what was read behind the handshake.
    pub fn new(connection: OwnedFd, frame_bytes_max: usize, came: &[u8]) -> Wire {
        Wire {
            bell: Bell::of_client(connection),
            inbox: came.to_vec(),
            parsed: 0,
            outbox: Vec::new(),
            pushed: 0,
            header: [0; size_of::<Header>()],
            frame_bytes_max,
            session: Session::new(),
        }
    }

    /// Send a message, as much of it as the kernel takes; the rest goes out by `push`. Gone: the other side will not see all of it.
    pub fn send(&mut self, header: &Header, payload: &[u8]) -> Result<(), Gone> {
        // It may have ended since it was used last.
        self.read(false)?;
        self.queue(header, payload);
        self.push()
    }

    /// The message goes out with the next `push`, `wait` or `take`.
    pub fn queue(&mut self, header: &Header, payload: &[u8]) {
        put(&mut self.outbox, MORE, &self.session.flagged(*header));
        self.session.note_request(header, payload);
        reserve(&mut self.outbox, payload.len());
        put(&mut self.outbox, 0, payload);
    }

    pub fn push(&mut self) -> Result<(), Gone> {
        while !self.outbox.is_empty() {
            match self.bell.send(&self.outbox[self.pushed..]) {
                None => return Err(Gone),
                Some(0) => break,
                Some(bytes) => self.pushed += bytes,
            }
            if self.pushed == self.outbox.len() {
                empty(&mut self.outbox);
                self.pushed = 0;
            }
        }
        Ok(())
    }

    pub fn is_pushed(&self) -> bool {
        self.outbox.is_empty()
    }

    /// The next message, if it comes within the time that reading waits.
    pub fn wait(&mut self) -> Result<Option<Range<usize>>, Gone> {
        let mut began = None;
        loop {
            self.push()?;
            if let Some(payload) = self.parse()? {
                return Ok(Some(payload));
            }
            // One that comes in pieces: the caller has a deadline to look at.
            if began.get_or_insert_with(Instant::now).elapsed() >= WAIT {
                return Ok(None);
            }
            let is_ready = self.is_pushed() || self.bell.rest_for_room(WAIT.as_millis() as i32);
            if !is_ready || !self.read(self.is_pushed())? && self.is_pushed() {
                return Ok(None);
            }
        }
    }

    /// The next message, if it is there.
    pub fn take(&mut self) -> Result<Option<Range<usize>>, Gone> {
        self.push()?;
        if let Some(payload) = self.parse()? {
            return Ok(Some(payload));
        }
        self.read(false)?;
        self.parse()
    }

    /// Header and payload of what was found. Good until the next call.
    pub fn frame(&self, payload: Range<usize>) -> (&Header, &[u8]) {
        (&self.header, &self.inbox[payload])
    }

    pub fn bell(&self) -> &Bell {
        &self.bell
    }

    /// See `Line::release_frames`.
    pub fn release_frames(&mut self) {
        if self.parsed == self.inbox.len() {
            empty(&mut self.inbox);
            self.parsed = 0;
        }
    }

    /// Whether something came.
    pub fn read(&mut self, waits: bool) -> Result<bool, Gone> {
        self.release_frames();
        self.inbox.drain(..self.parsed);
        self.parsed = 0;
        reserve(&mut self.inbox, READ_BYTES);
        match self.bell.receive(&mut self.inbox, waits) {
            Heard::Ring => Ok(true),
            Heard::Nothing => {
                self.release_frames();
                Ok(false)
            }
            Heard::Gone => Err(Gone),
        }
    }

    /// The next message among the bytes that were read.
    pub fn parse(&mut self) -> Result<Option<Range<usize>>, Gone> {
        loop {
            let (mut at, mut frames, mut first) = (self.parsed, 0, 0..0);
            let (flags, body) = loop {
                let Some((flags, body)) = self.frame_at(at)? else {
                    // Nobody waits for the end of what has none.
                    let is_endless = self.inbox.len() - self.parsed > self.frame_bytes_max + 2 * READ_BYTES;
                    return if is_endless { Err(Gone) } else { Ok(None) };
                };
                (at, frames) = (body.end, frames + 1);
                if flags & MORE == 0 {
                    break (flags, body);
                }
                first = body;
            };
            self.parsed = at;
            if flags & COMMAND != 0 {
                if let Some(context) = self.inbox[body]
                    .strip_prefix(PING)
                    .and_then(|rest| rest.get(PING_TTL_BYTES..))
                {
                    let pong = [PONG, context].concat();
                    put(&mut self.outbox, COMMAND, &pong);
                    self.push()?;
                }
            } else if let (2, Ok(header)) = (frames, self.inbox[first].try_into()) {
                self.header = header;
                self.session.note_reply(header);
                return Ok(Some(body));
            }
            // What is no message of ours is passed over.
        }
    }

    /// Flags and body of the frame that begins there, if all of it has come.
    fn frame_at(&self, at: usize) -> Result<Option<(u8, Range<usize>)>, Gone> {
        let rest = &self.inbox[at..];
        let Some(&flags) = rest.first() else { return Ok(None) };
        let (bytes, start) = match rest[1..].first_chunk::<8>() {
            Some(long) if flags & LONG != 0 => (u64::from_be_bytes(*long), at + 9),
            _ if flags & LONG != 0 || rest.len() < 2 => return Ok(None),
            _ => (rest[1] as u64, at + 2),
        };
        if flags > MORE | LONG | COMMAND || bytes > self.frame_bytes_max as u64 {
            return Err(Gone);
        }
        let end = start + bytes as usize;
        Ok((end <= self.inbox.len()).then_some((flags, start..end)))
    }
}

fn put(out: &mut Vec<u8>, flags: u8, body: &[u8]) {
    match u8::try_from(body.len()) {
        Ok(bytes) => out.extend([flags, bytes]),
        Err(_) => {
            out.push(flags | LONG);
            out.extend((body.len() as u64).to_be_bytes());
        }
    }
    out.extend(body);
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::os::unix::net::UnixStream;

    fn pair() -> (Wire, UnixStream) {
        let (ours, theirs) = UnixStream::pair().unwrap();
        ours.set_read_timeout(Some(WAIT)).unwrap();
        theirs.set_read_timeout(Some(Duration::from_secs(600))).unwrap();
        (Wire::new(ours.into(), 1 << 20, b""), theirs)
    }

    fn message(number: u8, payload: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        put(&mut bytes, MORE, &[number; 24]);
        put(&mut bytes, 0, payload);
        bytes
    }

    #[test]
    fn what_is_sent_is_what_is_found_however_it_is_cut() {
        for size in [0, 1, 255, 256, 200_000] {
            let (mut wire, mut other) = pair();
            let payload = vec![7; size];
            let echo = std::thread::spawn(move || {
                let mut bytes = vec![0; message(3, &vec![7; size]).len()];
                other.read_exact(&mut bytes).unwrap();
                for piece in bytes.chunks(bytes.len() / 3 + 1) {
                    other.write_all(piece).unwrap();
                    std::thread::sleep(Duration::from_millis(1));
                }
                bytes
            });
            wire.send(&[3; 24], &payload).unwrap();
            let place = loop {
                if let Some(place) = wire.wait().unwrap() {
                    break place;
                }
            };
            assert_eq!(wire.frame(place), (&[3; 24], &payload[..]));
            assert_eq!(echo.join().unwrap(), message(3, &payload));
        }
    }

    #[test]
    fn a_ping_is_answered_and_other_commands_are_passed_over() {
        let (mut wire, mut other) = pair();
        let mut bytes = Vec::new();
        put(&mut bytes, COMMAND, b"\x04PING\x00\x10context");
        put(&mut bytes, COMMAND, b"\x05OTHER");
        other.write_all(&[bytes, message(1, b"x")].concat()).unwrap();
        let place = wire.wait().unwrap().unwrap();
        assert_eq!(wire.frame(place).1, b"x");
        let mut answer = [0; 14];
        other.read_exact(&mut answer).unwrap();
        assert_eq!(&answer, b"\x04\x0c\x04PONGcontext");
    }

    #[test]
    fn a_connection_that_has_ended_takes_no_request() {
        let (mut wire, mut other) = pair();
        other.write_all(&message(1, b"last words")).unwrap();
        drop(other);
        let place = wire.wait().unwrap().unwrap();
        assert_eq!(wire.frame(place).1, b"last words");
        assert_eq!(wire.send(&[0; 24], b""), Err(Gone));
    }

    #[test]
    fn what_is_no_message_of_ours_is_passed_over() {
        let mut three = message(1, b"x");
        three[26] = MORE;
        three.extend(b"\x00\x00");
        let (mut wire, mut other) = pair();
        for bytes in [&b"\x00\x01x"[..], b"\x01\x01x\x00\x00", &three, &message(2, b"y")] {
            other.write_all(bytes).unwrap();
        }
        let place = wire.wait().unwrap().unwrap();
        assert_eq!(wire.frame(place), (&[2; 24], &b"y"[..]));
    }

    #[test]
    fn what_is_no_zmtp_ends_the_connection() {
        for bytes in [&b"\x02\xff\xff\xff\xff\xff\xff\xff\xff"[..], b"\x10\x00"] {
            let (mut wire, mut other) = pair();
            other.write_all(bytes).unwrap();
            assert_eq!(wire.take(), Err(Gone), "{bytes:?}");
        }
    }
}

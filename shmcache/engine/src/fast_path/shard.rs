//! The way from the fast path to one shard: frames with the commands of many connections, by a line.

use super::connection::{Connection, Outcome, Part};
use super::Memory;
use crate::lines::{header as fields, Gone, Header, Line};
use crate::packing::{Batches, Most, Packer, Packet};
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Instant;

/// Room for a batch's msgpack array, whose length is known at the end.
const HEAD_BYTES: usize = 5;

/// Commands of one connection in a frame.
pub struct Item {
    pub connection: u64,
    /// Which part of its packet.
    pub part: u16,
    pub count: u32,
    /// Where they stand in the payload.
    pub from: u32,
    pub to: u32,
}

/// A frame that is being filled, or waits for its answer.
pub struct Flight {
    pub number: u64,
    pub since: Instant,
    pub payload: Vec<u8>,
    pub items: Vec<Item>,
    pub commands: u32,
    slot: u16,
    pub writes: bool,
    /// Of its header.
    flags: u8,
    /// The line's position behind it.
    end: u64,
}

impl Flight {
    fn new() -> Flight {
        Flight {
            number: 0,
            since: Instant::now(),
            payload: vec![0; HEAD_BYTES],
            items: Vec::new(),
            commands: 0,
            slot: 0,
            writes: false,
            flags: 0,
            end: 0,
        }
    }
}

pub struct Shard {
    line: Line,
    next: Flight,
    flights: VecDeque<Flight>,
    number: u64,
    has_ended: bool,
}

impl Shard {
    /// `path` and `shard` make the numbers of its frames different from those of others in this process.
    pub fn new(line: Line, path: u8, shard: u16) -> Shard {
        Shard {
            line,
            next: Flight::new(),
            flights: VecDeque::new(),
            number: 1 << 63 | (path as u64) << 56 | (shard as u64) << 40,
            has_ended: false,
        }
    }

    /// Whether it has answered all frames. Until then the next one gathers commands: the fewer frames, the less it costs both sides to wake each other.
    pub fn is_free(&self) -> bool {
        self.flights.is_empty()
    }

    /// How many commands could be sent.
    pub fn gathered(&self) -> u32 {
        if self.is_free() { self.next.commands } else { 0 }
    }

    /// Send what has gathered.
    pub fn send(&mut self, epoch: u32) {
        if self.next.commands == 0 || self.has_ended {
            return;
        }
        let mut flight = std::mem::replace(&mut self.next, Flight::new());
        flight.flags = if flight.writes { 0 } else { fields::READ_ONLY };
        self.fly(flight, epoch);
    }

    fn fly(&mut self, mut flight: Flight, epoch: u32) {
        flight.payload[0] = 0xdd;
        flight.payload[1..HEAD_BYTES].copy_from_slice(&flight.commands.to_be_bytes());
        self.number += 1;
        flight.number = self.number;
        flight.since = Instant::now();
        let mut header: Header = [0; size_of::<Header>()];
        header[0] = fields::VERSION;
        header[1] = flight.flags;
        header[2..4].copy_from_slice(&flight.slot.to_le_bytes());
        header[4..8].copy_from_slice(&epoch.to_le_bytes());
        header[8..16].copy_from_slice(&flight.number.to_le_bytes());
        // `next` tells if the line has ended.
        let _ = self.line.send(&header, &flight.payload);
        flight.end = self.line.sent();
        self.flights.push_back(flight);
    }

    /// The same if there would be no room for as much as one connection may add.
    pub fn send_if_large(&mut self, epoch: u32, most: Most) {
        if self.next.commands as usize >= most.commands || self.next.payload.len() >= most.bytes {
            self.send(epoch);
        }
    }

    /// The bell rang, or says that the owner is gone.
    pub fn rang(&mut self, is_gone: bool) {
        self.has_ended |= self.line.rang() || is_gone;
    }

    /// The next answer: to which frame, and its place, for `frame`.
    pub fn next(&mut self) -> Result<Option<(Flight, Range<usize>)>, Gone> {
        if self.flights.is_empty() {
            return if self.has_ended && self.next.commands > 0 { Err(Gone) } else { Ok(None) };
        }
        self.line.push()?;
        while let Some(place) = self.line.next_frame()? {
            let number = u64::from_le_bytes(self.line.frame(place.clone()).0[8..16].try_into().expect("eight bytes"));
            // Replies that wait for a disk or for replicas come later than others.
            if let Some(at) = self.flights.iter().position(|flight| flight.number == number) {
                return Ok(self.flights.remove(at).map(|flight| (flight, place)));
            }
        }
        if self.has_ended { Err(Gone) } else { Ok(None) }
    }

    pub fn frame(&self, place: Range<usize>) -> (&Header, &[u8]) {
        self.line.frame(place)
    }

    /// Frames that will not be answered any more, each with whether the owner had taken it.
    pub fn end(&mut self) -> Vec<(Flight, bool)> {
        self.has_ended = true;
        let taken = self.line.taken();
        let mut lost: Vec<_> = self.flights.drain(..).map(|flight| (flight.end <= taken, flight)).map(|(is_taken, flight)| (flight, is_taken)).collect();
        let next = std::mem::replace(&mut self.next, Flight::new());
        if next.commands > 0 {
            lost.push((next, false));
        }
        lost
    }

    /// Since when the oldest of its frames waits for an answer.
    pub fn since(&self) -> Option<Instant> {
        self.flights.front().map(|flight| flight.since)
    }

    /// Whether the owner rings when it has answered.
    pub fn may_sleep(&mut self) -> bool {
        self.flights.is_empty() || self.line.may_sleep()
    }
}

/// Send a transaction or a script that stands at a place of a packet, in a frame of its own: where the next command begins. None: it takes more than
/// is known here.
#[allow(clippy::too_many_arguments)]
pub fn send_alone(
    packer: &Packer,
    packet: &Packet,
    at: usize,
    most: Most,
    id: u64,
    connection: &mut Connection,
    shards: &mut [Shard],
    memory: &dyn Memory,
    epoch: u32,
) -> Option<usize> {
    let mut flight = Flight::new();
    let found = packer.pack_alone(packet, at, most, &mut flight.payload)?;
    // Without memory a transaction is refused at EXEC, or before.
    if found.is_transaction && found.writes && memory.refuses_writes() {
        return None;
    }
    (flight.commands, flight.slot, flight.writes) = (found.count, found.slot, found.writes);
    flight.flags = match (found.is_transaction, found.writes) {
        (true, _) => fields::TRANSACTION,
        (false, true) => fields::SCRIPTS,
        (false, false) => fields::SCRIPTS | fields::READ_ONLY,
    };
    flight.items.push(Item {
        connection: id,
        part: 0,
        count: found.count,
        from: HEAD_BYTES as u32,
        to: flight.payload.len() as u32,
    });
    connection.parts.clear();
    connection.parts.push(Part {
        shard: found.shard,
        slot: found.slot,
        count: found.count,
        writes: found.writes,
        is_transaction: found.is_transaction,
        outcome: Outcome::Due,
        body: Vec::new(),
    });
    connection.due_parts = 1;
    shards[found.shard as usize].fly(flight, epoch);
    Some(found.end)
}

/// One connection's commands on their way into the frames of the shards.
pub struct Packing<'a> {
    shards: &'a mut [Shard],
    parts: SmallVec<[Part; 1]>,
    order: Vec<u16>,
    /// Of each part: where it begins in its frame.
    from: SmallVec<[u32; 1]>,
}

impl Packing<'_> {
    pub fn new(shards: &mut [Shard]) -> Packing<'_> {
        Packing {
            shards,
            parts: SmallVec::new(),
            order: Vec::new(),
            from: SmallVec::new(),
        }
    }

    /// Note whose they are.
    pub fn finish(self, id: u64, connection: &mut Connection) {
        for (number, (part, from)) in self.parts.iter().zip(self.from).enumerate() {
            let next = &mut self.shards[part.shard as usize].next;
            next.items.push(Item {
                connection: id,
                part: number as u16,
                count: part.count,
                from,
                to: next.payload.len() as u32,
            });
        }
        connection.due_parts = self.parts.len();
        connection.parts = self.parts;
        connection.order = self.order;
    }
}

impl Batches for Packing<'_> {
    fn next(&mut self, shard: u16, slot: u16, writes: bool) -> &mut Vec<u8> {
        let next = &mut self.shards[shard as usize].next;
        let number = match self.parts.iter().position(|part| part.shard == shard) {
            Some(number) => number,
            None => {
                self.from.push(next.payload.len() as u32);
                self.parts.push(Part {
                    shard,
                    slot,
                    count: 0,
                    writes: false,
                    is_transaction: false,
                    outcome: Outcome::Due,
                    body: Vec::new(),
                });
                self.parts.len() - 1
            }
        };
        self.order.push(number as u16);
        let part = &mut self.parts[number];
        part.count += 1;
        part.writes |= writes;
        next.commands += 1;
        next.writes |= writes;
        next.slot = slot;
        &mut next.payload
    }
}

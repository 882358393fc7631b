//! Values as Redis reads them: in the plainest form of each type, which all releases since that type's beginning take.

use super::crc64::crc64;
use super::streams::Writer;
use super::types;
use shm::layout::roots::score_of;
use shm::layout::Kind;

pub fn put_number(out: &mut Vec<u8>, number: u64) {
    match number {
        0..=0x3f => out.push(number as u8),
        0x40..=0x3fff => out.extend([0x40 | (number >> 8) as u8, number as u8]),
        _ if number <= u32::MAX as u64 => {
            out.push(0x80);
            out.extend((number as u32).to_be_bytes());
        }
        _ => {
            out.push(0x81);
            out.extend(number.to_be_bytes());
        }
    }
}

pub fn put_string(out: &mut Vec<u8>, string: &[u8]) {
    put_number(out, string.len() as u64);
    out.extend_from_slice(string);
}

/// Version and checksum: with them a type and a value are a payload.
pub fn seal(out: &mut Vec<u8>, version: u16) {
    out.extend(version.to_le_bytes());
    let crc = crc64(0, out);
    out.extend(crc.to_le_bytes());
}

pub fn string_payload(value: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(value.len() + 20);
    out.push(types::STRING);
    put_string(&mut out, value);
    seal(&mut out, types::version_of(types::STRING));
    out
}

/// Bytes of a length that is written as 32 bits.
const COUNT_BYTES: usize = 5;

/// A collection that is being written, element by element, as the owner names them (owner/collections/large.rs).
pub struct Writing {
    kind: Kind,
    code: u8,
    count: u32,
    earliest: u64,
    /// All but a stream's entries.
    out: Vec<u8>,
    stream: Writer,
}

impl Writing {
    /// `earliest`: the first deadline of a hash's fields, 0 if none has one. `is_ours`: for an instance, not for any Redis.
    pub fn new(kind: Kind, earliest: u64, is_ours: bool) -> Writing {
        let code = match kind {
            Kind::Hash if earliest != 0 => types::HASH_WITH_DEADLINES,
            Kind::Hash => types::HASH,
            Kind::List => types::LIST,
            Kind::Set => types::SET,
            Kind::Zset => types::ZSET_BINARY,
            _ if is_ours => types::STREAM_3,
            _ => types::STREAM_2,
        };
        let mut out = vec![code];
        if earliest != 0 {
            out.extend(earliest.to_le_bytes());
        }
        if kind != Kind::Stream {
            // Nobody knows yet how many there will be.
            out.extend([0x80, 0, 0, 0, 0]);
        }
        Writing {
            kind,
            code,
            count: 0,
            earliest,
            out,
            stream: Writer::default(),
        }
    }

    pub fn count(&self) -> u32 {
        self.count
    }

    pub fn bytes(&self) -> usize {
        self.out.len() + self.stream.bytes()
    }

    pub fn put(&mut self, name: &[u8], value: &[u8], deadline: u64) {
        self.count += 1;
        match self.kind {
            Kind::Hash => {
                if self.earliest != 0 {
                    put_number(&mut self.out, if deadline == 0 { 0 } else { deadline - self.earliest + 1 });
                }
                put_string(&mut self.out, name);
                put_string(&mut self.out, value);
            }
            Kind::List => put_string(&mut self.out, value),
            Kind::Set => put_string(&mut self.out, name),
            Kind::Zset => {
                put_string(&mut self.out, name);
                self.out.extend(score_of(value).to_le_bytes());
            }
            _ => self.stream.put(name, value),
        }
    }

    pub fn finish(mut self) -> Vec<u8> {
        if self.kind == Kind::Stream {
            self.stream.finish(&mut self.out, self.code == types::STREAM_3);
        } else {
            let at = 1 + if self.earliest == 0 { 0 } else { 8 };
            self.out[at + 1..at + COUNT_BYTES].copy_from_slice(&self.count.to_be_bytes());
        }
        seal(&mut self.out, types::version_of(self.code));
        self.out
    }
}

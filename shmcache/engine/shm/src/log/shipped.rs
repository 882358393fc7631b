//! The log on its way to other hosts: what relays publish, and how they acknowledge it. Numbers are little-endian.
//!
//! # Frames
//! One message of one part: topic, header, records.
//!
//! Topic: `log/<shard>` and a zero byte, so that shard 1 is no prefix of shard 10. Header:
//!
//! | offset | size | field |
//! | --- | --- | --- |
//! | 0 | 1 | version (2) |
//! | 1 | 1 | flags: 1 = the records are compressed with zstd, 2 = there are marks among them (`mark.rs`), 4 = a heartbeat, from 0.4 on; others are for later, and not looked at |
//! | 2 | 2 | shard |
//! | 4 | 4 | epoch of the primary |
//! | 8 | 8 | history: lineage of this log |
//! | 16 | 8 | from position |
//! | 24 | 8 | to position: what follows begins here |
//! | 32 | 8 | sequence number of the first record; 0 in a heartbeat |
//! | 40 | 8 | sequence number of the last one that was written |
//! | 48 | 8 | largest stamp in it |
//! | 56 | 8 | when it was sent, unix ms of the sender |
//! | 64 | 4 | bytes of the records before compression |
//! | 68 | 4 | CRC-32C of the 68 bytes before |
//!
//! Records are those of the write log, whole groups, each with its own checksum, which whoever applies them checks. A heartbeat has no records, and both its
//! positions are the log's end; the stamp is then the largest before that.
//!
//! # Acknowledgements
//! One part, too: the replica's id (16 characters), for each shard its number (2 bytes) and the position (8) up to which all of its log is applied, CRC-32C.
//! One comes with every write that somebody waits for, so it costs as little as it can.

pub const VERSION: u8 = 2;
pub const COMPRESSED: u8 = 1;
pub const MARKED: u8 = 2;
pub const HEARTBEAT: u8 = 4;
pub const HEADER_BYTES: usize = 72;
const ID_BYTES: usize = 16;
const POSITION_BYTES: usize = 10;
const CHECKSUM_BYTES: usize = 4;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header {
    pub flags: u8,
    pub shard: u16,
    pub epoch: u32,
    pub history: u64,
    pub from: u64,
    pub to: u64,
    pub first_seq: u64,
    pub last_seq: u64,
    pub last_stamp: u64,
    pub sent_ms: u64,
    /// Of the records before compression, in bytes.
    pub size: u32,
}

fn topic(shard: u16) -> Vec<u8> {
    format!("log/{shard}\0").into_bytes()
}

/// The ZeroMQ subscriptions, which are prefixes of messages, for a shard's heartbeats and perhaps its records.
pub fn subscriptions(shard: u16, with_records: bool) -> Vec<Vec<u8>> {
    let heartbeats = [HEARTBEAT, HEARTBEAT | MARKED].map(|flags| [topic(shard), vec![VERSION, flags]].concat());
    heartbeats.into_iter().chain(with_records.then(|| topic(shard))).collect()
}

/// What stands before the records.
pub fn head(header: &Header) -> Vec<u8> {
    let mut out = topic(header.shard);
    let start = out.len();
    out.reserve_exact(HEADER_BYTES);
    out.extend([VERSION, header.flags]);
    out.extend(header.shard.to_le_bytes());
    out.extend(header.epoch.to_le_bytes());
    let (from, to) = (header.from, header.to);
    for word in [
        header.history,
        from,
        to,
        header.first_seq,
        header.last_seq,
        header.last_stamp,
        header.sent_ms,
    ] {
        out.extend(word.to_le_bytes());
    }
    out.extend(header.size.to_le_bytes());
    out.extend(crc32c::crc32c(&out[start..]).to_le_bytes());
    out
}

/// Header and records, which may be compressed. The error says what is wrong with the message.
pub fn unpack(message: &[u8]) -> Result<(Header, &[u8]), String> {
    let start = message.iter().position(|&byte| byte == 0).map_or(0, |at| at + 1);
    let Some((data, records)) = message[start..].split_at_checked(HEADER_BYTES).filter(|_| start > 0) else {
        return Err("a log message is topic, header and records".to_owned());
    };
    let half = |at: usize| u32::from_le_bytes(data[at..at + 4].try_into().expect("four bytes"));
    let word = |index: usize| u64::from_le_bytes(data[index * 8..index * 8 + 8].try_into().expect("eight bytes"));
    if half(HEADER_BYTES - CHECKSUM_BYTES) != crc32c::crc32c(&data[..HEADER_BYTES - CHECKSUM_BYTES]) {
        return Err("the header's checksum is wrong".to_owned());
    }
    if data[0] != VERSION {
        return Err(format!("log frames of version {}; this release supports version {VERSION}", data[0]));
    }
    let header = Header {
        flags: data[1],
        shard: u16::from_le_bytes([data[2], data[3]]),
        epoch: half(4),
        history: word(1),
        from: word(2),
        to: word(3),
        first_seq: word(4),
        last_seq: word(5),
        last_stamp: word(6),
        sent_ms: word(7),
        size: half(64),
    };
    if header.flags & COMPRESSED == 0 && records.len() != header.size as usize {
        return Err(format!("{} bytes of records, {} announced", records.len(), header.size));
    }
    Ok((header, records))
}

/// (Shard, position) of some shards as an acknowledgement of the replica with that id.
pub fn pack_acks(id: &str, positions: &[(u16, u64)]) -> Vec<u8> {
    let mut out = Vec::with_capacity(id.len() + positions.len() * POSITION_BYTES + CHECKSUM_BYTES);
    out.extend(id.bytes());
    for (shard, position) in positions {
        out.extend(shard.to_le_bytes());
        out.extend(position.to_le_bytes());
    }
    out.extend(crc32c::crc32c(&out).to_le_bytes());
    out
}

/// The replica's id, and (shard, position) of some shards; None if it is damaged.
pub fn unpack_acks(data: &[u8]) -> Option<(&str, Vec<(u16, u64)>)> {
    let (body, checksum) = data.split_at_checked(data.len().checked_sub(CHECKSUM_BYTES)?)?;
    let (id, rows) = body.split_at_checked(ID_BYTES)?;
    if crc32c::crc32c(body).to_le_bytes() != checksum || rows.len() % POSITION_BYTES != 0 {
        return None;
    }
    let row = |row: &[u8; POSITION_BYTES]| {
        let (shard, position) = row.split_at(2);
        (
            u16::from_le_bytes(shard.try_into().expect("two bytes")),
            u64::from_le_bytes(position.try_into().expect("eight bytes")),
        )
    };
    Some((
        std::str::from_utf8(id).ok()?,
        rows.as_chunks::<POSITION_BYTES>().0.iter().map(row).collect(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_comes_back_and_no_damage_goes_unnoticed() {
        let header = Header {
            shard: 12,
            epoch: 3,
            history: 1 << 60,
            from: 4,
            to: 5,
            first_seq: 6,
            last_seq: 7,
            last_stamp: 8,
            sent_ms: 9,
            size: 7,
            ..Header::default()
        };
        let message = [head(&header), b"records".to_vec()].concat();
        assert!(message.starts_with(b"log/12\0"));
        assert_eq!(unpack(&message), Ok((header, b"records".as_slice())));
        for at in 7..7 + HEADER_BYTES {
            let mut damaged = message.clone();
            damaged[at] ^= 1;
            assert!(unpack(&damaged).is_err());
        }
        for end in 0..message.len() {
            assert!(unpack(&message[..end]).is_err());
        }
    }

    #[test]
    fn an_acknowledgement_comes_back_or_is_refused() {
        let sent = ("0123456789abcdef", vec![(0, 1 << 60), (65_535, 8)]);
        let message = pack_acks(sent.0, &sent.1);
        assert_eq!(unpack_acks(&message), Some(sent));
        for end in 0..message.len() {
            assert_eq!(unpack_acks(&message[..end]), None);
        }
    }
}

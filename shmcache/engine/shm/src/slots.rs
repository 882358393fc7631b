//! Hash slots, as Redis Cluster has them: CRC16 of the key, or of its hash tag, modulo 16384.

use crate::layout::SLOT_COUNT;

/// CRC-16/XMODEM (polynomial 0x1021, initial value 0), the variant named in the Redis Cluster specification.
/// Eight tables let eight bytes be taken at a time ("slicing-by-8", Kounavis and Berry 2005). The `crc` crate slices only
/// from 16 bytes on, so it is slower for typical keys.
const TABLES: [[u16; 256]; 8] = tables();

const fn tables() -> [[u16; 256]; 8] {
    let mut tables = [[0u16; 256]; 8];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = (byte as u16) << 8;
        let mut bit = 0;
        while bit < 8 {
            crc = if crc & 0x8000 != 0 { crc << 1 ^ 0x1021 } else { crc << 1 };
            bit += 1;
        }
        tables[0][byte] = crc;
        byte += 1;
    }
    let mut table = 1;
    while table < 8 {
        let mut byte = 0;
        while byte < 256 {
            let before = tables[table - 1][byte];
            tables[table][byte] = before << 8 ^ tables[0][(before >> 8) as usize];
            byte += 1;
        }
        table += 1;
    }
    tables
}

#[inline]
fn crc16(data: &[u8]) -> u16 {
    let mut crc = 0u16;
    let (chunks, rest) = data.as_chunks::<8>();
    for chunk in chunks {
        crc = TABLES[7][(chunk[0] ^ (crc >> 8) as u8) as usize]
            ^ TABLES[6][(chunk[1] ^ crc as u8) as usize]
            ^ TABLES[5][chunk[2] as usize]
            ^ TABLES[4][chunk[3] as usize]
            ^ TABLES[3][chunk[4] as usize]
            ^ TABLES[2][chunk[5] as usize]
            ^ TABLES[1][chunk[6] as usize]
            ^ TABLES[0][chunk[7] as usize];
    }
    for &byte in rest {
        crc = crc << 8 ^ TABLES[0][((crc >> 8) as u8 ^ byte) as usize];
    }
    crc
}

/// The part of a key that is hashed: what stands between the first `{` and the next `}`, if that is not empty.
#[inline]
pub fn hash_tag(key: &[u8]) -> &[u8] {
    let has_brace = |word: &[u8; 8]| {
        let marked = u64::from_le_bytes(*word) ^ u64::from_le_bytes([b'{'; 8]);
        marked.wrapping_sub(u64::from_le_bytes([1; 8])) & !marked & u64::from_le_bytes([0x80; 8]) != 0
    };
    let plain = 8 * key.as_chunks::<8>().0.iter().take_while(|word| !has_brace(word)).count();
    let Some(open) = key[plain..].iter().position(|&byte| byte == b'{').map(|at| plain + at) else {
        return key;
    };
    match key[open + 1..].iter().position(|&byte| byte == b'}') {
        Some(length) if length > 0 => &key[open + 1..open + 1 + length],
        _ => key,
    }
}

#[inline]
pub fn slot_of(key: &[u8]) -> u16 {
    if crate::parts::is_part_key(key) {
        return crate::parts::slot_in(key) % SLOT_COUNT as u16;
    }
    crc16(hash_tag(crate::databases::bare(key))) % SLOT_COUNT as u16
}

/// In the code of a slot table, this bit says that neighbouring slots belong to different shards. The others count the shards.
pub const SPREAD: u16 = 1 << 15;

/// The shard of a slot in the table with this code (`protocol/shm/slot_table.py`).
pub fn shard_of_slot(table: u16, slot: u16) -> u16 {
    let (slot, shards) = (slot as usize, (table & !SPREAD).max(1) as usize);
    // Without the second term, stripes that are 256 slots apart would all start at the same few shards.
    (if table & SPREAD != 0 { (slot + (slot >> 8)) % shards } else { slot * shards / SLOT_COUNT }) as u16
}

/// Some slots, as a bitmap: slot s is bit s % 8 of byte s / 8.
#[derive(Clone, PartialEq, Eq)]
pub struct SlotSet(Box<[u8; SlotSet::BYTES]>);

impl SlotSet {
    pub const BYTES: usize = SLOT_COUNT / 8;

    pub fn of(bitmap: &[u8; SlotSet::BYTES]) -> SlotSet {
        SlotSet(Box::new(*bitmap))
    }

    pub fn all() -> SlotSet {
        SlotSet::of(&[u8::MAX; SlotSet::BYTES])
    }

    /// The slots of a flush record's value, which is a bitmap or empty.
    pub fn of_scope(scope: &[u8]) -> SlotSet {
        scope.try_into().map_or_else(|_| SlotSet::all(), SlotSet::of)
    }

    /// `word(n)`: the bits of the slots from 64 n on.
    pub fn of_words(word: impl Fn(usize) -> u64) -> SlotSet {
        let mut set = SlotSet::all();
        set.0.as_chunks_mut::<8>().0.iter_mut().enumerate().for_each(|(number, bytes)| bytes.copy_from_slice(&word(number).to_le_bytes()));
        set
    }

    fn word(&self, number: usize) -> u64 {
        u64::from_le_bytes(*self.0[number * 8..].first_chunk().expect("eight bytes"))
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0[..]
    }

    #[inline]
    pub fn has(&self, slot: u16) -> bool {
        self.0[slot as usize / 8] >> (slot % 8) & 1 == 1
    }

    pub fn is_empty(&self) -> bool {
        *self.0 == [0; SlotSet::BYTES]
    }

    pub fn iter(&self) -> impl Iterator<Item = u16> + '_ {
        let words = (0..SLOT_COUNT as u16 / 64).filter(|&number| self.word(number.into()) != 0);
        words.flat_map(|number| number * 64..(number + 1) * 64).filter(|&slot| self.has(slot))
    }

    pub fn and(&self, other: &SlotSet) -> SlotSet {
        SlotSet::of_words(|number| self.word(number) & other.word(number))
    }

    pub fn or(&self, other: &SlotSet) -> SlotSet {
        SlotSet::of_words(|number| self.word(number) | other.word(number))
    }

    pub fn without(&self, other: &SlotSet) -> SlotSet {
        SlotSet::of_words(|number| self.word(number) & !other.word(number))
    }
}

/// True if the slot is one of the scope's.
#[inline]
pub fn in_scope(scope: &[u8], slot: u16) -> bool {
    scope.is_empty() || scope[slot as usize / 8] >> (slot % 8) & 1 == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crc_is_the_one_of_the_cluster_specification() {
        assert_eq!(crc16(b"123456789"), 0x31C3);
        assert_eq!(slot_of(b"foo"), 12182);
        assert_eq!(slot_of(b""), 0);
    }

    #[test]
    fn hash_tags_meet() {
        assert_eq!(slot_of(b"{user1000}.following"), slot_of(b"{user1000}.followers"));
        for before in 0..40 {
            assert_eq!(hash_tag(&[&vec![b'z'; before][..], b"{tag}.and the rest"].concat()), b"tag");
        }
        assert_ne!(hash_tag(b"foo{}{bar}"), b"bar");
        assert_eq!(hash_tag(b"foo{{bar}}zap"), b"{bar");
        assert_eq!(hash_tag(b"foo{bar}{zap}"), b"bar");
        assert_eq!(hash_tag(b"foo{bar"), b"foo{bar");
    }
}

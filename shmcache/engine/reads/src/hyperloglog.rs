//! HyperLogLog (Flajolet, Fusy, Gandouet, Meunier 2007): PFADD, PFCOUNT, PFMERGE. 16384 registers, standard error 0.81 %.
//!
//! The estimator is the improved raw estimator of O. Ertl, "New cardinality estimation algorithms for HyperLogLog sketches" (2017,
//! arXiv:1702.01284, section 4): no tables, and no bias where other estimators change over.
//!
//! A sketch is a string value, as Redis has it: `HYLL`, a byte that names the form, 3 zero bytes, the last estimate (8, little-endian; its top bit says
//! that it is out of date, and here it always is), then
//! * dense: all registers, 6 bits each, the first in the lowest bits of the first byte;
//! * sparse: runs of registers: `00 length-1 (6)` and `01 length-1 (14)` of zeros, `1 content-1 (5) length-1 (2)` of others.
//!
//! Its elements are hashed by MurmurHash64A. The first releases had an own layout, and hashed by XXH3-64: `SHLL`, a byte that names the form, 3 zero bytes,
//! then the same dense form, or 3 bytes for each register that is not zero, ascending: its number and its content, 14 + 6 bits, highest byte first. What
//! they made stays as it is and is counted on. The two cannot be united, as one element is another register in each.

use crate::view::{string_of, Part, View};
use protocol::reply::Sink;
use protocol::{Args, Fail};
use std::borrow::Cow;
use std::cell::RefCell;
use xxhash_rust::xxh3::{xxh3_128, xxh3_64};

const INDEX_BITS: u32 = 14;
pub const REGISTERS: usize = 1 << INDEX_BITS;
/// Hash bits that are not the register's number; a register holds 0 to one more than that.
const RANK_BITS: u32 = 64 - INDEX_BITS;
const RANK_MAX: u8 = RANK_BITS as u8 + 1;

const DENSE_BYTES: usize = REGISTERS * 6 / 8;
/// Longer ones become dense.
const SPARSE_BYTES_MAX: usize = 3000;
const SPARSE_RANK_MAX: u8 = 32;
/// For more elements, it is faster to unpack a sparse sketch than to search it for each.
const RAISED_RUNS_MAX: usize = 32;
/// A sketch without elements.
pub const EMPTY: &[u8] = b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80\x7f\xff";
const KNOWN_ESTIMATES: usize = 256;
const FORMER_ENTRY_BYTES: usize = 3;
const FORMER_ENTRIES_MAX: usize = 1000;

/// Who made a sketch: what its elements are hashed by.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Family {
    Redis,
    Former,
}

impl Family {
    fn magic(self) -> &'static [u8; 4] {
        match self {
            Family::Redis => b"HYLL",
            Family::Former => b"SHLL",
        }
    }

    fn header_bytes(self) -> usize {
        match self {
            Family::Redis => 16,
            Family::Former => 8,
        }
    }

    /// The bytes that name the sparse form, and the dense one.
    fn forms(self) -> [u8; 2] {
        match self {
            Family::Redis => [1, 0],
            Family::Former => [1, 2],
        }
    }

    fn header(self, form: usize) -> Vec<u8> {
        let mut header = vec![0; self.header_bytes()];
        header[..4].copy_from_slice(self.magic());
        header[4] = self.forms()[form];
        if self == Family::Redis {
            header[15] = 0x80;
        }
        header
    }

    /// Register and rank of an element.
    pub fn place(self, element: &[u8]) -> (usize, u8) {
        let hash = match self {
            Family::Redis => murmur(element),
            Family::Former => xxh3_64(element),
        };
        let rank = (hash >> INDEX_BITS | 1 << RANK_BITS).trailing_zeros() + 1;
        (hash as usize & (REGISTERS - 1), rank as u8)
    }
}

/// MurmurHash64A (A. Appleby) with the seed that Redis uses.
fn murmur(data: &[u8]) -> u64 {
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    const SHIFT: u32 = 47;
    let mix = |word: u64| {
        let word = word.wrapping_mul(FACTOR);
        (word ^ word >> SHIFT).wrapping_mul(FACTOR)
    };
    let mut hash = 0xadc8_3b19 ^ (data.len() as u64).wrapping_mul(FACTOR);
    let (words, rest) = data.as_chunks();
    for &word in words {
        hash = (hash ^ mix(u64::from_le_bytes(word))).wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        hash = (hash ^ u64::from_le_bytes(last)).wrapping_mul(FACTOR);
    }
    hash = (hash ^ hash >> SHIFT).wrapping_mul(FACTOR);
    hash ^ hash >> SHIFT
}

type Ranks = [u8; REGISTERS];

/// A sketch's bytes, checked as far as reading needs it.
#[derive(Clone, Copy)]
pub struct Sketch<'a> {
    pub family: Family,
    is_dense: bool,
    body: &'a [u8],
}

impl<'a> Sketch<'a> {
    pub fn open(value: &'a [u8]) -> Result<Sketch<'a>, Fail> {
        let families = [Family::Redis, Family::Former];
        let family = families.into_iter().find(|family| {
            value.len() >= family.header_bytes()
                && value[..4] == *family.magic()
                && (value[5..8] == [0; 3] || *family == Family::Redis)
        });
        let no_sketch = || Fail::new("WRONGTYPE", "Key is not a valid HyperLogLog string value.");
        let family = family.ok_or_else(no_sketch)?;
        let body = &value[family.header_bytes()..];
        let [sparse, dense] = family.forms();
        let is_dense = value[4] == dense;
        if is_dense && body.len() != DENSE_BYTES || !is_dense && value[4] != sparse {
            return Err(if family == Family::Redis { no_sketch() } else { corrupted() });
        }
        Ok(Sketch { family, is_dense, body })
    }

    /// The value with these registers raised to at least these ranks. None if none of them rises.
    pub fn raised(&self, places: &[(usize, u8)]) -> Result<Option<Vec<u8>>, Fail> {
        let header = || self.family.header(self.is_dense.into());
        if self.is_dense {
            if places.iter().all(|&(register, rank)| dense_rank(self.body, register) >= rank) {
                return Ok(None);
            }
            let mut value = [&header(), self.body].concat();
            let body = &mut value[self.family.header_bytes()..];
            places.iter().for_each(|&(register, rank)| raise_dense(body, register, rank));
            return Ok(Some(value));
        }
        let fits_runs = |&(_, rank): &(usize, u8)| rank <= SPARSE_RANK_MAX;
        if self.family == Family::Redis && places.len() <= RAISED_RUNS_MAX && places.iter().all(fits_runs) {
            let (mut body, mut has_risen) = (Cow::Borrowed(self.body), false);
            for &(register, rank) in places {
                has_risen |= raise_run(&mut body, register, rank)?;
            }
            if !has_risen || body.len() <= SPARSE_BYTES_MAX {
                return Ok(has_risen.then(|| [&header(), &body[..]].concat()));
            }
        }
        let (mut ranks, mut has_risen) = (self.ranks()?, false);
        for &(register, rank) in places {
            has_risen |= ranks[register] < rank;
            ranks[register] = ranks[register].max(rank);
        }
        Ok(has_risen.then(|| pack(self.family, &ranks)))
    }

    pub fn ranks(&self) -> Result<Box<Ranks>, Fail> {
        let mut ranks = Box::new([0; REGISTERS]);
        self.for_each(|register, rank| ranks[register] = rank)?;
        Ok(ranks)
    }

    /// Every register that is not zero.
    fn for_each(&self, mut visit: impl FnMut(usize, u8)) -> Result<(), Fail> {
        if !self.is_dense {
            return match self.family {
                Family::Redis => runs(self.body, visit),
                Family::Former => former_entries(self.body, visit),
            };
        }
        for (group, bytes) in self.body.as_chunks::<3>().0.iter().enumerate() {
            let word = bytes[0] as u32 | (bytes[1] as u32) << 8 | (bytes[2] as u32) << 16;
            for number in 0..4 {
                let rank = (word >> (6 * number) & 0x3f) as u8;
                if rank > RANK_MAX {
                    return Err(corrupted());
                }
                if rank != 0 {
                    visit(group * 4 + number, rank);
                }
            }
        }
        Ok(())
    }
}

/// The first run of Redis' sparse form: its registers, their rank, and its bytes.
#[inline(always)]
fn first_run(body: &[u8]) -> Result<(usize, u8, usize), Fail> {
    match *body {
        [first @ 0..0x40, ..] => Ok((first as usize + 1, 0, 1)),
        [first @ 0x80..=0xff, ..] => Ok(((first & 3) as usize + 1, (first >> 2 & 0x1f) + 1, 1)),
        [first, second, ..] => Ok(((((first & 0x3f) as usize) << 8 | second as usize) + 1, 0, 2)),
        _ => Err(corrupted()),
    }
}

fn push_run(body: &mut Vec<u8>, rank: u8, length: usize) {
    match (rank, length.checked_sub(1)) {
        (_, None) => {}
        (0, Some(less @ 0..0x40)) => body.push(less as u8),
        (0, Some(less)) => body.extend([0x40 | (less >> 8) as u8, less as u8]),
        _ => body.extend((0..length).step_by(4).map(|done| 0x80 | (rank - 1) << 2 | ((length - done).min(4) - 1) as u8)),
    }
}

/// Split the run that has this register, and join the register to neighbours of its new rank. False if it does not rise.
fn raise_run(body: &mut Cow<[u8]>, register: usize, rank: u8) -> Result<bool, Fail> {
    let (runs, mut at, mut first, mut previous) = (&body[..], 0, 0, (0, 0, 0));
    let (length, old, bytes) = loop {
        let run @ (length, _, bytes) = first_run(&runs[at..])?;
        if register < first + length {
            break run;
        }
        (at, first, previous) = (at + bytes, first + length, run);
    };
    if old >= rank {
        return Ok(false);
    }
    let (before, after) = (register - first, first + length - register - 1);
    let joined = |is_next_to: bool, (length, other, bytes)| if is_next_to && other == rank { (length, bytes) } else { (0, 0) };
    let (left, right) = (joined(before == 0, previous), joined(after == 0, first_run(&runs[at + bytes..]).unwrap_or_default()));
    let mut split = Vec::with_capacity(runs.len() + 4);
    split.extend_from_slice(&runs[..at - left.1]);
    for (rank, length) in [(old, before), (rank, left.0 + 1 + right.0), (old, after)] {
        push_run(&mut split, rank, length);
    }
    split.extend_from_slice(&runs[at + bytes + right.1..]);
    *body = Cow::Owned(split);
    Ok(true)
}

fn raise_dense(body: &mut [u8], register: usize, rank: u8) {
    let (byte, shift) = (register * 6 / 8, register * 6 % 8);
    let old = dense_rank(body, register);
    let [low, high] = (u16::from(old ^ old.max(rank)) << shift).to_le_bytes();
    body[byte] ^= low;
    body.get_mut(byte + 1).into_iter().for_each(|next| *next ^= high);
}

/// The registers of Redis' sparse form.
fn runs(mut body: &[u8], mut visit: impl FnMut(usize, u8)) -> Result<(), Fail> {
    let mut register = 0;
    while !body.is_empty() {
        let (length, rank, bytes) = first_run(body)?;
        body = &body[bytes..];
        if register + length > REGISTERS {
            return Err(corrupted());
        }
        if rank != 0 {
            (register..register + length).for_each(|register| visit(register, rank));
        }
        register += length;
    }
    if register == REGISTERS {
        Ok(())
    } else {
        Err(corrupted())
    }
}

fn former_entries(body: &[u8], mut visit: impl FnMut(usize, u8)) -> Result<(), Fail> {
    let mut next = 0;
    let (entries, rest) = body.as_chunks::<FORMER_ENTRY_BYTES>();
    if !rest.is_empty() {
        return Err(corrupted());
    }
    for bytes in entries {
        let packed = u32::from_be_bytes([0, bytes[0], bytes[1], bytes[2]]);
        let (register, rank) = ((packed >> 6) as usize, (packed & 0x3f) as u8);
        if register < next || register >= REGISTERS || rank == 0 || rank > RANK_MAX {
            return Err(corrupted());
        }
        next = register + 1;
        visit(register, rank);
    }
    Ok(())
}

/// A value of these registers, sparse if that is short.
pub fn pack(family: Family, ranks: &Ranks) -> Vec<u8> {
    let sparse = match family {
        Family::Redis => pack_runs(ranks),
        Family::Former => pack_former(ranks),
    };
    if let Some(body) = sparse {
        return [family.header(0), body].concat();
    }
    let mut value = family.header(1);
    for four in ranks.as_chunks::<4>().0 {
        let word = four.iter().rev().fold(0, |word, &rank| word << 6 | rank as u32);
        value.extend_from_slice(&word.to_le_bytes()[..3]);
    }
    value
}

fn pack_runs(ranks: &Ranks) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    for run in ranks.chunk_by(|one, other| one == other) {
        if run[0] > SPARSE_RANK_MAX {
            return None;
        }
        push_run(&mut body, run[0], run.len());
        if body.len() > SPARSE_BYTES_MAX {
            return None;
        }
    }
    Some(body)
}

fn pack_former(ranks: &Ranks) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    for (register, &rank) in ranks.iter().enumerate().filter(|&(_, &rank)| rank != 0) {
        if body.len() == FORMER_ENTRIES_MAX * FORMER_ENTRY_BYTES {
            return None;
        }
        body.extend_from_slice(&((register as u32) << 6 | rank as u32).to_be_bytes()[1..]);
    }
    Some(body)
}

fn dense_rank(body: &[u8], register: usize) -> u8 {
    let (byte, shift) = (register * 6 / 8, register * 6 % 8);
    let word = body[byte] as u16 | (body.get(byte + 1).copied().unwrap_or(0) as u16) << 8;
    (word >> shift & 0x3f) as u8
}

fn corrupted() -> Fail {
    Fail::new("INVALIDOBJ", "Corrupted HLL object detected")
}

/// All registers, unpacked: the union of sketches is the larger rank of each.
pub struct Union {
    pub ranks: Box<Ranks>,
    pub is_empty: bool,
}

impl Default for Union {
    fn default() -> Union {
        Union {
            ranks: Box::new([0; REGISTERS]),
            is_empty: true,
        }
    }
}

impl Union {
    fn add(&mut self, sketch: Sketch) -> Result<(), Fail> {
        self.is_empty = false;
        sketch.for_each(|register, rank| self.ranks[register] = self.ranks[register].max(rank))
    }

    fn estimate(&self) -> u64 {
        let mut counts = Counts::default();
        self.ranks
            .iter()
            .enumerate()
            .for_each(|(register, &rank)| counts.add(register, rank));
        estimate(&counts.total())
    }
}

/// Unions of sketches by their families.
#[derive(Default)]
pub struct Unions {
    pub redis: Union,
    pub former: Union,
}

impl Unions {
    pub fn add(&mut self, value: &[u8]) -> Result<(), Fail> {
        let sketch = Sketch::open(value)?;
        match sketch.family {
            Family::Redis => self.redis.add(sketch),
            Family::Former => self.former.add(sketch),
        }
    }

    /// What two families have in common is counted twice.
    fn estimate(&self) -> u64 {
        let counted = [&self.redis, &self.former].into_iter().filter(|union| !union.is_empty);
        counted.map(Union::estimate).sum()
    }
}

/// How many registers hold which rank. Four tables, because neighbours that hold the same would wait for each other in one.
struct Counts([[u32; RANK_MAX as usize + 1]; 4]);

impl Default for Counts {
    fn default() -> Counts {
        Counts([[0; RANK_MAX as usize + 1]; 4])
    }
}

impl Counts {
    #[inline]
    fn add(&mut self, register: usize, rank: u8) {
        self.0[register % 4][rank as usize] += 1;
    }

    fn total(&self) -> [u32; RANK_MAX as usize + 1] {
        let mut total = std::array::from_fn(|rank| self.0.iter().map(|table| table[rank]).sum());
        // Registers that nobody named are zero.
        total[0] += REGISTERS as u32 - total.iter().sum::<u32>();
        total
    }
}

/// A reader cannot store its estimate in the sketch, as Redis does. So each thread remembers some, by the sketch's hash.
fn estimate_of_one(value: &[u8]) -> Result<u64, Fail> {
    thread_local!(static KNOWN: RefCell<Vec<(u128, u64)>> = RefCell::new(vec![(0, 0); KNOWN_ESTIMATES]));
    let (sketch, hash) = (Sketch::open(value)?, xxh3_128(value));
    KNOWN.with_borrow_mut(|known| {
        let known = &mut known[hash as usize % KNOWN_ESTIMATES];
        if known.0 != hash {
            let mut counts = Counts::default();
            sketch.for_each(|register, rank| counts.add(register, rank))?;
            *known = (hash, estimate(&counts.total()));
        }
        Ok(known.1)
    })
}

/// Ertl 2017, algorithm 6. `counts[r]`: how many registers hold r.
fn estimate(counts: &[u32; RANK_MAX as usize + 1]) -> u64 {
    let registers = REGISTERS as f64;
    let mut sum = registers * tau(1.0 - counts[RANK_MAX as usize] as f64 / registers);
    for &count in counts[1..RANK_MAX as usize].iter().rev() {
        sum = 0.5 * (sum + count as f64);
    }
    sum += registers * sigma(counts[0] as f64 / registers);
    // 1 / (2 ln 2) is the limit of the bias constant for many registers.
    (registers * registers / (2.0 * std::f64::consts::LN_2 * sum)).round() as u64
}

/// x + sum over k >= 1 of x^(2^k) 2^(k-1); endless for x = 1.
fn sigma(x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let (mut power, mut factor, mut sum) = (x, 1.0, x);
    loop {
        power *= power;
        let before = sum;
        sum += power * factor;
        factor += factor;
        if sum == before {
            return sum;
        }
    }
}

/// (1 - x - sum over k >= 1 of (1 - x^(2^-k))^2 2^-k) / 3.
fn tau(x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let (mut root, mut factor, mut sum) = (x, 1.0, 1.0 - x);
    loop {
        root = root.sqrt();
        let before = sum;
        factor *= 0.5;
        sum -= (1.0 - root) * (1.0 - root) * factor;
        if sum == before {
            return sum / 3.0;
        }
    }
}

pub fn count<V: View>(view: &mut V, args: &Args, out: &mut impl Sink) -> Result<(), Fail> {
    if let [_, key] = args {
        let estimate = view.look(key, Part::All, |seen| string_of(seen)?.map_or(Ok(0), estimate_of_one))??;
        out.int(estimate as i64);
        return Ok(());
    }
    let mut unions = Unions::default();
    for key in &args[1..] {
        view.look(key, Part::All, |seen| match string_of(seen)? {
            Some(value) => unions.add(value),
            None => Ok(()),
        })??;
    }
    out.int(unions.estimate() as i64);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use shm::testing::Random;

    const FAMILIES: [Family; 2] = [Family::Redis, Family::Former];

    fn sketch_of(family: Family, elements: std::ops::Range<u64>) -> Vec<u8> {
        let mut ranks = Box::new([0; REGISTERS]);
        for number in elements {
            let (register, rank) = family.place(&number.to_le_bytes());
            ranks[register] = ranks[register].max(rank);
        }
        pack(family, &ranks)
    }

    fn estimate_of(sketches: &[&[u8]]) -> u64 {
        let mut unions = Unions::default();
        sketches.iter().for_each(|sketch| unions.add(sketch).unwrap());
        unions.estimate()
    }

    #[test]
    fn one_sketch_is_counted_as_a_union_of_one() {
        for count in [0, 1, 500, 3000] {
            for family in FAMILIES {
                let sketch = sketch_of(family, 0..count);
                assert_eq!(estimate_of_one(&sketch), Ok(estimate_of(&[&sketch])));
            }
        }
    }

    #[test]
    fn estimates_are_within_three_standard_errors() {
        assert_eq!(estimate_of(&[]), 0);
        for count in [1, 2, 10, 100, 900, 5_000, 16_384, 40_000, 100_000, 1_000_000] {
            let start = 1_000_000 * count;
            for family in FAMILIES {
                let error = estimate_of(&[&sketch_of(family, start..start + count)]) as f64 / count as f64 - 1.0;
                assert!(error.abs() < 3.0 * 0.0081, "{family:?} {count}: {error}");
            }
        }
    }

    #[test]
    fn the_mean_error_over_many_sketches_is_small() {
        let mut random = Random(11);
        let (rounds, count) = (30, 50_000);
        let mut sum = 0.0;
        for _ in 0..rounds {
            let start = random.number() >> 1;
            sum += estimate_of(&[&sketch_of(Family::Redis, start..start + count)]) as f64 / count as f64 - 1.0;
        }
        let mean: f64 = sum / rounds as f64;
        assert!(mean.abs() < 0.006, "biased by {mean}");
    }

    #[test]
    fn both_forms_hold_all_registers() {
        for family in FAMILIES {
            for (count, is_dense) in [(0, false), (1, false), (900, false), (10_000, true)] {
                let value = sketch_of(family, 0..count);
                let sketch = Sketch::open(&value).unwrap();
                assert_eq!((sketch.family, sketch.is_dense), (family, is_dense));
                let ranks = sketch.ranks().unwrap();
                assert_eq!(pack(family, &ranks), value);
                assert!((0..REGISTERS).all(|register| !is_dense || dense_rank(sketch.body, register) == ranks[register]));
            }
        }
    }

    #[test]
    fn raising_registers_in_place_gives_the_same_ranks() {
        let mut random = Random(100);
        for (span, steps) in [(40, 300), (REGISTERS, 1500)] {
            let (mut value, mut ranks) = (EMPTY.to_vec(), Box::new([0; REGISTERS]));
            assert_eq!(value, pack(Family::Redis, &ranks));
            for step in 0..steps {
                let mut place = || (REGISTERS - 1 - random.number() as usize % span, 1 + random.number() as u8 % 4);
                let places: Vec<_> = (0..1 + step % 3).map(|_| place()).collect();
                let raised = Sketch::open(&value).unwrap().raised(&places).unwrap();
                assert_eq!(raised.is_some(), places.iter().any(|&(register, rank)| ranks[register] < rank));
                places.iter().for_each(|&(register, rank)| ranks[register] = ranks[register].max(rank));
                value = raised.unwrap_or(value);
                assert!(Sketch::open(&value).unwrap().ranks().unwrap() == ranks);
            }
            assert_eq!(Sketch::open(&value).unwrap().is_dense, span == REGISTERS);
        }
    }

    #[test]
    fn a_union_counts_what_is_in_both_once() {
        let [one, other] = [0..6000, 4000..10_000].map(|range| sketch_of(Family::Redis, range));
        let error = estimate_of(&[&one, &other]) as f64 / 10_000.0 - 1.0;
        assert!(error.abs() < 0.025, "{error}");
        assert_eq!(estimate_of(&[&one, &one]), estimate_of(&[&one]));
    }

    #[test]
    fn nonsense_is_refused() {
        let code = |bytes: &[u8]| Unions::default().add(bytes).map_err(|fail| fail.code);
        assert_eq!(code(b""), Err("WRONGTYPE"));
        assert_eq!(code(b"HYLL\x00\x00\x00\x00"), Err("WRONGTYPE"));
        assert_eq!(code(b"SHLL\x03\x00\x00\x00"), Err("INVALIDOBJ"));
        assert_eq!(code(b"SHLL\x02\x00\x00\x00"), Err("INVALIDOBJ"));
        assert_eq!(code(b"SHLL\x01\x00\x00\x00\x00\x00"), Err("INVALIDOBJ"));
        assert_eq!(code(b"SHLL\x01\x00\x00\x00\x00\x00\x01\x00\x00\x01"), Err("INVALIDOBJ"));
        for runs in [&b""[..], b"\x7f", b"\x7f\xfe", b"\x7f\xff\x00"] {
            assert_eq!(
                code(&[&b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\0"[..], runs].concat()),
                Err("INVALIDOBJ")
            );
        }
        for family in FAMILIES {
            let mut high = sketch_of(family, 0..10_000);
            high[family.header_bytes()] = 0xff;
            assert_eq!(code(&high), Err("INVALIDOBJ"));
            assert_eq!(code(&sketch_of(family, 0..0)), Ok(()));
        }
    }
}

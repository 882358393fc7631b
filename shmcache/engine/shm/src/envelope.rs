//! The envelope: what `shmcache.Cache` writes before a value that is neither plain text nor an integer. Little-endian.
//!
//! ```text
//! 0      2         3      4       5            6       8
//! | c1 53 | version | type | parts | length / 8 | check | FRESH | TAGS | SHAPE | SEAL | payload ...
//!
//! FRESH  until when the value is fresh, unix ms (8)
//! TAGS   their number (1); for each the length of its key (1), the key, its generation (8); zeros up to 8
//! SHAPE  length (1) and text of the dtype, order C or F (1), number of dimensions (1), zeros up to 8; each dimension (8)
//! SEAL   HMAC-SHA-256 (32): python/src/values/seals.rs
//! ```
//! `parts` has a bit for each of the four. `check` is the CRC-32C of the envelope with `check` zero, its halves XORed.
//!
//! A fingerprint (16) identifies the code and arguments that computed the value. Earlier releases reject unknown parts,
//! so it is stored in a part that they ignore for the value's type: for an array in the first half of SEAL, for all
//! other types as the two dimensions of a SHAPE whose dtype is empty and whose order is P.
//!
//! No UTF-8 text, JSON, msgpack, pickle, gzip, zstd, PNG or JPEG begins with c1.

use smallvec::SmallVec;

pub const START: [u8; 3] = [0xc1, 0x53, 1];
pub const BYTES_MAX: usize = 255 * 8;
pub const DIMENSIONS_MAX: usize = 32;
pub const SEAL_BYTES: usize = 32;
pub const FINGERPRINT_BYTES: usize = 16;

pub const BYTES: u8 = 1;
pub const TEXT: u8 = 2;
pub const MSGPACK: u8 = 3;
pub const ARRAY: u8 = 4;
pub const ARROW: u8 = 5;
pub const PICKLE: u8 = 6;

const FRESH: u8 = 1;
const TAGS: u8 = 2;
const SHAPE: u8 = 4;
const SEAL: u8 = 8;
/// The first word of a SHAPE that holds a fingerprint.
const FINGERPRINT_SHAPE: [u8; 8] = [0, b'P', 2, 0, 0, 0, 0, 0];

pub type Fingerprint = [u8; FINGERPRINT_BYTES];

/// A tag's key, and the generation that it had when the value was written.
pub type Tag<'a> = (&'a [u8], &'a [u8; 8]);

#[derive(Debug, PartialEq)]
pub struct Shape<'a> {
    pub dtype: &'a str,
    pub is_fortran: bool,
    pub dimensions: SmallVec<u64, 4>,
}

#[derive(Debug, Default, PartialEq)]
pub struct Envelope<'a> {
    pub kind: u8,
    /// 0: the value is fresh until its entry expires.
    pub fresh_until_ms: u64,
    pub tags: SmallVec<Tag<'a>, 4>,
    pub shape: Option<Shape<'a>>,
    pub seal: Option<&'a [u8; SEAL_BYTES]>,
    pub fingerprint: Option<&'a Fingerprint>,
}

/// The unread rest of an envelope. Its end is a multiple of 8.
struct Rest<'a>(&'a [u8]);

impl<'a> Rest<'a> {
    fn fixed<const N: usize>(&mut self) -> Option<&'a [u8; N]> {
        let taken;
        (taken, self.0) = self.0.split_first_chunk()?;
        Some(taken)
    }

    fn byte(&mut self) -> Option<u8> {
        self.fixed::<1>().map(|byte| byte[0])
    }

    fn word(&mut self) -> Option<u64> {
        self.fixed().map(|word| u64::from_le_bytes(*word))
    }

    fn counted(&mut self) -> Option<&'a [u8]> {
        let length = self.byte()? as usize;
        self.0.split_off(..length)
    }

    fn align(&mut self) {
        self.0 = &self.0[self.0.len() % 8..];
    }

    fn shape(&mut self) -> Option<Shape<'a>> {
        let dtype = std::str::from_utf8(self.counted()?).ok()?;
        let is_fortran = self.byte()? == b'F';
        let count = self.byte().filter(|&count| count as usize <= DIMENSIONS_MAX)?;
        self.align();
        let dimensions = (0..count).map(|_| self.word()).collect::<Option<_>>()?;
        Some(Shape {
            dtype,
            is_fortran,
            dimensions,
        })
    }
}

/// The length of the envelope, if a value with this first word has one.
pub fn claimed_bytes(first_word: u64) -> usize {
    first_word.to_le_bytes()[5] as usize * 8
}

fn check(envelope: &[u8]) -> [u8; 2] {
    let mut head = [0; 8];
    head[..6].copy_from_slice(&envelope[..6]);
    let sum = match (crc32c::crc32c(&head), &envelope[8..]) {
        // Most values have no more, and a call costs as much as the checksum.
        (sum, []) => sum,
        (sum, rest) => crc32c::crc32c_append(sum, rest),
    };
    ((sum >> 16) as u16 ^ sum as u16).to_le_bytes()
}

/// Whether a reader may use a value. A reader without a fingerprint matches all values.
#[inline]
pub fn matches(stored: Option<&Fingerprint>, expected: Option<&Fingerprint>) -> bool {
    expected.is_none() || stored == expected
}

impl<'a> Envelope<'a> {
    /// The envelope at the beginning of a value, and its length. None: a plain client has written the value.
    pub fn read(value: &'a [u8]) -> Option<(Envelope<'a>, usize)> {
        let &[kind, parts, words, low, high] = value.strip_prefix(&START)?.first_chunk()?;
        let length = words as usize * 8;
        let mut rest = Rest(value.get(8..length)?);
        if !(BYTES..=PICKLE).contains(&kind) || parts > 15 || check(&value[..length]) != [low, high] {
            return None;
        }
        let mut envelope = Envelope {
            kind,
            ..Envelope::default()
        };
        if parts & FRESH != 0 {
            envelope.fresh_until_ms = rest.word()?;
        }
        if parts & TAGS != 0 {
            for _ in 0..rest.byte()? {
                envelope.tags.push((rest.counted()?, rest.fixed()?));
            }
            rest.align();
        }
        if parts & SHAPE != 0 {
            match rest.0.strip_prefix(&FINGERPRINT_SHAPE) {
                Some(after) => {
                    rest.0 = after;
                    envelope.fingerprint = Some(rest.fixed()?);
                }
                None => envelope.shape = Some(rest.shape()?),
            }
        }
        if parts & SEAL != 0 {
            let seal: &[u8; SEAL_BYTES] = rest.fixed()?;
            match kind {
                ARRAY => envelope.fingerprint = seal.first_chunk(),
                _ => envelope.seal = Some(seal),
            }
        }
        rest.0.is_empty().then_some((envelope, length))
    }

    /// None: a length does not fit its byte.
    pub fn write(&self) -> Option<Vec<u8>> {
        let byte = |length: usize| u8::try_from(length).ok();
        let align = |out: &mut Vec<u8>| out.resize(out.len().next_multiple_of(8), 0);
        let mut out = [&START[..], &[self.kind, 0, 0, 0, 0]].concat();
        if self.fresh_until_ms != 0 {
            out[4] |= FRESH;
            out.extend(self.fresh_until_ms.to_le_bytes());
        }
        if !self.tags.is_empty() {
            out[4] |= TAGS;
            out.push(byte(self.tags.len())?);
            for &(key, generation) in &self.tags {
                out.push(byte(key.len())?);
                out.extend(key);
                out.extend(generation);
            }
            align(&mut out);
        }
        if let Some(shape) = &self.shape {
            out[4] |= SHAPE;
            out.push(byte(shape.dtype.len())?);
            out.extend(shape.dtype.as_bytes());
            out.extend([if shape.is_fortran { b'F' } else { b'C' }, byte(shape.dimensions.len())?]);
            align(&mut out);
            out.extend(shape.dimensions.iter().flat_map(|size| size.to_le_bytes()));
        }
        match self.fingerprint {
            Some(fingerprint) if self.kind == ARRAY => {
                out[4] |= SEAL;
                out.extend(fingerprint);
                out.extend([0; SEAL_BYTES - FINGERPRINT_BYTES]);
            }
            Some(fingerprint) => {
                out[4] |= SHAPE;
                out.extend(FINGERPRINT_SHAPE);
                out.extend(fingerprint);
            }
            None => {}
        }
        if let Some(seal) = self.seal {
            out[4] |= SEAL;
            out.extend(seal);
        }
        out[5] = byte(out.len() / 8)?;
        let sum = check(&out);
        out[6..8].copy_from_slice(&sum);
        Some(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full<'a>() -> Envelope<'a> {
        Envelope {
            kind: ARRAY,
            fresh_until_ms: 1 << 40,
            tags: [(&b"tag:a"[..], b"12345678"), (&b""[..], b"abcdefgh")].into(),
            shape: Some(Shape {
                dtype: "<f8",
                is_fortran: true,
                dimensions: [3, 0, 1 << 33].into(),
            }),
            seal: None,
            fingerprint: Some(&[9; FINGERPRINT_BYTES]),
        }
    }

    #[test]
    fn a_sealed_pickle_has_a_fingerprint_and_ends_with_its_seal() {
        let pickle = || Envelope {
            kind: PICKLE,
            shape: None,
            seal: Some(&[7; SEAL_BYTES]),
            ..full()
        };
        let written = pickle().write().unwrap();
        assert!(written.ends_with(&[7; SEAL_BYTES]));
        assert_eq!(Envelope::read(&written), Some((pickle(), written.len())));
    }

    #[test]
    fn an_envelope_is_read_as_it_was_written_and_only_whole() {
        let written = full().write().unwrap();
        let value = [&written[..], b"payload"].concat();
        assert_eq!(Envelope::read(&value), Some((full(), written.len())));
        for at in 0..written.len() {
            assert_eq!(Envelope::read(&written[..at]), None);
            let mut damaged = value.clone();
            damaged[at] ^= 4;
            assert_eq!(Envelope::read(&damaged), None, "byte {at}");
        }
    }

    #[test]
    fn wrong_lengths_under_a_right_check_stay_inside_the_value() {
        let written = full().write().unwrap();
        for (at, byte) in (3..written.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
            let mut changed = written.clone();
            changed[at] = byte;
            let sum = check(&changed);
            changed[6..8].copy_from_slice(&sum);
            assert!(Envelope::read(&changed).is_none_or(|(_, length)| length <= changed.len()));
        }
    }
}

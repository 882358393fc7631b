//! Reading what Redis wrote: lengths, strings, numbers. Nothing here trusts what it reads.

use protocol::{Fail, Refused};
use std::borrow::Cow;

/// Why a value cannot be read.
#[derive(Debug)]
pub enum Trouble {
    /// The data end within it.
    Short,
    Bad,
    /// Of a type that is not known: a later release's, or a module's.
    Unknown(u8),
    /// From whoever takes what is read.
    Fail(Fail),
}

impl From<Fail> for Trouble {
    fn from(fail: Fail) -> Trouble {
        Trouble::Fail(fail)
    }
}

impl From<Refused> for Trouble {
    fn from(refused: Refused) -> Trouble {
        Trouble::Fail(refused.into())
    }
}

impl From<Trouble> for Fail {
    fn from(trouble: Trouble) -> Fail {
        match trouble {
            Trouble::Fail(fail) => fail,
            _ => Fail::err("Bad data format").because(protocol::Reason::BadPayload),
        }
    }
}

pub type Read<T> = Result<T, Trouble>;

/// A length, or a mark that something else follows.
enum Length {
    Of(u64),
    Special(u8),
}

/// LZF makes of three bytes 264 at most.
const LZF_RATIO_MAX: usize = 88;

pub struct Source<'a> {
    data: &'a [u8],
    pub at: usize,
    /// Bytes that may still come of what is written shorter than it is: compressed strings, entries of a stream that share their fields.
    pub room: usize,
}

impl<'a> Source<'a> {
    pub fn new(data: &'a [u8], room: usize) -> Source<'a> {
        Source { data, at: 0, room }
    }

    pub fn is_empty(&self) -> bool {
        self.at == self.data.len()
    }

    /// What was read from a place on.
    pub fn since(&self, at: usize) -> &'a [u8] {
        &self.data[at..self.at]
    }

    pub fn take(&mut self, count: u64) -> Read<&'a [u8]> {
        let rest = &self.data[self.at..];
        if count > rest.len() as u64 {
            return Err(Trouble::Short);
        }
        self.at += count as usize;
        Ok(&rest[..count as usize])
    }

    pub fn chunk<const N: usize>(&mut self) -> Read<[u8; N]> {
        Ok(self.take(N as u64)?.try_into().expect("as many as were asked for"))
    }

    pub fn byte(&mut self) -> Read<u8> {
        Ok(self.chunk::<1>()?[0])
    }

    pub fn word(&mut self) -> Read<u64> {
        Ok(u64::from_le_bytes(self.chunk()?))
    }

    /// Use up some of `room`.
    pub fn spend(&mut self, bytes: usize) -> Read<()> {
        self.room = self.room.checked_sub(bytes).ok_or(Refused::OutOfMemory)?;
        Ok(())
    }

    fn length(&mut self) -> Read<Length> {
        let first = self.byte()?;
        Ok(match first >> 6 {
            0 => Length::Of(first as u64),
            1 => Length::Of(((first & 0x3f) as u64) << 8 | self.byte()? as u64),
            2 => match first {
                0x80 => Length::Of(u32::from_be_bytes(self.chunk()?) as u64),
                0x81 => Length::Of(u64::from_be_bytes(self.chunk()?)),
                _ => return Err(Trouble::Bad),
            },
            _ => Length::Special(first & 0x3f),
        })
    }

    pub fn number(&mut self) -> Read<u64> {
        match self.length()? {
            Length::Of(number) => Ok(number),
            Length::Special(_) => Err(Trouble::Bad),
        }
    }

    pub fn string(&mut self) -> Read<Cow<'a, [u8]>> {
        let number = match self.length()? {
            Length::Of(length) => return Ok(Cow::Borrowed(self.take(length)?)),
            Length::Special(0) => i8::from_le_bytes(self.chunk()?) as i32,
            Length::Special(1) => i16::from_le_bytes(self.chunk()?) as i32,
            Length::Special(2) => i32::from_le_bytes(self.chunk()?),
            Length::Special(3) => {
                let (packed, length) = (self.number()?, self.number()?);
                let packed = self.take(packed)?;
                let length = usize::try_from(length).map_err(|_| Trouble::Bad)?;
                if length > packed.len().saturating_mul(LZF_RATIO_MAX) {
                    return Err(Trouble::Bad);
                }
                self.spend(length)?;
                return unpack(packed, length).map(Cow::Owned).ok_or(Trouble::Bad);
            }
            Length::Special(_) => return Err(Trouble::Bad),
        };
        Ok(Cow::Owned(decimal(number as i64)))
    }

    /// As the first releases wrote scores.
    pub fn decimal_score(&mut self) -> Read<f64> {
        match self.byte()? {
            253 => Err(Trouble::Bad),
            254 => Ok(f64::INFINITY),
            255 => Ok(f64::NEG_INFINITY),
            length => score(self.take(length as u64)?),
        }
    }

    pub fn binary_score(&mut self) -> Read<f64> {
        let score = f64::from_le_bytes(self.chunk()?);
        if score.is_nan() {
            return Err(Trouble::Bad);
        }
        Ok(score)
    }
}

pub fn decimal(number: i64) -> Vec<u8> {
    itoa::Buffer::new().format(number).as_bytes().to_vec()
}

pub fn score(text: &[u8]) -> Read<f64> {
    protocol::number::float_of(text).ok_or(Trouble::Bad)
}

/// LZF (M. Lehmann): runs of bytes, and copies of what came before.
fn unpack(mut packed: &[u8], length: usize) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(length);
    while let Some((&control, rest)) = packed.split_first() {
        packed = rest;
        if control < 32 {
            let (run, rest) = packed.split_at_checked(control as usize + 1)?;
            out.extend_from_slice(run);
            packed = rest;
        } else {
            let mut count = (control >> 5) as usize + 2;
            if count == 9 {
                count += take_byte(&mut packed)? as usize;
            }
            let back = ((control & 0x1f) as usize) << 8 | take_byte(&mut packed)? as usize;
            let from = out.len().checked_sub(back + 1)?;
            if out.len() + count > length {
                return None;
            }
            // It may copy what it makes.
            for at in from..from + count {
                out.push(out[at]);
            }
        }
        if out.len() > length {
            return None;
        }
    }
    (out.len() == length).then_some(out)
}

fn take_byte(data: &mut &[u8]) -> Option<u8> {
    let (&first, rest) = data.split_first()?;
    *data = rest;
    Some(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_of_all_forms() {
        let read = |data: &[u8]| Source::new(data, 1000).string().map(Cow::into_owned);
        assert_eq!(read(b"\x03abc").unwrap(), b"abc");
        assert_eq!(read(b"\x40\x03abc").unwrap(), b"abc");
        assert_eq!(read(b"\x80\0\0\0\x03abc").unwrap(), b"abc");
        assert_eq!(read(b"\x81\0\0\0\0\0\0\0\x03abc").unwrap(), b"abc");
        assert_eq!(read(b"\xc0\xf6").unwrap(), b"-10");
        assert_eq!(read(b"\xc1\x00\x01").unwrap(), b"256");
        assert_eq!(read(b"\xc2\xff\xff\xff\x7f").unwrap(), b"2147483647");
        // "a", then eleven copies of it.
        assert_eq!(read(b"\xc3\x05\x0c\x00a\xe0\x02\x00").unwrap(), b"a".repeat(12));
        assert!(matches!(read(b"\x04abc"), Err(Trouble::Short)));
        for bad in [
            &b"\x82"[..],
            b"\xc4a",
            b"\xc3\x05\x0b\x00a\xe0\x02\x00",
            b"\xc3\x05\x0c\x00a\xe0\x02\x01",
            b"\xc3\x01\x7f\x00a",
        ] {
            assert!(matches!(read(bad), Err(Trouble::Bad)), "{bad:?}");
        }
        // What claims to be too large costs nothing.
        assert!(matches!(
            read(b"\xc3\x05\x81\0\xff\0\0\0\0\0\0\x00a\xe0\x02\x00"),
            Err(Trouble::Bad)
        ));
        assert!(matches!(
            Source::new(b"\xc3\x05\x0c\x00a\xe0\x02\x00", 11).string(),
            Err(Trouble::Fail(_))
        ));
    }
}

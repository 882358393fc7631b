//! Small collections as Redis keeps them, in one string each: listpack, ziplist, set of integers, zipmap.

use super::source::{decimal, score, Read, Trouble};
use std::borrow::Cow;

/// An element of a pack.
#[derive(Debug, PartialEq)]
pub enum Cell<'a> {
    Text(&'a [u8]),
    Number(i64),
}

impl<'a> Cell<'a> {
    pub fn text(self) -> Cow<'a, [u8]> {
        match self {
            Cell::Text(text) => Cow::Borrowed(text),
            Cell::Number(number) => Cow::Owned(decimal(number)),
        }
    }

    pub fn number(self) -> Read<i64> {
        match self {
            Cell::Text(text) => protocol::number::parse_int(text).ok_or(Trouble::Bad),
            Cell::Number(number) => Ok(number),
        }
    }

    pub fn score(self) -> Read<f64> {
        match self {
            Cell::Text(text) => score(text),
            Cell::Number(number) => Ok(number as f64),
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
pub enum Form {
    Listpack,
    Ziplist,
    Integers,
    Zipmap,
}

/// The elements of a pack, one after the other.
pub struct Pack<'a> {
    form: Form,
    rest: &'a [u8],
    /// Bytes of each of the integers.
    width: usize,
    /// Of a zipmap: whether a value comes next.
    is_value: bool,
}

const END: u8 = 0xff;

impl<'a> Pack<'a> {
    pub fn open(form: Form, data: &'a [u8]) -> Read<Pack<'a>> {
        let word = |at: usize| {
            data.get(at..)
                .and_then(<[u8]>::first_chunk::<4>)
                .map(|word| u32::from_le_bytes(*word) as usize)
        };
        let mut width = 0;
        let header = match form {
            Form::Listpack if word(0) == Some(data.len()) => 6,
            Form::Ziplist if word(0) == Some(data.len()) => 10,
            Form::Zipmap => 1,
            Form::Integers => {
                width = word(0).filter(|width| matches!(width, 2 | 4 | 8)).ok_or(Trouble::Bad)?;
                if word(4).and_then(|count| count.checked_mul(width)) != data.len().checked_sub(8) {
                    return Err(Trouble::Bad);
                }
                8
            }
            _ => return Err(Trouble::Bad),
        };
        Ok(Pack {
            form,
            rest: data.get(header..).ok_or(Trouble::Bad)?,
            width,
            is_value: false,
        })
    }

    fn bytes(&mut self, count: usize) -> Read<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(count).ok_or(Trouble::Bad)?;
        self.rest = rest;
        Ok(taken)
    }

    /// A little-endian integer of so many bytes.
    fn integer(&mut self, bytes: usize) -> Read<Cell<'a>> {
        let taken = self.bytes(bytes)?;
        let mut wide = [0; 8];
        wide[8 - bytes..].copy_from_slice(taken);
        Ok(Cell::Number(i64::from_le_bytes(wide) >> (64 - 8 * bytes)))
    }

    fn string(&mut self, length: usize) -> Read<Cell<'a>> {
        self.bytes(length).map(Cell::Text)
    }

    fn wide_length(&mut self) -> Read<[u8; 4]> {
        Ok(self.bytes(4)?.try_into().expect("four bytes"))
    }

    /// None behind the last one.
    pub fn next(&mut self) -> Read<Option<Cell<'a>>> {
        if self.form == Form::Integers {
            return if self.rest.is_empty() {
                Ok(None)
            } else {
                self.integer(self.width).map(Some)
            };
        }
        if self.rest.first() == Some(&END) {
            return if self.rest.len() == 1 { Ok(None) } else { Err(Trouble::Bad) };
        }
        match self.form {
            Form::Listpack => self.of_listpack(),
            Form::Ziplist => self.of_ziplist(),
            _ => self.of_zipmap(),
        }
        .map(Some)
    }

    /// The next one, which must be there.
    pub fn cell(&mut self) -> Read<Cell<'a>> {
        self.next()?.ok_or(Trouble::Bad)
    }

    fn of_listpack(&mut self) -> Read<Cell<'a>> {
        let before = self.rest.len();
        let first = self.bytes(1)?[0];
        let cell = match first {
            0..=0x7f => Cell::Number(first as i64),
            0x80..=0xbf => self.string((first & 0x3f) as usize)?,
            0xc0..=0xdf => {
                let number = ((first & 0x1f) as i64) << 8 | self.bytes(1)?[0] as i64;
                Cell::Number(if number < 1 << 12 { number } else { number - (1 << 13) })
            }
            0xe0..=0xef => {
                let length = ((first & 0xf) as usize) << 8 | self.bytes(1)?[0] as usize;
                self.string(length)?
            }
            0xf0 => {
                let length = u32::from_le_bytes(self.wide_length()?);
                self.string(length as usize)?
            }
            0xf1..=0xf3 => self.integer(first as usize - 0xef)?,
            0xf4 => self.integer(8)?,
            _ => return Err(Trouble::Bad),
        };
        // Its length stands behind it as well, for who comes from there.
        self.bytes(back_bytes(before - self.rest.len()))?;
        Ok(cell)
    }

    fn of_ziplist(&mut self) -> Read<Cell<'a>> {
        if self.bytes(1)?[0] == 0xfe {
            self.bytes(4)?;
        }
        let first = self.bytes(1)?[0];
        match first {
            0..=0x3f => self.string(first as usize),
            0x40..=0x7f => {
                let length = ((first & 0x3f) as usize) << 8 | self.bytes(1)?[0] as usize;
                self.string(length)
            }
            0x80 => {
                let length = u32::from_be_bytes(self.wide_length()?);
                self.string(length as usize)
            }
            0xc0 => self.integer(2),
            0xd0 => self.integer(4),
            0xe0 => self.integer(8),
            0xf0 => self.integer(3),
            0xfe => self.integer(1),
            0xf1..=0xfd => Ok(Cell::Number((first & 0xf) as i64 - 1)),
            _ => Err(Trouble::Bad),
        }
    }

    fn of_zipmap(&mut self) -> Read<Cell<'a>> {
        let length = match self.bytes(1)?[0] {
            254 => u32::from_le_bytes(self.wide_length()?) as usize,
            length => length as usize,
        };
        // Behind a value there may be bytes that are not used.
        let unused = if self.is_value { self.bytes(1)?[0] as usize } else { 0 };
        self.is_value = !self.is_value;
        let cell = self.string(length)?;
        self.bytes(unused)?;
        Ok(cell)
    }
}

/// Bytes of the length behind a listpack's element.
fn back_bytes(length: usize) -> usize {
    match length {
        0..=127 => 1,
        128..=16_382 => 2,
        16_383..=2_097_150 => 3,
        2_097_151..=268_435_454 => 4,
        _ => 5,
    }
}

/// A listpack that is being written.
#[derive(Default)]
pub struct Builder {
    pub data: Vec<u8>,
    count: usize,
}

const HEADER_BYTES: usize = 6;

impl Builder {
    pub fn new() -> Builder {
        Builder {
            data: vec![0; HEADER_BYTES],
            count: 0,
        }
    }

    fn end_element(&mut self, start: usize) {
        let length = self.data.len() - start;
        let bytes = back_bytes(length);
        for at in (0..bytes).rev() {
            let more = if at == bytes - 1 { 0 } else { 0x80 };
            self.data.push((length >> (7 * at)) as u8 & 0x7f | more);
        }
        self.count += 1;
    }

    pub fn text(&mut self, text: &[u8]) {
        let start = self.data.len();
        match text.len() {
            length @ 0..=0x3f => self.data.push(0x80 | length as u8),
            length @ 0x40..=0xfff => self.data.extend([0xe0 | (length >> 8) as u8, length as u8]),
            length => {
                self.data.push(0xf0);
                self.data.extend((length as u32).to_le_bytes());
            }
        }
        self.data.extend_from_slice(text);
        self.end_element(start);
    }

    pub fn number(&mut self, number: i64) {
        let start = self.data.len();
        match number {
            0..=0x7f => self.data.push(number as u8),
            _ if i16::try_from(number).is_ok() => {
                self.data.push(0xf1);
                self.data.extend((number as i16).to_le_bytes());
            }
            _ if i32::try_from(number).is_ok() => {
                self.data.push(0xf3);
                self.data.extend((number as i32).to_le_bytes());
            }
            _ => {
                self.data.push(0xf4);
                self.data.extend(number.to_le_bytes());
            }
        }
        self.end_element(start);
    }

    pub fn finish(mut self) -> Vec<u8> {
        self.data.push(END);
        let bytes = self.data.len() as u32;
        self.data[..4].copy_from_slice(&bytes.to_le_bytes());
        self.data[4..HEADER_BYTES].copy_from_slice(&(self.count.min(0xffff) as u16).to_le_bytes());
        self.data
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listpack_is_read_as_it_was_written() {
        let numbers = [
            0,
            127,
            128,
            -1,
            4095,
            -4096,
            32_767,
            -32_768,
            40_000,
            -8_388_608,
            i64::MAX,
            i64::MIN,
        ];
        let texts: Vec<Vec<u8>> = [0, 1, 63, 64, 120, 130, 4095, 4096, 16_378, 16_380, 70_000, 2_100_000]
            .map(|length| vec![b'x'; length])
            .to_vec();
        let mut builder = Builder::new();
        numbers.iter().for_each(|&number| builder.number(number));
        texts.iter().for_each(|text| builder.text(text));
        let data = builder.finish();
        let mut pack = Pack::open(Form::Listpack, &data).unwrap();
        for number in numbers {
            assert_eq!(pack.cell().unwrap(), Cell::Number(number));
        }
        for text in &texts {
            assert_eq!(pack.cell().unwrap(), Cell::Text(text));
        }
        assert!(pack.next().unwrap().is_none());
        assert!(Pack::open(Form::Listpack, &data[..data.len() - 1]).is_err());
    }

    #[test]
    fn a_zipmap_has_room_behind_its_values() {
        let mut pack = Pack::open(Form::Zipmap, b"\x02\x03foo\x03\x02bar\0\0\x01a\x01\0b\xff").unwrap();
        for text in [&b"foo"[..], b"bar", b"a", b"b"] {
            assert_eq!(pack.cell().unwrap(), Cell::Text(text));
        }
        assert!(pack.next().unwrap().is_none());
    }
}

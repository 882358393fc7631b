//! The struct library, with the behaviour of Roberto Ierusalimschy's version 0.2 as Redis ships it.
#![allow(unsafe_code)]

use crate::scripting::lua::{Lua, Type};

const INTEGER_BYTES_MAX: usize = 32;
const TOO_SHORT: &str = "data string too short";

pub fn open(lua: &Lua) -> i32 {
    lua.new_table(0, 3);
    lua.define(&[("pack", pack), ("unpack", unpack), ("size", size)]);
    1
}

/// The rest of a format string, and the options in force.
struct Format<'a> {
    lua: &'a Lua,
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl Format<'_> {
    /// # Safety
    /// The first argument stays on the stack while the result is in use.
    unsafe fn of(lua: &Lua) -> Format<'_> {
        Format {
            lua,
            // SAFETY: as the caller promises.
            rest: unsafe { lua.check_text(1) },
            is_big_endian: false,
            alignment: 1,
        }
    }

    fn number(&mut self, default: usize) -> usize {
        let (digits, rest) = self
            .rest
            .split_at(self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
        self.rest = rest;
        let number = digits.iter().try_fold(0i32, |number, digit| {
            number.checked_mul(10)?.checked_add((digit - b'0').into())
        });
        let number = number.unwrap_or_else(|| self.lua.raise("integral size overflow"));
        if digits.is_empty() {
            default
        } else {
            number as usize
        }
    }

    /// The next field's letter and size, and its offset if the previous one ends at `end`.
    fn field(&mut self, end: usize) -> Option<(u8, usize, usize)> {
        loop {
            self.lua.spend(1);
            let letter = *self.rest.split_off_first()?;
            let size = match letter {
                b'b' | b'B' | b'x' => 1,
                b'h' | b'H' => 2,
                b'f' => 4,
                b'l' | b'L' | b'T' | b'd' => 8,
                b's' => 0,
                b'c' => return Some((letter, self.number(1), end)),
                b'i' | b'I' => self.number(4),
                _ => {
                    self.option(letter);
                    continue;
                }
            };
            if size > INTEGER_BYTES_MAX {
                self.lua
                    .raise(format!("integral size {size} is larger than limit of {INTEGER_BYTES_MAX}"));
            }
            let alignment = size.clamp(1, self.alignment);
            return Some((letter, size, end + ((alignment - (end & (alignment - 1))) & (alignment - 1))));
        }
    }

    fn option(&mut self, letter: u8) {
        match letter {
            b'<' | b'>' | b'=' => self.is_big_endian = letter == b'>',
            b'!' => self.alignment = self.number(8),
            _ if letter.is_ascii_whitespace() => {}
            _ => self
                .lua
                .bad_argument(1, &format!("invalid format option '{}'", char::from(letter))),
        }
        if !self.alignment.is_power_of_two() {
            self.lua.raise(format!("alignment {} is not a power of 2", self.alignment));
        }
    }
}

fn pack(lua: &Lua) -> i32 {
    // SAFETY: the argument stays on the stack.
    let (mut format, mut out, mut at) = (unsafe { Format::of(lua) }, Vec::new(), 1);
    while let Some((letter, size, start)) = format.field(out.len()) {
        lua.check_size(start);
        out.resize(start, 0);
        at += i32::from(letter != b'x');
        let bits = match letter {
            b'x' => 0,
            b's' | b'c' => {
                // SAFETY: the argument stays on the stack.
                let text = unsafe { lua.check_text(at) };
                let text = if size == 0 { Some(text) } else { text.get(..size) };
                out.extend_from_slice(text.unwrap_or_else(|| lua.bad_argument(at, "string too short")));
                out.extend((letter == b's').then_some(0));
                lua.spend((out.len() - start) / 256);
                continue;
            }
            b'f' => (lua.check_number(at) as f32).to_bits().into(),
            b'd' => lua.check_number(at).to_bits(),
            _ => lua.check_number(at) as i128 as u64,
        };
        out.extend(bits.to_le_bytes());
        out.resize(start + size, 0);
        if format.is_big_endian {
            out[start..].reverse();
        }
    }
    lua.push(out);
    1
}

fn unpack(lua: &Lua) -> i32 {
    // SAFETY: both strings stay on the stack, because the loop pops only numbers.
    let (mut format, data) = unsafe { (Format::of(lua), lua.check_text(2)) };
    let mut end = match lua.optional_integer(3, 1) {
        0 => lua.bad_argument(3, "offset must be 1 or greater"),
        ..0 => lua.bad_argument(2, TOO_SHORT),
        first => first as usize - 1,
    };
    lua.set_top(2);
    while let Some((letter, mut size, start)) = format.field(end) {
        let rest = data.get(start..).unwrap_or_else(|| lua.bad_argument(2, TOO_SHORT));
        if letter == b's' {
            size = 1 + rest
                .iter()
                .position(|&byte| byte == 0)
                .unwrap_or_else(|| lua.raise("unfinished string in data"));
        } else if letter == b'c' && size == 0 {
            if lua.kind(-1) != Type::Number {
                lua.raise("format 'c0' needs a previous size");
            }
            size = usize::try_from(lua.number(-1) as i64).unwrap_or(usize::MAX);
            lua.pop(1);
        }
        let bytes = rest.get(..size).unwrap_or_else(|| lua.bad_argument(2, TOO_SHORT));
        end = start + size;
        let join = |bits: u64, &byte: &u8| bits << 8 | u64::from(byte);
        let bits = || {
            if format.is_big_endian {
                bytes.iter().fold(0, join)
            } else {
                bytes.iter().rev().fold(0, join)
            }
        };
        let unused = 64 - 8 * size.clamp(1, 8);
        match letter {
            b'x' => {}
            b'c' => lua.push(bytes),
            b's' => lua.push(&bytes[..size - 1]),
            b'f' => lua.push_number(f32::from_bits(bits() as u32).into()),
            b'd' => lua.push_number(f64::from_bits(bits())),
            b'a'..=b'z' => lua.push_number(((bits() << unused) as i64 >> unused) as f64),
            _ => lua.push_number(bits() as f64),
        }
    }
    lua.push_number(end as f64 + 1.0);
    lua.top() - 2
}

fn size(lua: &Lua) -> i32 {
    // SAFETY: the argument stays on the stack.
    let (mut format, mut end) = (unsafe { Format::of(lua) }, 0);
    while let Some((letter, size, start)) = format.field(end) {
        match (letter, size) {
            (b's', _) => lua.bad_argument(1, "option 's' has no fixed size"),
            (b'c', 0) => lua.bad_argument(1, "option 'c0' has no fixed size"),
            _ => end = start + size,
        }
    }
    lua.push_number(end as f64);
    1
}

//! The cmsgpack library, with the behaviour of lua-cmsgpack 0.4, and a reader of MessagePack items.
#![allow(unsafe_code)]

use super::cjson::array_shape;
use crate::scripting::limits::NESTING_MAX;
use crate::scripting::lua::{Lua, Type};
use protocol::reply::Sink;
use rmp::{encode, Marker};

/// Deeper tables are packed as nil.
const PACKED_DEPTH_MAX: usize = 16;
const MISSING: &str = "Missing bytes in input.";
const MALFORMED: &str = "Bad data format in input.";

/// A scalar, or the head of a container whose elements follow.
#[derive(Clone, Copy)]
pub enum Item<'a> {
    Nil,
    Boolean(bool),
    Integer(i64),
    Float(f64),
    Text(&'a [u8]),
    Binary(&'a [u8]),
    Array(usize),
    Map(usize),
    Extension(&'a [u8]),
}

/// Reads one item. None if the data ends too early.
#[inline]
pub fn read<'a>(data: &mut &'a [u8]) -> Option<Item<'a>> {
    let code = *data.split_off_first()?;
    // Markers of one family are consecutive, and each doubles the width of the number that follows.
    let mut number = |first_code: u8, first_width: usize| {
        let bytes = data.split_off(..first_width << (code - first_code))?;
        Some(bytes.iter().fold(0, |number, &byte| number << 8 | u64::from(byte)))
    };
    let (kind, length): (fn(&'a [u8]) -> Item<'a>, u64) = match Marker::from_u8(code) {
        Marker::Null => return Some(Item::Nil),
        Marker::True | Marker::False => return Some(Item::Boolean(code == 0xc3)),
        Marker::FixPos(_) | Marker::FixNeg(_) => return Some(Item::Integer((code as i8).into())),
        Marker::U8 | Marker::U16 | Marker::U32 | Marker::U64 => {
            return number(0xcc, 1).map(|value| value.try_into().map_or(Item::Float(value as f64), Item::Integer));
        }
        Marker::I8 | Marker::I16 | Marker::I32 | Marker::I64 => {
            let unused = 64 - (8 << (code - 0xd0));
            return Some(Item::Integer((number(0xd0, 1)? << unused) as i64 >> unused));
        }
        Marker::F32 => return Some(Item::Float(f32::from_bits(number(code, 4)? as u32).into())),
        Marker::F64 => return Some(Item::Float(f64::from_bits(number(code, 8)?))),
        Marker::FixArray(length) => return Some(Item::Array(length.into())),
        Marker::Array16 | Marker::Array32 => return Some(Item::Array(number(0xdc, 2)? as usize)),
        Marker::FixMap(length) => return Some(Item::Map(length.into())),
        Marker::Map16 | Marker::Map32 => return Some(Item::Map(number(0xde, 2)? as usize)),
        Marker::FixStr(length) => (Item::Text, length.into()),
        Marker::Str8 | Marker::Str16 | Marker::Str32 => (Item::Text, number(0xd9, 1)?),
        Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => (Item::Binary, number(0xc4, 1)?),
        Marker::Ext8 | Marker::Ext16 | Marker::Ext32 => (|data| Item::Extension(&data[1..]), number(0xc7, 1)? + 1),
        Marker::Reserved => (Item::Extension, 0),
        _ => (|data| Item::Extension(&data[1..]), (1 << (code - 0xd4)) + 1),
    };
    data.split_off(..length as usize).map(kind)
}

pub fn write_map(out: &mut Vec<u8>, pairs: usize) {
    encode::write_map_len(out, pairs as u32).expect("a Vec takes everything");
}

/// The number of keys of a table, whose index is not relative to the top.
pub fn count_keys(lua: &Lua, table: i32) -> usize {
    lua.push_nil();
    std::iter::from_fn(|| lua.next(table).then(|| lua.pop(1))).count()
}

pub fn open(lua: &Lua) -> i32 {
    lua.new_table(0, 0);
    lua.define(&[
        ("pack", pack),
        ("unpack", |lua| unpack(lua, 0, 0)),
        ("unpack_one", |lua| unpack(lua, 1, lua.optional_integer(2, 0))),
        ("unpack_limit", |lua| {
            unpack(lua, lua.check_integer(2), lua.optional_integer(3, 0))
        }),
    ]);
    for (name, text) in [("_NAME", "cmsgpack"), ("_VERSION", "lua-cmsgpack 0.4.0")] {
        lua.push(text);
        lua.set(lua.top() - 1, name);
    }
    1
}

fn pack(lua: &Lua) -> i32 {
    if lua.top() == 0 {
        lua.raise("bad argument #0 to 'pack' (MessagePack pack needs input.)");
    }
    let mut out = Vec::new();
    for at in 1..=lua.top() {
        lua.push_copy(at);
        write_value(lua, &mut out, 0);
    }
    lua.push(out);
    1
}

/// Writes the value on top, and pops it.
fn write_value(lua: &Lua, out: &mut Vec<u8>, depth: usize) {
    lua.spend(1);
    lua.check_size(out.len());
    let top = lua.top();
    match lua.kind(top) {
        Type::String => {
            // SAFETY: the string is copied before it is popped.
            let text = unsafe { lua.check_text(top) };
            lua.spend(text.len() / 256);
            encode::write_str_len(out, text.len() as u32).expect("a Vec takes everything");
            out.extend_from_slice(text);
        }
        Type::Number => match lua.number(top) {
            number if number == number.trunc() && (i64::MIN as f64..i64::MAX as f64).contains(&number) => out.int(number as i64),
            number if f64::from(number as f32) == number => out.extend([0xca].into_iter().chain((number as f32).to_be_bytes())),
            number => out.extend([0xcb].into_iter().chain(number.to_be_bytes())),
        },
        Type::Boolean => out.push(0xc2 + lua.truth(top) as u8),
        Type::Table if depth < PACKED_DEPTH_MAX => match array_shape(lua) {
            Some((length, count)) if length == count => {
                out.array(length);
                for position in 1..=length {
                    lua.get_at(top, position as i32);
                    write_value(lua, out, depth + 1);
                }
            }
            _ => {
                write_map(out, count_keys(lua, top));
                lua.push_nil();
                while lua.next(top) {
                    lua.push_copy(-2);
                    write_value(lua, out, depth + 1);
                    write_value(lua, out, depth + 1);
                }
            }
        },
        _ => out.nil(),
    }
    lua.pop(1);
}

/// Pushes the next offset, or -1 at the end, and then up to `limit` values. If both are 0, it returns all values and no offset.
fn unpack(lua: &Lua, limit: isize, offset: isize) -> i32 {
    // SAFETY: the first argument stays on the stack.
    let text = unsafe { lua.check_text(1) };
    if offset < 0 || limit < 0 {
        lua.raise(format!(
            "Invalid request to unpack with offset of {offset} and limit of {}.",
            text.len()
        ));
    }
    let Some(mut data) = text.get(offset as usize..) else {
        lua.raise(format!("Start offset {offset} greater than input length {}.", text.len()));
    };
    let takes_all = limit == 0 && offset == 0;
    lua.set_top(2);
    while !data.is_empty() && (takes_all || lua.top() as isize - 2 < limit) {
        if lua.has_room(1) == 0 {
            lua.raise("too many results to unpack");
        }
        push_value(lua, &mut data, 0);
    }
    lua.push_number(if data.is_empty() {
        -1.0
    } else {
        (text.len() - data.len()) as f64
    });
    lua.replace(2);
    lua.top() - 1 - i32::from(takes_all)
}

fn push_value(lua: &Lua, data: &mut &[u8], depth: usize) {
    lua.spend(1);
    match read(data).unwrap_or_else(|| lua.raise(MISSING)) {
        Item::Nil => lua.push_nil(),
        Item::Boolean(truth) => lua.push_truth(truth.into()),
        Item::Integer(number) => lua.push_number(number as f64),
        Item::Float(number) => lua.push_number(number),
        Item::Text(text) | Item::Binary(text) => lua.push(text),
        Item::Extension(_) => lua.raise(MALFORMED),
        _ if depth >= NESTING_MAX => lua.raise("Found too many nested data structures"),
        Item::Array(length) => {
            lua.new_table(0, 0);
            for position in 1..=length {
                push_value(lua, data, depth + 1);
                lua.set_at(-2, position as i32);
            }
        }
        Item::Map(pairs) => {
            lua.new_table(0, 0);
            for _ in 0..pairs {
                push_value(lua, data, depth + 1);
                push_value(lua, data, depth + 1);
                if lua.kind(-2) == Type::Nil {
                    lua.pop(2);
                } else {
                    lua.raw_set(-3);
                }
            }
        }
    }
}

//! Conversion between replies, which are MessagePack, and Lua values.
#![allow(unsafe_code)]

use super::limits::{RESULT_DEPTH_MAX, RESULT_VALUES_MAX};
use super::lua::{read_number, Lua, Type};
use super::stdlib::cmsgpack::{count_keys, read, write_map, Item};
use super::{is_retried, lossy};
use protocol::reply::{ReplyRoom, Sink};
use protocol::reply_types::Reply;
use protocol::{Fail, Refused, WRONG_SET};

/// The extension type of a set, whose data is an array.
const SET_EXTENSION: u8 = 2;
const TOO_LARGE: &str =
    "the script's result is too large: the limit is 1000000 values, and 64 MB plus 8 times its input, up to 512 MB";

/// Pushes the next value of a reply as a RESP2 script sees it, or as a RESP3 script does if `shape` is given.
pub fn push_reply(lua: &Lua, data: &mut &[u8], shape: Option<&Reply>) {
    let mut shape = shape;
    while let Some(Reply::Differs(_, inner) | Reply::OrNil(inner) | Reply::OrEmpty(inner)) = shape {
        shape = Some(inner);
    }
    match (read(data), shape) {
        (Some(Item::Integer(number)), Some(Reply::Cursor)) => lua.push(number.to_string()),
        (Some(Item::Integer(number)), _) => lua.push_number(number as f64),
        (Some(Item::Binary(digits) | Item::Text(digits)), Some(Reply::Score)) => {
            lua.push_number(read_number(digits).0);
            lua.wrap_in("double");
        }
        (Some(Item::Binary(text)), _) => lua.push(text),
        (Some(Item::Text(status)), _) => {
            lua.push(status);
            lua.wrap_in("ok");
        }
        (Some(Item::Extension(mut error)), _) => {
            if let [_, Some(Item::Text(code)), Some(Item::Text(message))] = [(); 3].map(|()| read(&mut error)) {
                lua.push([code, b" ", message].concat());
            } else {
                lua.push("ERR unknown error");
            }
            lua.wrap_in("err");
        }
        (Some(Item::Array(length)), _) => push_array(lua, data, length, shape),
        (_, Some(_)) => lua.push_nil(),
        (_, None) => lua.push_truth(0),
    }
}

fn push_array(lua: &Lua, data: &mut &[u8], length: usize, shape: Option<&Reply>) {
    lua.spend(length);
    let push_element = |data: &mut &[u8], at: usize| {
        let element = shape.map(|shape| {
            shape.element(
                at,
                if at % 2 == 1 {
                    // SAFETY: `element` only compares the name, and does not change the stack.
                    unsafe { lua.string(-1) }.unwrap_or_default()
                } else {
                    b""
                },
            )
        });
        push_reply(lua, data, element);
    };
    let is_list = !matches!(shape, Some(Reply::Map | Reply::Fields(_) | Reply::Keyed(_) | Reply::Set));
    lua.new_table(if is_list { length as i32 } else { 0 }, 0);
    let (table, step) = (
        lua.top(),
        if let Some(Reply::Map | Reply::Fields(_) | Reply::Pairs(_)) = shape {
            2
        } else {
            1
        },
    );
    for (position, at) in (1..).zip((0..length).step_by(step)) {
        (at..at + step).for_each(|at| push_element(data, at));
        match shape {
            Some(Reply::Set) => lua.push_truth(1),
            Some(Reply::Keyed(_)) => {
                lua.get_at(table + 1, 1);
                lua.get_at(table + 1, 2);
            }
            Some(Reply::Pairs(_)) => {
                lua.new_table(2, 0);
                lua.insert(table + 1);
                lua.set_at(table + 1, 2);
                lua.set_at(table + 1, 1);
            }
            _ => {}
        }
        if is_list {
            lua.set_at(table, position);
        } else {
            lua.raw_set(table);
            lua.set_top(table);
        }
    }
    if !is_list {
        lua.wrap_in(if shape == Some(&Reply::Set) { "set" } else { "map" });
    }
}

/// Writes `CODE message`. A whole result must not have a code that makes the sender run the script again.
pub fn write_error(out: &mut Vec<u8>, text: &str, is_whole_result: bool) {
    match text.split_once(' ').unwrap_or((text, "")) {
        (code, _) if is_whole_result && (is_retried(code) || code == WRONG_SET) => out.error("ERR", text),
        (code, message) => out.error(code, message),
    }
}

/// Turns the array that starts at `start` into a set.
pub fn make_set(out: &mut Vec<u8>, start: usize) {
    let length = ((out.len() - start) as u32).to_be_bytes();
    out.splice(start..start, [0xc9].into_iter().chain(length).chain([SET_EXTENSION]));
}

/// Writes the value on top as a script's result.
pub fn write_result(lua: &Lua, room: ReplyRoom, out: &mut Vec<u8>) -> Result<(), Fail> {
    let is_resp3 = lua.with_session(|session| session.is_resp3) == Some(true);
    Writer {
        lua,
        is_resp3,
        values: 0,
        is_cyclic: false,
        start: out.len(),
        room,
        out,
    }
    .value(1)
}

struct Writer<'a> {
    lua: &'a Lua,
    out: &'a mut Vec<u8>,
    start: usize,
    room: ReplyRoom,
    values: usize,
    is_cyclic: bool,
    is_resp3: bool,
}

impl Writer<'_> {
    /// Writes the value on top, and pops it.
    fn value(&mut self, depth: usize) -> Result<(), Fail> {
        let (lua, top) = (self.lua, self.lua.top());
        match lua.kind(top) {
            _ if depth > RESULT_DEPTH_MAX => self.cut_cycle()?,
            // SAFETY: the string is copied before it is popped.
            Type::String => self.out.bytes(unsafe { lua.check_text(top) }),
            // Like C's conversion on x86, which Redis uses.
            Type::Number => self.out.int(
                Some(lua.number(top))
                    .filter(|&number| number < i64::MAX as f64)
                    .map_or(i64::MIN, |number| number as i64),
            ),
            Type::Boolean if self.is_resp3 => self.out.push(0xc2 + lua.truth(top) as u8),
            Type::Boolean if lua.truth(top) != 0 => self.out.int(1),
            Type::Table if !lua.push_real(top) => self.table(top, depth)?,
            _ => self.out.nil(),
        }
        lua.set_top(top - 1);
        self.values += 1;
        if self.out.len() - self.start > self.room.0 {
            return Err(Refused::ReplyTooLarge.into());
        }
        if self.values > RESULT_VALUES_MAX || !lua.allows_output(self.out.len() - self.start) {
            return Err(Fail::err(TOO_LARGE));
        }
        Ok(())
    }

    /// Ends a table that contains itself with an error, as Redis does. Other results are not cut, because that would lose data.
    #[cold]
    fn cut_cycle(&mut self) -> Result<(), Fail> {
        // The enclosing tables are on the stack.
        let lua = self.lua;
        let is_repeated = |at| lua.kind(at) == Type::Table && (1..at).any(|outer| lua.is_same(outer, at) != 0);
        if !self.is_cyclic && !(1..=lua.top()).any(is_repeated) {
            return Err(Fail::err("reached lua stack limit: a result can have 100 levels"));
        }
        self.is_cyclic = true;
        self.out.error("ERR", "reached lua stack limit");
        Ok(())
    }

    fn table(&mut self, table: i32, depth: usize) -> Result<(), Fail> {
        let (lua, field) = (self.lua, table + 1);
        let has = |name: &str, kind: Type| {
            lua.set_top(table);
            lua.get(table, name) == kind
        };
        if has("err", Type::String) {
            // SAFETY: the string is copied before it is popped.
            write_error(self.out, &lossy(unsafe { lua.check_text(field) }), depth == 1);
        } else if has("ok", Type::String) {
            // SAFETY: the string is copied before it is popped.
            let status = lossy(unsafe { lua.check_text(field) });
            self.out.status(&if status.contains(['\r', '\n']) {
                status.replace(['\r', '\n'], " ").into()
            } else {
                status
            });
        } else if has("double", Type::Number) {
            self.out.extend([0xcb].into_iter().chain(lua.number(field).to_be_bytes()));
        } else if has("map", Type::Table) {
            // Clients cannot decode a map with containers as keys, so it becomes a flat array.
            let pairs = count_keys(lua, field);
            lua.push_nil();
            let is_flat = std::iter::from_fn(|| lua.next(field).then(|| lua.pop(1))).any(|()| lua.kind(-1) == Type::Table);
            lua.set_top(field);
            if is_flat {
                self.out.array(2 * pairs)
            } else {
                write_map(self.out, pairs)
            }
            lua.push_nil();
            while lua.next(field) {
                lua.push_copy(-2);
                self.value(depth + 1)?;
                self.value(depth + 1)?;
            }
        } else if has("set", Type::Table) {
            let start = self.out.len();
            self.out.array(count_keys(lua, field));
            lua.push_nil();
            while lua.next(field) {
                lua.pop(1);
                lua.push_copy(-1);
                self.value(depth + 1)?;
            }
            make_set(self.out, start);
        } else if has("big_number", Type::String)
            || has("verbatim_string", Type::Table) && lua.get(field, "string") == Type::String
        {
            // SAFETY: the string is copied before it is popped.
            self.out.bytes(unsafe { lua.check_text(-1) });
        } else {
            let is_present = |&position: &i32| {
                lua.set_top(table);
                lua.get_at(table, position);
                lua.kind(field) != Type::Nil
            };
            let length = (1..).take_while(is_present).count();
            self.out.array(length);
            for position in 1..=length {
                lua.get_at(table, position as i32);
                self.value(depth + 1)?;
            }
        }
        Ok(())
    }
}

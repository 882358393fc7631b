//! The string functions that replace LuaJIT's. The hook cannot interrupt its search, so find, match, gmatch and gsub use
//! `patterns.rs`. Its sub and byte take positions of only 32 bits.
#![allow(unsafe_code)]

use super::patterns::{self, Capture, Pattern, Search};
use crate::scripting::lua::{upvalue, Lua, Native, Type};
use std::ops::Range;

pub const FUNCTIONS: &[(&str, Native)] = &[
    ("find", |lua| find(lua, true)),
    ("match", |lua| find(lua, false)),
    ("gmatch", gmatch),
    ("gfind", gmatch),
    ("gsub", gsub),
    ("sub", |lua| {
        // SAFETY: the argument stays on the stack.
        let text = unsafe { lua.check_text(1) };
        lua.push(slice(text, lua.check_integer(2), lua.optional_integer(3, -1)));
        1
    }),
    ("byte", byte),
];

/// A position from 1 on, or 0 before the text. A negative argument counts from the end.
fn position_in(text: &[u8], argument: isize) -> usize {
    usize::try_from(argument).unwrap_or_else(|_| (text.len() + 1).saturating_add_signed(argument))
}

fn slice(text: &[u8], first: isize, last: isize) -> &[u8] {
    let range = position_in(text, first).saturating_sub(1)..position_in(text, last).min(text.len());
    text.get(range).unwrap_or_default()
}

fn byte(lua: &Lua) -> i32 {
    // SAFETY: the argument stays on the stack.
    let (text, first) = (unsafe { lua.check_text(1) }, lua.optional_integer(2, 1));
    let bytes = slice(text, first, lua.optional_integer(3, first));
    let count = i32::try_from(bytes.len()).unwrap_or(i32::MAX);
    if lua.has_room(count) == 0 {
        lua.raise("stack overflow (string slice too long)");
    }
    bytes.iter().for_each(|&byte| lua.push_number(byte.into()));
    count
}

fn compile(lua: &Lua, pattern: &[u8], has_anchor: bool) -> Pattern {
    lua.check_size(pattern.len() * patterns::ITEM_BYTES);
    lua.spend(pattern.len());
    Pattern::new(pattern, has_anchor).unwrap_or_else(|problem| lua.raise(problem))
}

fn push_capture(lua: &Lua, text: &[u8], capture: Capture) {
    match capture {
        Capture::Text(range) => lua.push(&text[range]),
        Capture::Position(at) => lua.push_number(at as f64 + 1.0),
    }
}

/// Pushes the captures, or `whole` if the pattern has none.
fn push_captures(lua: &Lua, text: &[u8], search: &Search, whole: Option<Range<usize>>) -> i32 {
    let below = lua.top();
    search.captures().for_each(|capture| push_capture(lua, text, capture));
    if let Some(whole) = whole.filter(|_| lua.top() == below) {
        lua.push(&text[whole]);
    }
    lua.top() - below
}

fn find(lua: &Lua, gives_range: bool) -> i32 {
    // SAFETY: the arguments stay on the stack.
    let (text, pattern) = unsafe { (lua.check_text(1), lua.check_text(2)) };
    let start = position_in(text, lua.optional_integer(3, 1))
        .saturating_sub(1)
        .min(text.len());
    let spend = |steps| lua.spend(steps);
    let push_range = |range: Range<usize>| {
        lua.push_number(range.start as f64 + 1.0);
        lua.push_number(range.end as f64);
        2
    };
    let results = if gives_range && (lua.truth(4) != 0 || !pattern.iter().any(|byte| b"^$*+?.([%-".contains(byte))) {
        patterns::find(text, pattern, start, &spend).map(|at| push_range(at..at + pattern.len()))
    } else {
        let pattern = compile(lua, pattern, true);
        let mut search = Search::new(&pattern, text, &spend);
        search.find(start).map(|range| match gives_range {
            true => push_range(range) + push_captures(lua, text, &search, None),
            false => push_captures(lua, text, &search, Some(range)),
        })
    };
    results.unwrap_or_else(|| {
        lua.push_nil();
        1
    })
}

/// Where the search goes on after a match.
fn after(range: &Range<usize>) -> usize {
    range.end + usize::from(range.is_empty())
}

fn gmatch(lua: &Lua) -> i32 {
    // SAFETY: the arguments stay on the stack.
    let _ = unsafe { (lua.check_text(1), lua.check_text(2)) };
    lua.set_top(2);
    lua.push_number(0.0);
    let step = |lua: &Lua| {
        // SAFETY: these two upvalues are never replaced.
        let (text, pattern) = unsafe { (lua.check_text(upvalue(1)), compile(lua, lua.check_text(upvalue(2)), false)) };
        let spend = |steps| lua.spend(steps);
        let mut search = Search::new(&pattern, text, &spend);
        search.find(lua.number(upvalue(3)) as usize).map_or(0, |range| {
            lua.push_number(after(&range) as f64);
            lua.replace(upvalue(3));
            push_captures(lua, text, &search, Some(range))
        })
    };
    lua.push_function(step, 3);
    1
}

fn gsub(lua: &Lua) -> i32 {
    // SAFETY: the first three arguments stay on the stack, and a callback cannot reach this frame.
    let (text, pattern) = unsafe { (lua.check_text(1), compile(lua, lua.check_text(2), true)) };
    // SAFETY: as above.
    let template = unsafe { lua.text(3) };
    if template.is_none() && !matches!(lua.kind(3), Type::Table | Type::Function) {
        lua.bad_argument(3, "string/function/table expected");
    }
    let count_max = (lua.optional_integer(4, i32::MAX as isize) as i32).min(if pattern.is_anchored { 1 } else { i32::MAX });
    lua.set_top(3);
    let spend = |steps| lua.spend(steps);
    let mut search = Search::new(&pattern, text, &spend);
    let (mut out, mut count, mut copied, mut at) = (Buffer::new(lua, lua.length(2) * patterns::ITEM_BYTES), 0, 0, 0);
    while let Some(range) = (count < count_max).then(|| search.find(at)).flatten() {
        out.add(&text[copied..range.start]);
        (count, copied, at) = (count + 1, range.end, after(&range));
        let below = lua.top();
        let Some(mut template) = template else {
            lua.push_copy(3);
            let captures = push_captures(lua, text, &search, Some(range.clone()));
            if lua.kind(3) == Type::Function {
                lua.call(captures, 1);
            } else {
                lua.set_top(below + 2);
                lua.index(3);
            }
            // SAFETY: the string is copied before it is popped.
            match unsafe { lua.text(-1) } {
                Some(value) => out.add(value),
                None if lua.truth(-1) == 0 => out.add(&text[range]),
                None => lua.raise(format!("invalid replacement value (a {})", lua.kind_name(-1))),
            }
            lua.set_top(below);
            continue;
        };
        while let Some(percent) = template.iter().position(|&byte| byte == b'%') {
            out.add(&template[..percent]);
            let letter = template.get(percent + 1).copied().unwrap_or(0);
            let number = usize::from(letter.wrapping_sub(b'1'));
            match (letter, search.captures().nth(number)) {
                (b'1'..=b'9', Some(Capture::Text(range))) => out.add(&text[range]),
                (b'1'..=b'9', Some(Capture::Position(at))) => out.add((at + 1).to_string().as_bytes()),
                (b'0' | b'1', _) => out.add(&text[range.clone()]),
                (b'2'..=b'9', _) => lua.raise("invalid capture index"),
                _ => out.add(&[letter]),
            }
            template = template.get(percent + 2..).unwrap_or_default();
        }
        out.add(template);
    }
    out.add(&text[copied..]);
    lua.push(&out.bytes);
    lua.push_number(count as f64);
    2
}

/// Text outside Lua's heap that is built while Lua code runs. That code can start more of them, so all share one memory limit.
pub struct Buffer<'a> {
    lua: &'a Lua,
    pub bytes: Vec<u8>,
    counted_bytes: usize,
}

impl Buffer<'_> {
    /// `other_bytes`: memory that its user holds for the same time.
    pub fn new(lua: &Lua, other_bytes: usize) -> Buffer<'_> {
        let mut buffer = Buffer {
            lua,
            bytes: Vec::new(),
            counted_bytes: 0,
        };
        buffer.count(other_bytes);
        buffer
    }

    fn count(&mut self, bytes: usize) {
        let total = &self.lua.context().buffered_bytes;
        self.lua.check_size(total.get() + bytes);
        total.set(total.get() + bytes);
        self.counted_bytes += bytes;
    }

    pub fn add(&mut self, more: &[u8]) {
        self.lua.spend(1 + more.len() / 256);
        self.count(more.len());
        self.bytes.extend_from_slice(more);
    }
}

impl Drop for Buffer<'_> {
    fn drop(&mut self) {
        let total = &self.lua.context().buffered_bytes;
        total.set(total.get() - self.counted_bytes);
    }
}

//! The cjson library, with the behaviour and messages of lua-cjson 2.1 as Redis ships it.
#![allow(unsafe_code)]

use crate::scripting::limits::NESTING_MAX;
use crate::scripting::lua::{read_number, upvalue, write_number, Lua, Native, Type};

/// Positions in the settings table, which is upvalue 1 of all functions.
#[derive(Clone, Copy)]
enum Setting {
    SparseConvert = 1,
    SparseRatio,
    SparseSafe,
    EncodeDepth,
    DecodeDepth,
    Precision,
    KeepBuffer,
    EncodeInvalid,
    DecodeInvalid,
}
use Setting::*;

const DEFAULTS: [i32; 9] = [0, 2, 10, 1000, 1000, 14, 1, 0, 1];
/// The values of a switch. Only `EncodeInvalid` has the third.
const SWITCH: [&str; 3] = ["off", "on", "null"];

const FUNCTIONS: &[(&str, Native)] = &[
    ("encode", encode),
    ("decode", decode),
    ("new", open),
    ("encode_sparse_array", |lua| {
        configure(lua, &[SparseConvert, SparseRatio, SparseSafe])
    }),
    ("encode_max_depth", |lua| configure(lua, &[EncodeDepth])),
    ("decode_max_depth", |lua| configure(lua, &[DecodeDepth])),
    ("encode_number_precision", |lua| configure(lua, &[Precision])),
    ("encode_keep_buffer", |lua| configure(lua, &[KeepBuffer])),
    ("encode_invalid_numbers", |lua| configure(lua, &[EncodeInvalid])),
    ("decode_invalid_numbers", |lua| configure(lua, &[DecodeInvalid])),
];

pub fn open(lua: &Lua) -> i32 {
    lua.new_table(0, 0);
    let library = lua.top();
    lua.new_table(DEFAULTS.len() as i32, 0);
    for (position, value) in (1..).zip(DEFAULTS) {
        lua.push_number(value.into());
        lua.set_at(-2, position);
    }
    for &(name, function) in FUNCTIONS {
        lua.push_copy(-1);
        lua.push_function(function, 1);
        lua.set(library, name);
    }
    lua.pop(1);
    lua.push_null();
    lua.set(library, "null");
    for (name, text) in [("_NAME", "cjson"), ("_VERSION", "2.1.0")] {
        lua.push(text);
        lua.set(library, name);
    }
    1
}

fn setting(lua: &Lua, which: Setting) -> usize {
    lua.get_at(upvalue(1), which as i32);
    let value = lua.number(-1);
    lua.pop(1);
    value as usize
}

/// Changes the settings for which there are arguments, and returns all of them.
fn configure(lua: &Lua, settings: &[Setting]) -> i32 {
    let count = settings.len() as i32;
    if lua.top() > count {
        lua.bad_argument(count + 1, "found too many arguments");
    }
    lua.set_top(count);
    for (at, &which) in (1..).zip(settings) {
        let range = match which {
            SparseRatio | SparseSafe => Some((0, i32::MAX)),
            EncodeDepth | DecodeDepth => Some((1, i32::MAX)),
            Precision => Some((1, 14)),
            _ => None,
        };
        if lua.kind(at) != Type::Nil {
            lua.push_number(match range {
                Some((low, high)) => Some(lua.check_number(at).trunc())
                    .filter(|value| (low.into()..=high.into()).contains(value))
                    .unwrap_or_else(|| lua.bad_argument(1, &format!("expected integer between {low} and {high}"))),
                None if lua.kind(at) == Type::Boolean => lua.truth(at).into(),
                None => {
                    // SAFETY: the argument stays on the stack.
                    let word = String::from_utf8_lossy(unsafe { lua.check_text(at) });
                    let value = SWITCH[..2 + usize::from(matches!(which, EncodeInvalid))]
                        .iter()
                        .position(|&known| known == word);
                    value.unwrap_or_else(|| lua.bad_argument(at, &format!("invalid option '{word}'"))) as f64
                }
            });
            lua.set_at(upvalue(1), which as i32);
        }
        match (range, setting(lua, which)) {
            (Some(_), value) => lua.push_number(value as f64),
            (None, 2) => lua.push(SWITCH[2]),
            (None, value) => lua.push_truth(value as i32),
        }
    }
    count
}

fn check_one_argument(lua: &Lua) {
    if lua.top() != 1 {
        lua.bad_argument(1, "expected 1 argument");
    }
}

fn encode(lua: &Lua) -> i32 {
    check_one_argument(lua);
    let mut out = Vec::with_capacity(256);
    write_value(lua, &mut out, 0);
    lua.push(out);
    1
}

fn refuse(lua: &Lua, at: i32, reason: &str) -> ! {
    lua.raise(format!("Cannot serialise {}: {reason}", lua.kind_name(at)))
}

fn write_string(lua: &Lua, out: &mut Vec<u8>, text: &[u8]) {
    lua.spend(text.len() / 32);
    out.push(b'"');
    for &byte in text {
        match byte {
            b'"' | b'\\' | b'/' => out.extend([b'\\', byte]),
            8..=10 | 12 | 13 => out.extend([b'\\', b"btn fr"[usize::from(byte - 8)]]),
            0..32 | 127 => {
                out.extend(
                    b"\\u00"
                        .iter()
                        .chain([byte >> 4, byte & 15].map(|digit| &b"0123456789abcdef"[usize::from(digit)])),
                );
                lua.check_size(out.len());
            }
            _ => out.push(byte),
        }
    }
    out.push(b'"');
}

fn write_float(lua: &Lua, out: &mut Vec<u8>, at: i32) {
    let (number, precision) = (lua.number(at), setting(lua, Precision) as i32);
    if number.is_finite() {
        let is_short = number == number.trunc() && number != 0.0 && number.abs() < 10f64.powi(precision);
        return match is_short {
            true => out.extend(itoa::Buffer::new().format(number as i64).bytes()),
            false => write_number(out, number, precision),
        };
    }
    match setting(lua, EncodeInvalid) {
        0 => refuse(lua, at, "must not be NaN or Inf"),
        1 if number.is_nan() => out.extend(b"nan"),
        1 => write_number(out, number, precision),
        _ => out.extend(b"null"),
    }
}

/// The largest key and the number of keys of the table on top, if all are positive integers.
pub fn array_shape(lua: &Lua) -> Option<(usize, usize)> {
    let (table, mut largest, mut count) = (lua.top(), 0, 0);
    lua.push_nil();
    while lua.next(table) {
        lua.pop(1);
        let key = if lua.kind(-1) == Type::Number { lua.number(-1) } else { 0.0 };
        if key < 1.0 || key != key.trunc() {
            lua.pop(1);
            return None;
        }
        (largest, count) = (largest.max(key as usize), count + 1);
    }
    Some((largest, count))
}

/// Writes the value on top, and pops it.
fn write_value(lua: &Lua, out: &mut Vec<u8>, depth: usize) {
    lua.spend(1);
    lua.check_size(out.len());
    match lua.kind(-1) {
        // SAFETY: the string is copied before it is popped.
        Type::String => write_string(lua, out, unsafe { lua.check_text(-1) }),
        Type::Number => write_float(lua, out, -1),
        Type::Boolean => out.extend(if lua.truth(-1) != 0 { "true" } else { "false" }.bytes()),
        Type::Nil | Type::Null => out.extend(b"null"),
        Type::Table => write_table(lua, out, depth + 1),
        _ => refuse(lua, -1, "type not supported"),
    }
    lua.pop(1);
}

fn write_table(lua: &Lua, out: &mut Vec<u8>, depth: usize) {
    if depth > setting(lua, EncodeDepth).min(NESTING_MAX) {
        lua.raise(format!("Cannot serialise, excessive nesting ({depth})"));
    }
    let (table, (mut length, count)) = (lua.top(), array_shape(lua).unwrap_or((0, 0)));
    if length > count && (1..length).contains(&(count * setting(lua, SparseRatio))) && length > setting(lua, SparseSafe) {
        if setting(lua, SparseConvert) == 0 {
            refuse(lua, table, "excessively sparse array");
        }
        length = 0;
    }
    out.push(if length > 0 { b'[' } else { b'{' });
    if length > 0 {
        for position in 1..=length {
            lua.get_at(table, position as i32);
            write_value(lua, out, depth);
            out.push(b',');
        }
    } else {
        lua.push_nil();
        while lua.next(table) {
            match lua.kind(-2) {
                // SAFETY: the string is copied before it is popped.
                Type::String => write_string(lua, out, unsafe { lua.check_text(-2) }),
                Type::Number => {
                    out.push(b'"');
                    write_float(lua, out, -2);
                    out.push(b'"');
                }
                _ => refuse(lua, -2, "table key must be a number or string"),
            }
            out.push(b':');
            write_value(lua, out, depth);
            out.push(b',');
        }
    }
    out.pop_if(|last| *last == b',');
    out.push(if length > 0 { b']' } else { b'}' });
}

fn decode(lua: &Lua) -> i32 {
    check_one_argument(lua);
    // SAFETY: the parser pops only what it has pushed, so the argument stays on the stack.
    let text = unsafe { lua.check_text(1) };
    if text.len() >= 2 && text[..2].contains(&0) {
        lua.raise("JSON parser does not support UTF-16 or UTF-32");
    }
    let depth_max = setting(lua, DecodeDepth).min(NESTING_MAX);
    let mut parser = Parser {
        lua,
        text,
        at: 0,
        start: 0,
        depth_max,
        scratch: Vec::new(),
    };
    let token = parser.token();
    parser.value(token, 1);
    parser.expect(Token::End, "the end");
    1
}

#[derive(Clone, Copy, PartialEq)]
enum Token {
    /// One of `{}[],:`.
    Mark(u8),
    /// A value that the scanner has pushed, and the name of its type.
    Scalar(&'static str),
    End,
    Invalid(&'static str),
}

const STRING: Token = Token::Scalar("T_STRING");

struct Parser<'a> {
    lua: &'a Lua,
    text: &'a [u8],
    at: usize,
    /// Where the last token starts, or where it is invalid.
    start: usize,
    depth_max: usize,
    scratch: Vec<u8>,
}

impl Parser<'_> {
    fn unexpected(&self, token: Token, expected: &str) -> ! {
        let found = match token {
            Token::Mark(b'{') => "T_OBJ_BEGIN",
            Token::Mark(b'}') => "T_OBJ_END",
            Token::Mark(b'[') => "T_ARR_BEGIN",
            Token::Mark(b']') => "T_ARR_END",
            Token::Mark(b',') => "T_COMMA",
            Token::Mark(_) => "T_COLON",
            Token::End => "T_END",
            Token::Scalar(name) | Token::Invalid(name) => name,
        };
        self.lua.raise(format!(
            "Expected {expected} but found {found} at character {}",
            self.start + 1
        ))
    }

    fn expect(&mut self, wanted: Token, name: &str) {
        let token = self.token();
        if token != wanted {
            self.unexpected(token, name);
        }
    }

    /// Pushes the value that starts with this token.
    fn value(&mut self, token: Token, depth: usize) {
        let (closing, expected) = match token {
            Token::Scalar(_) => return,
            Token::Mark(b'[') => (Token::Mark(b']'), "comma or array end"),
            Token::Mark(b'{') => (Token::Mark(b'}'), "comma or object end"),
            _ => self.unexpected(token, "value"),
        };
        if depth > self.depth_max {
            self.lua.raise(format!(
                "Found too many nested data structures ({depth}) at character {}",
                self.at
            ));
        }
        self.lua.new_table(0, 0);
        let mut token = self.token();
        for position in (1..).take(if token == closing { 0 } else { usize::MAX }) {
            if closing == Token::Mark(b']') {
                self.value(token, depth + 1);
                self.lua.set_at(-2, position);
            } else {
                if token != STRING {
                    self.unexpected(token, "object key string");
                }
                self.expect(Token::Mark(b':'), "colon");
                token = self.token();
                self.value(token, depth + 1);
                self.lua.raw_set(-3);
            }
            token = match self.token() {
                Token::Mark(b',') => self.token(),
                token if token == closing => return,
                token => self.unexpected(token, expected),
            };
        }
    }

    fn token(&mut self) -> Token {
        let lua = self.lua;
        self.at += self.text[self.at..]
            .iter()
            .take_while(|byte| b" \t\r\n".contains(byte))
            .count();
        lua.spend(1 + (self.at - self.start) / 32);
        self.start = self.at;
        let rest = &self.text[self.at..];
        let (length, token) = match rest.first() {
            None | Some(0) => (0, Token::End),
            Some(&mark @ (b'{' | b'}' | b'[' | b']' | b',' | b':')) => (1, Token::Mark(mark)),
            Some(b'"') => return self.string(),
            _ if rest.starts_with(b"null") => {
                lua.push_null();
                (4, Token::Scalar("T_NULL"))
            }
            Some(&first) if rest.starts_with(b"true") || rest.starts_with(b"false") => {
                lua.push_truth((first == b't').into());
                (4 + usize::from(first == b'f'), Token::Scalar("T_BOOLEAN"))
            }
            _ => self.number(rest),
        };
        self.at += length;
        token
    }

    fn number(&self, rest: &[u8]) -> (usize, Token) {
        let word = &rest[..rest
            .iter()
            .take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(byte))
            .count()];
        let digits = word.strip_prefix(b"-").unwrap_or(word);
        let is_named = digits
            .get(..3)
            .is_some_and(|name| name.eq_ignore_ascii_case(b"inf") || name.eq_ignore_ascii_case(b"nan"));
        let is_extension = is_named || matches!(word, [b'+', ..]) || matches!(digits, [b'0', b'x' | b'X' | b'0'..=b'9', ..]);
        let is_refused = is_extension && setting(self.lua, DecodeInvalid) == 0;
        if !matches!(word, [b'-' | b'0'..=b'9', ..]) && (is_refused || !is_extension) {
            return (0, Token::Invalid("invalid token"));
        }
        let plain = std::str::from_utf8(word).ok().and_then(|word| word.parse().ok());
        let (number, length) = plain.map_or_else(|| read_number(word), |number| (number, word.len()));
        if length == 0 || is_refused {
            return (0, Token::Invalid("invalid number"));
        }
        self.lua.push_number(number);
        (length, Token::Scalar("T_NUMBER"))
    }

    /// The character of the `\u` escape at the position, and the escape's length.
    fn unicode(&self) -> Option<(char, usize)> {
        let unit = |at: usize| {
            let digits = self.text.get(at..at + 6)?.strip_prefix(b"\\u")?;
            digits.iter().try_fold(0, |unit: u16, &digit| {
                Some(unit << 4 | char::from(digit).to_digit(16)? as u16)
            })
        };
        let character = char::decode_utf16([unit(self.at)?].into_iter().chain(unit(self.at + 6)))
            .next()?
            .ok()?;
        Some((character, 6 * character.len_utf16()))
    }

    fn string(&mut self) -> Token {
        self.scratch.clear();
        self.at += 1;
        let problem = loop {
            let rest = &self.text[self.at..];
            let plain = rest.iter().position(|byte| b"\"\\\0".contains(byte)).unwrap_or(rest.len());
            self.scratch.extend_from_slice(&rest[..plain]);
            self.at += plain;
            let (character, length) = match rest[plain..] {
                [b'"', ..] => {
                    self.at += 1;
                    self.lua.push(&self.scratch);
                    return STRING;
                }
                [b'\\', b'u', ..] => match self.unicode() {
                    Some(found) => found,
                    None => break "invalid unicode escape code",
                },
                [b'\\', ref after @ ..] => match b"\"\\/btnfr".iter().position(|letter| after.first() == Some(letter)) {
                    Some(number) => (b"\"\\/\x08\t\n\x0c\r"[number].into(), 2),
                    None => break "invalid escape code",
                },
                _ => break "unexpected end of string",
            };
            self.scratch.extend(character.encode_utf8(&mut [0; 4]).bytes());
            self.at += length;
        };
        self.start = self.at;
        Token::Invalid(problem)
    }
}

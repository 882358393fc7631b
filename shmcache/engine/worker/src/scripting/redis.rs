//! The `redis` table.
#![allow(unsafe_code)]

use super::limits::LOG_LINE_BYTES_MAX;
use super::lua::{write_number, Lua, Native, Type};
use super::{lossy, values};
use crate::owner::Owner;
use protocol::results::error_code;
use protocol::rows::is_command;
use smallvec::SmallVec;

/// A larger reply buffer is freed after its call.
const KEPT_REPLY_BYTES_MAX: usize = 1 << 20;
const NOT_IN_LIBRARY: &str = "this function is not available while a library loads";

const CONSTANTS: [(&str, u8); 9] = [
    ("LOG_DEBUG", 0),
    ("LOG_VERBOSE", 1),
    ("LOG_NOTICE", 2),
    ("LOG_WARNING", 3),
    ("REPL_NONE", 0),
    ("REPL_AOF", 1),
    ("REPL_SLAVE", 2),
    ("REPL_REPLICA", 2),
    ("REPL_ALL", 3),
];

/// The functions that a library cannot use while it loads.
pub const RUNTIME_FUNCTIONS: &[(&str, Native)] = &[
    ("call", |lua| if call(lua) { 1 } else { lua.throw() }),
    ("pcall", |lua| {
        call(lua);
        1
    }),
    ("setresp", set_protocol),
    ("acl_check_cmd", check_command),
    ("set_repl", |_| 0),
    ("replicate_commands", |lua| push_truth(lua, true)),
];

const FUNCTIONS: &[(&str, Native)] = &[
    ("error_reply", error_reply),
    ("status_reply", |lua| {
        lua.wrap_in(if has_one_string(lua) { "ok" } else { "err" });
        1
    }),
    ("sha1hex", |lua| {
        if lua.top() != 1 {
            lua.fail("wrong number of arguments");
        }
        // SAFETY: the argument stays on the stack.
        let text = unsafe { lua.text(1) }.unwrap_or_default();
        lua.spend(text.len() / 16);
        lua.push(super::cache::sha_of(text));
        1
    }),
    ("log", log),
    ("breakpoint", |lua| push_truth(lua, false)),
    ("debug", |_| 0),
];

pub fn open(lua: &Lua) {
    lua.new_table(0, 0);
    let (table, version) = (lua.top(), &lua.context().settings.redis_version);
    lua.define(RUNTIME_FUNCTIONS);
    lua.define(FUNCTIONS);
    for (name, value) in CONSTANTS {
        lua.push_number(value.into());
        lua.set(table, name);
    }
    lua.push(version);
    lua.set(table, "REDIS_VERSION");
    lua.push_number(
        version
            .split('.')
            .fold(0.0, |number, part| number * 256.0 + part.parse().unwrap_or(0.0)),
    );
    lua.set(table, "REDIS_VERSION_NUM");
}

fn push_truth(lua: &Lua, truth: bool) -> i32 {
    lua.push_truth(truth.into());
    1
}

/// The arguments as the words of a command. Numbers become strings in place.
///
/// # Safety
/// The arguments stay on the stack while the result is in use.
unsafe fn words(lua: &Lua) -> Result<SmallVec<&[u8], 8>, String> {
    let (mut words, mut bytes) = (SmallVec::new(), 0);
    for at in 1..=lua.top() {
        match lua.kind(at) {
            Type::String => {}
            Type::Number => {
                let number = lua.number(at);
                if number == number as i64 as f64 && number.abs() < i64::MAX as f64 {
                    lua.push(itoa::Buffer::new().format(number as i64));
                } else {
                    let mut digits = Vec::new();
                    write_number(&mut digits, number, 17);
                    lua.push(digits);
                }
                lua.replace(at);
            }
            _ => return Err("Lua redis lib command arguments must be strings or integers".into()),
        }
        // SAFETY: this loop replaces only later arguments, and the caller keeps them all.
        let word = unsafe { lua.check_text(at) };
        bytes += word.len();
        words.push(word);
    }
    if !lua.allows_output(bytes) {
        return Err("the arguments of one command in a script are over 64 MB plus 8 times its input, or over 512 MB".into());
    }
    if words.is_empty() {
        return Err("Please specify at least one argument for this redis lib call".into());
    }
    Ok(words)
}

/// Runs a command and pushes its reply. False if that is an error.
fn call(lua: &Lua) -> bool {
    // SAFETY: the arguments stay on the stack.
    let args = match unsafe { words(lua) } {
        Ok(args) => args,
        Err(problem) => {
            lua.push(format!("ERR {problem}"));
            lua.wrap_in("err");
            return false;
        }
    };
    let mut reply = lua.context().reply.take();
    let ran = lua.with_session(|session| {
        session.owner.note_script_call(|| lua.is_result_discarded() != 0);
        (
            session.call(&args, &mut reply),
            session.abort.is_some(),
            session.latencies.ended,
        )
    });
    let (shape, is_aborted, ended) = ran.unwrap_or_else(|| lua.fail(NOT_IN_LIBRARY));
    if is_aborted {
        lua.stop();
    }
    lua.check_time_at(ended);
    lua.grant_memory(reply.len());
    values::push_reply(lua, &mut &reply[..], shape);
    let is_done = error_code(&reply).is_none();
    if reply.capacity() <= KEPT_REPLY_BYTES_MAX {
        reply.clear();
        lua.context().reply.set(reply);
    }
    is_done
}

fn check_command(lua: &Lua) -> i32 {
    // SAFETY: the arguments stay on the stack.
    let args = unsafe { words(lua) }.unwrap_or_else(|problem| lua.fail(&problem));
    if !is_command(&args) {
        lua.fail("Invalid command passed to redis.acl_check_cmd()");
    }
    let is_allowed = lua.with_session(|session| session.rights.is_none_or(|rights| rights.denial(&args).is_none()));
    push_truth(lua, is_allowed.unwrap_or_else(|| lua.fail(NOT_IN_LIBRARY)))
}

fn set_protocol(lua: &Lua) -> i32 {
    if lua.top() != 1 {
        lua.fail("redis.setresp() requires one argument.");
    }
    let version = lua.number(1);
    if version != 2.0 && version != 3.0 {
        lua.fail("RESP version must be 2 or 3.");
    }
    lua.with_session(|session| session.is_resp3 = version == 3.0);
    0
}

/// If the arguments are not one string, pushes the error text for that.
fn has_one_string(lua: &Lua) -> bool {
    let is_right = lua.top() == 1 && lua.kind(1) == Type::String;
    if !is_right {
        lua.push("ERR wrong number or type of arguments");
    }
    is_right
}

fn error_reply(lua: &Lua) -> i32 {
    if has_one_string(lua) {
        // SAFETY: the text is copied before `wrap_in` changes the stack.
        let text = unsafe { lua.check_text(1) };
        let text = text.strip_prefix(b"-").unwrap_or(text);
        let end = text
            .iter()
            .rposition(|byte| !b"\r\n".contains(byte))
            .map_or(0, |last| last + 1);
        lua.push([if text.contains(&b' ') { &b""[..] } else { b"ERR " }, &text[..end]].concat());
    }
    lua.wrap_in("err");
    1
}

fn log(lua: &Lua) -> i32 {
    if lua.top() < 2 {
        lua.fail("redis.log() requires two arguments or more.");
    } else if lua.kind(1) != Type::Number {
        lua.fail("First argument must be a number (log level).");
    } else if !(0.0..=3.0).contains(&lua.number(1)) {
        lua.fail("Invalid debug level.");
    }
    lua.check_time();
    // A log line cannot be taken back.
    lua.verify_with(Owner::confirm_guesses);
    let parts = (2..=lua.top())
        // SAFETY: the arguments stay on the stack.
        .filter_map(|at| unsafe { lua.text(at) })
        .flat_map(|part| b" ".iter().chain(part));
    let line: Vec<u8> = parts.skip(1).take(LOG_LINE_BYTES_MAX).copied().collect();
    lua.context().settings.host.log(lua.number(1) as u8, "script", &lossy(&line));
    0
}

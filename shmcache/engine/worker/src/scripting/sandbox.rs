//! The globals that scripts see.
//!
//! Scripts reach each library through an empty proxy table that refuses writes. LuaJIT's own globals stay out of reach.
#![allow(unsafe_code)]

use super::lua::{upvalue, Lua, Native, Type, ALL_RESULTS, GLOBALS, REGISTRY};
use super::stdlib::{cjson, cmsgpack, strings, structs};
use super::{dialect, redis};

/// Registry slots.
#[derive(Clone, Copy)]
pub enum Slot {
    /// Proxy to real table.
    Proxies = 1,
    /// Library function to name.
    Names,
    /// The real table behind `Environment`.
    Globals,
    Environment,
    LibraryEnvironment,
    /// The real `redis` tables of scripts and of libraries.
    Redis,
    LibraryRedis,
    /// Compiled scripts and registered functions, by number.
    Scripts,
    Functions,
    /// Calls a script, so that a caller's frame remains after a tail call.
    Entry,
    Running,
}

const READ_ONLY: &str = "Attempt to modify a readonly table";
pub const ENTRY_NAME: &str = "=(entry)";
/// Lua compares the elements of shorter tables itself. Some orders take quadratic time.
const SORTED_UNTIMED_MAX: usize = 1_000;

impl Lua {
    #[inline]
    pub fn push_slot(&self, slot: Slot) {
        self.get_at(REGISTRY, slot as i32);
    }

    #[inline]
    pub fn set_slot(&self, slot: Slot) {
        self.set_at(REGISTRY, slot as i32);
    }

    /// Adds functions to the table on top. Each gets the value that it replaces, or nil, as upvalue 1.
    pub fn define(&self, functions: &[(&str, Native)]) {
        let table = self.top();
        for &(name, function) in functions {
            self.get(table, name);
            self.push_function(function, 1);
            self.set(table, name);
        }
    }

    /// Pushes the real table if the value is a proxy.
    pub fn push_real(&self, at: i32) -> bool {
        if self.push_metatable(at) == 0 {
            return false;
        }
        self.pop(1);
        self.push_copy(at);
        self.push_slot(Slot::Proxies);
        self.insert(-2);
        self.raw_get(-2);
        self.replace(-2);
        self.kind(-1) == Type::Table || {
            self.pop(1);
            false
        }
    }

    /// Raises `{err = "ERR text"}`, which gets no position prefix.
    pub fn fail(&self, text: &str) -> ! {
        self.push(format!("ERR {text}"));
        self.wrap_in("err");
        self.throw()
    }
}

/// Replaces the table on top by a read-only proxy.
fn protect(lua: &Lua) {
    let real = lua.top();
    lua.push_slot(Slot::Names);
    lua.push_nil();
    while lua.next(real) {
        if lua.kind(-1) == Type::Function {
            lua.push_copy(-2);
            lua.raw_set(real + 1);
        } else {
            lua.pop(1);
        }
    }
    lua.new_table(0, 0);
    lua.push_copy(real);
    lua.wrap_in("__index");
    lua.define(&[("__newindex", |lua| lua.raise(READ_ONLY))]);
    lua.push_truth(0);
    lua.set(real + 3, "__metatable");
    lua.set_metatable(real + 2);
    lua.push_slot(Slot::Proxies);
    lua.push_copy(real + 2);
    lua.push_copy(real);
    lua.raw_set(-3);
    lua.pop(1);
    lua.replace(real);
    lua.set_top(real);
}

/// Pushes a table with the named members of one of LuaJIT's libraries.
fn select(lua: &Lua, library: &str, names: &str) {
    lua.new_table(0, 0);
    let table = lua.top();
    lua.get(GLOBALS, library);
    for name in names.split(' ') {
        lua.get(table + 1, name);
        lua.set(table, name);
    }
    lua.pop(1);
}

fn push_shallow_copy(lua: &Lua, table: i32) {
    lua.new_table(0, 0);
    lua.push_nil();
    while lua.next(table) {
        lua.push_copy(-2);
        lua.insert(-2);
        lua.raw_set(-4);
    }
}

/// Makes reading a missing member of the table on top an error.
pub fn refuse_missing(lua: &Lua) {
    lua.new_table(0, 1);
    lua.define(&[("__index", |lua| {
        // SAFETY: the argument stays on the stack.
        let name = unsafe { lua.text(2) }.unwrap_or(lua.kind_name(2).as_bytes());
        lua.raise([b"Script attempted to access nonexistent global variable '", name, b"'"].concat())
    })]);
    lua.set_metatable(-2);
}

/// Completes the globals at index 1 with the `redis` table on top, and stores their proxy.
fn finish_environment(lua: &Lua, redis: Slot, environment: Slot) {
    lua.push_copy(-1);
    lua.set_slot(redis);
    protect(lua);
    lua.push_copy(-1);
    lua.set(1, "redis");
    lua.set(1, "server");
    lua.push_copy(1);
    refuse_missing(lua);
    protect(lua);
    lua.push_copy(-1);
    lua.set(1, "_G");
    lua.set_slot(environment);
}

pub fn install(lua: &Lua) {
    for slot in [Slot::Proxies, Slot::Names, Slot::Scripts, Slot::Functions] {
        lua.new_table(0, 0);
        lua.set_slot(slot);
    }
    lua.load(b"return function(f, ...) return (f(...)) end", ENTRY_NAME.as_bytes());
    lua.call(0, 1);
    lua.set_slot(Slot::Entry);

    select(
        lua,
        "_G",
        "_VERSION assert collectgarbage error gcinfo getmetatable ipairs rawequal rawset select tonumber tostring type unpack",
    );
    lua.define(BASE);
    lua.get(GLOBALS, "next");
    lua.get(1, "next");
    lua.push_function(pairs, 2);
    lua.set(1, "pairs");
    let add = |name: &str| {
        protect(lua);
        lua.set(1, name);
    };

    select(lua, "string", "char format len lower rep reverse upper");
    lua.define(strings::FUNCTIONS);
    lua.define(&[("format", Lua::forward), ("rep", timed)]);
    lua.push("");
    lua.push_metatable(3);
    lua.push_copy(2);
    lua.set(4, "__index");
    lua.push_copy(2);
    add("string");
    lua.get(1, "string");
    lua.wrap_in("__index");
    protect(lua);
    lua.set(4, "__metatable");
    lua.set_top(1);

    select(lua, "table", "concat foreach foreachi getn insert maxn sort");
    lua.define(&[
        ("concat", timed),
        ("insert", insert),
        ("remove", remove),
        ("sort", sort),
        ("setn", |lua| lua.raise("'setn' is obsolete")),
    ]);
    add("table");
    select(lua, "math", MATH);
    lua.get(2, "fmod");
    lua.set(2, "mod");
    lua.define(&[("random", random), ("randomseed", seed)]);
    add("math");
    select(lua, "coroutine", "create resume running status");
    lua.define(&[("resume", resume), ("yield", yield_values)]);
    lua.get(2, "create");
    lua.get(2, "resume");
    lua.push_function(wrap, 2);
    lua.set(2, "wrap");
    add("coroutine");
    select(
        lua,
        "bit",
        "arshift band bnot bor bswap bxor lshift rol ror rshift tobit tohex",
    );
    lua.define(&[("tohex", |lua| {
        // LuaJIT pads beyond eight digits.
        lua.set_top(2);
        lua.push_number(lua.optional_number(2, 8.0).clamp(-8.0, 8.0));
        lua.replace(2);
        lua.forward()
    })]);
    add("bit");
    select(lua, "os", "clock");
    add("os");
    for (name, open) in [
        ("cjson", cjson::open as Native),
        ("cmsgpack", cmsgpack::open),
        ("struct", structs::open),
    ] {
        open(lua);
        add(name);
    }

    redis::open(lua);
    push_shallow_copy(lua, 2);
    lua.insert(2);
    finish_environment(lua, Slot::Redis, Slot::Environment);
    push_shallow_copy(lua, 1);
    lua.push_copy(1);
    lua.set_slot(Slot::Globals);
    lua.replace(1);
    lua.define(&[("register_function", super::library::register)]);
    finish_environment(lua, Slot::LibraryRedis, Slot::LibraryEnvironment);
}

const MATH: &str =
    "abs acos asin atan atan2 ceil cos cosh deg exp floor fmod frexp huge ldexp log log10 max min modf pi pow rad sin sinh sqrt tan tanh";

const BASE: &[(&str, Native)] = &[
    ("pcall", |lua| {
        lua.check_any(1);
        let status = lua.try_call(lua.top() - 1, ALL_RESULTS, 0);
        if status != 0 && lua.kind(1) == Type::Table {
            // As in Redis, a command's error arrives as its text. xpcall and redis.pcall get the table.
            match lua.get(1, "err") {
                Type::String | Type::Number => lua.replace(1),
                _ => lua.pop(1),
            }
        }
        caught(lua, status, 0)
    }),
    ("xpcall", |lua| {
        lua.check_any(2);
        lua.set_top(2);
        lua.push_function(call_handler, 1);
        lua.insert(1);
        caught(lua, lua.try_call(0, ALL_RESULTS, 1), 1)
    }),
    // LuaJIT's own jumps to `__tostring`. If that is tostring again, the loop never reaches the hook.
    ("tostring", |lua| {
        lua.check_any(1);
        lua.set_top(1);
        if !lua.make_string(1) {
            lua.push_copy(upvalue(1));
            lua.insert(1);
            lua.call(1, 1);
        }
        1
    }),
    ("collectgarbage", |lua| {
        if !lua.equals(1, "count") {
            lua.set_top(0);
        }
        timed(lua)
    }),
    ("setmetatable", |lua| {
        check_writable(lua);
        if !matches!(lua.kind(2), Type::Nil | Type::Table) {
            lua.bad_argument(2, "nil or table expected");
        }
        if lua.push_metatable(1) != 0 && lua.get(lua.top(), "__metatable") != Type::Nil {
            lua.raise("cannot change a protected metatable");
        }
        lua.set_top(2);
        lua.set_metatable(1)
    }),
    ("rawset", |lua| {
        check_writable(lua);
        lua.forward()
    }),
    ("rawget", |lua| {
        lua.check_any(2);
        unwrap_proxy(lua);
        lua.raw_get(1);
        1
    }),
    ("next", |lua| {
        unwrap_proxy(lua);
        if lua.next(1) {
            return 2;
        }
        lua.push_nil();
        1
    }),
    ("loadstring", |lua| {
        // SAFETY: the arguments stay on the stack.
        let (text, name) = unsafe { (lua.check_text(1), lua.text(2)) };
        load_chunk(lua, text, name.unwrap_or(text))
    }),
    ("load", |lua| {
        lua.check(1, Type::Function);
        lua.set_top(2);
        let mut text = strings::Buffer::new(lua, 0);
        loop {
            lua.push_copy(1);
            lua.call(0, 1);
            // SAFETY: the string is copied before it is popped.
            match unsafe { lua.text(3) } {
                // SAFETY: the argument stays on the stack.
                None | Some([]) => return load_chunk(lua, &text.bytes, unsafe { lua.text(2) }.unwrap_or(b"=(load)")),
                Some(piece) => text.add(piece),
            }
            lua.pop(1);
        }
    }),
];

/// Pushes a compiled chunk with its environment, or else the error message.
pub fn compile(lua: &Lua, text: &[u8], name: &[u8], environment: Slot) -> bool {
    let is_compiled = lua.load(&dialect::rewrite(text), name);
    if is_compiled {
        lua.push_slot(environment);
        lua.set_environment(-2);
    }
    is_compiled
}

fn load_chunk(lua: &Lua, text: &[u8], name: &[u8]) -> i32 {
    lua.check_time();
    if compile(lua, text, name, Slot::Environment) {
        return 1;
    }
    lua.push_nil();
    lua.insert(-2);
    2
}

fn timed(lua: &Lua) -> i32 {
    lua.check_time();
    lua.forward()
}

/// The results of pcall, which lie above `below` values.
fn caught(lua: &Lua, status: i32, below: i32) -> i32 {
    if lua.context().timer.is_stopped.get() {
        lua.stop();
    }
    lua.push_truth((status == 0).into());
    lua.insert(below + 1);
    lua.top() - below
}

/// The handler of an error from the hook runs inside the hook, without a time limit. So it must not be the script's.
fn call_handler(lua: &Lua) -> i32 {
    if !lua.context().timer.is_stopped.get() {
        lua.push_copy(upvalue(1));
        lua.insert(1);
        lua.call(1, 1);
    }
    1
}

fn check_writable(lua: &Lua) {
    lua.check(1, Type::Table);
    if lua.push_real(1) {
        lua.fail(READ_ONLY);
    }
}

/// Leaves the real table and one more argument on the stack.
fn unwrap_proxy(lua: &Lua) {
    lua.check(1, Type::Table);
    lua.set_top(2);
    if lua.push_real(1) {
        lua.replace(1);
    }
}

/// Ordinary tables get LuaJIT's `next`, for which it has a faster loop.
fn pairs(lua: &Lua) -> i32 {
    lua.check(1, Type::Table);
    lua.push_copy(upvalue(if lua.push_real(1) { 2 } else { 1 }));
    lua.push_copy(1);
    lua.push_nil();
    3
}

fn insert(lua: &Lua) -> i32 {
    check_writable(lua);
    if lua.top() != 3 {
        return lua.forward();
    }
    // All positions from there on move, also billions of empty ones below 1.
    let at = lua.check_integer(2) as i32;
    for position in (at..=lua.length(1) as i32).rev() {
        lua.spend(1);
        lua.get_at(1, position);
        lua.set_at(1, position + 1);
    }
    lua.set_at(1, at);
    0
}

/// LuaJIT's own compares a fractional position before it cuts it.
fn remove(lua: &Lua) -> i32 {
    lua.check(1, Type::Table);
    let last = lua.length(1) as i32;
    let at = lua.optional_integer(2, last as isize) as i32;
    if !(1..=last).contains(&at) {
        return 0;
    }
    lua.spend((last - at) as usize);
    lua.get_at(1, at);
    for position in at..last {
        lua.get_at(1, position + 1);
        lua.set_at(1, position);
    }
    lua.push_nil();
    lua.set_at(1, last);
    1
}

fn sort(lua: &Lua) -> i32 {
    check_writable(lua);
    lua.set_top(2);
    lua.spend(lua.length(1));
    if lua.kind(2) == Type::Nil && lua.length(1) > SORTED_UNTIMED_MAX {
        let is_less = |lua: &Lua| {
            lua.spend(1);
            lua.push_truth(lua.is_less(1, 2));
            1
        };
        lua.push_function(is_less, 0);
        lua.replace(2);
    }
    lua.forward()
}

fn seed(lua: &Lua) -> i32 {
    lua.context().random.set(Some((lua.check_integer(1) as u64) << 16 | 0x330e));
    0
}

/// POSIX's lrand48, as in Redis. A script that sets no seed gets a random one.
fn random(lua: &Lua) -> i32 {
    let state = lua
        .context()
        .random
        .get()
        .unwrap_or_else(|| std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), 0));
    let state = state.wrapping_mul(0x5_deec_e66d).wrapping_add(11) & ((1 << 48) - 1);
    lua.context().random.set(Some(state));
    let fraction = ((state >> 17) % i32::MAX as u64) as f64 / f64::from(i32::MAX);
    let bound = |at| f64::from(lua.check_integer(at) as i32);
    let (low, high) = match lua.top() {
        0 => {
            lua.push_number(fraction);
            return 1;
        }
        1 => (1.0, bound(1)),
        2 => (bound(1), bound(2)),
        _ => lua.raise("wrong number of arguments"),
    };
    if low > high {
        lua.bad_argument(lua.top(), "interval is empty");
    }
    lua.push_number((fraction * (high - low + 1.0)).floor() + low);
    1
}

/// Wrapped because each nested coroutine takes native stack.
fn resume(lua: &Lua) -> i32 {
    lua.push_copy(upvalue(1));
    lua.insert(1);
    lua.call(lua.top() - 1, ALL_RESULTS);
    lua.top()
}

fn wrap(lua: &Lua) -> i32 {
    lua.check(1, Type::Function);
    lua.push_copy(upvalue(2));
    lua.push_copy(upvalue(1));
    lua.push_copy(1);
    lua.call(1, 1);
    let step = |lua: &Lua| {
        lua.push_copy(upvalue(2));
        lua.insert(1);
        let results = resume(lua);
        if lua.truth(1) == 0 {
            lua.throw();
        }
        results - 1
    };
    lua.push_function(step, 2);
    1
}

fn yield_values(lua: &Lua) -> i32 {
    if lua.can_yield() == 0 {
        lua.push("attempt to yield across metamethod/C-call boundary");
        lua.throw();
    }
    lua.yield_values(lua.top())
}

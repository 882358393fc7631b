//! Runs the code of a function library, which registers its functions.
#![allow(unsafe_code)]

use super::lua::{Lua, Type};
use super::runtime::{enter, Interrupted, Program, Runtime};
use super::sandbox::Slot;
use super::shebang::{Flags, BAD_NAME, FLAG_NAMES};
use super::{lossy, redis, sandbox, shebang};
use protocol::Fail;
use std::time::Instant;

pub struct Function {
    pub program: Program,
    pub description: Vec<u8>,
    pub flags: Vec<&'static str>,
}

/// redis.register_function.
pub fn register(lua: &Lua) -> i32 {
    let context = lua.context();
    let require = |is_met: bool, problem: &str| {
        if !is_met {
            lua.fail(problem);
        }
    };
    require(
        lua.with_session(|_| ()).is_none(),
        "redis.register_function can only be called on FUNCTION LOAD command",
    );
    require(
        matches!(lua.top(), 1 | 2),
        "wrong number of arguments to redis.register_function",
    );
    if lua.top() == 2 {
        require(
            lua.kind(1) == Type::String,
            "first argument to redis.register_function must be a string",
        );
        require(
            lua.kind(2) == Type::Function,
            "second argument to redis.register_function must be a function",
        );
        lua.push_nil();
        lua.insert(1);
    } else {
        let problem = "calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).";
        require(lua.kind(1) == Type::Table, problem);
        let fields = ["function_name", "callback", "description", "flags"];
        lua.push_nil();
        while lua.next(1) {
            lua.pop(1);
            require(
                fields.iter().any(|field| lua.equals(2, field)),
                "unknown argument given to redis.register_function",
            );
        }
        let [name, callback, description, flags] = fields.map(|field| lua.get(1, field));
        require(name != Type::Nil, "redis.register_function must get a function name argument");
        require(callback != Type::Nil, "redis.register_function must get a callback argument");
        require(
            matches!(description, Type::Nil | Type::String),
            "description argument given to redis.register_function must be a string",
        );
        require(
            matches!(flags, Type::Nil | Type::Table),
            "flags argument to redis.register_function must be a table representing function flags",
        );
        require(
            name == Type::String,
            "function_name argument given to redis.register_function must be a string",
        );
        require(
            callback == Type::Function,
            "callback argument given to redis.register_function must be a function",
        );
    }
    // The stack now holds name, callback, description and flags from index 2 on.
    lua.set_top(5);
    let mut flags = Vec::new();
    lua.push_nil();
    while lua.kind(5) == Type::Table && lua.next(5) {
        let flag = FLAG_NAMES.into_iter().find(|flag| lua.equals(-1, flag));
        let flag = flag.unwrap_or_else(|| lua.fail("unknown flag given"));
        flags.extend((!flags.contains(&flag)).then_some(flag));
        lua.pop(1);
    }
    // SAFETY: the first five values stay on the stack.
    let (name, description) = unsafe { (lua.check_text(2), lua.string(4).unwrap_or_default()) };
    require(shebang::is_name(name), BAD_NAME);
    let mut registered = context.registered.borrow_mut();
    let registered = registered.get_or_insert_default();
    lua.spend(registered.len());
    require(
        registered.iter().all(|known| known.program.name.as_bytes() != name),
        "Function already exists in the library",
    );
    lua.check_size(
        registered
            .iter()
            .map(|known| known.program.name.len() + known.description.len())
            .sum(),
    );
    let number = context.last_function.get() + 1;
    context.last_function.set(number);
    lua.push_slot(Slot::Functions);
    lua.push_copy(3);
    lua.set_at(-2, number);
    let program = Program {
        name: lossy(name).into(),
        is_function: true,
        is_confined: false,
        may_push: true,
        number,
        flags: Some(Flags::of(&flags)),
    };
    registered.push(Function {
        program,
        description: description.to_vec(),
        flags,
    });
    0
}

/// Runs the code of a library, and returns the functions that it registers.
pub fn run(runtime: &mut Runtime, code: &[u8]) -> Result<Vec<Function>, Fail> {
    let ran = runtime.with(None, |lua| {
        if !sandbox::compile(lua, code, b"@user_function", Slot::LibraryEnvironment) {
            return Err(Fail::err(format!(
                "Error compiling function: {}",
                lua.copy_string(-1).unwrap_or_default()
            )));
        }
        lua.push_slot(Slot::LibraryRedis);
        for (name, _) in redis::RUNTIME_FUNCTIONS {
            lua.push_nil();
            lua.set(2, name);
        }
        sandbox::refuse_missing(lua);
        lua.pop(1);
        enter(lua, 0, Instant::now());
        Ok(())
    });
    let functions = runtime.with(None, |lua| {
        lua.push_slot(Slot::LibraryRedis);
        lua.push_nil();
        lua.set_metatable(1);
        lua.define(redis::RUNTIME_FUNCTIONS);
        lua.context().registered.take()
    })?;
    match ran {
        Err(Interrupted::Stopped) => Err(Fail::err("FUNCTION LOAD timeout")),
        Err(Interrupted::Error(text, _)) => Err(Fail::err(format!(
            "Error registering functions: {}",
            text.replacen("ERR ERR", "ERR", 1)
        ))),
        Ok(compiled) => compiled.and(functions.ok_or(Fail::err("No functions registered"))),
    }
}

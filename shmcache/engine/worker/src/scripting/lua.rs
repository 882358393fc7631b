//! The Lua C API as far as scripts need it.
//!
//! A `Lua` exists only inside a protected call, so every method may raise a Lua error. LuaJIT raises errors with the system's
//! unwinder (`build.rs`), which runs the destructors of the Rust frames in between. A Rust panic that reaches Lua aborts the
//! process. Pushing a value grows the stack as needed.
//!
//! The methods that borrow a string are `unsafe`, because Lua may free it once it has left the stack. LuaJIT also trusts that
//! an index is valid, and that raw access finds a table. Types do not check that; builds with debug assertions do.
#![allow(unsafe_code)]

use super::calls::Session;
use super::limits::{MEMORY_BYTES_MAX, MEMORY_BYTES_MIN, MEMORY_PER_INPUT_BYTE, NATIVE_STACK_BYTES_MAX, OUTPUT_BYTES_MAX};
use super::Context;
use std::cell::Cell;
use std::ffi::{c_char, c_int, c_void, CStr};
use std::ptr::{null_mut, NonNull};

type State = *mut c_void;
type CFunction = unsafe extern "C-unwind" fn(State) -> c_int;
type Alloc = unsafe extern "C" fn(*mut c_void, *mut c_void, usize, usize) -> *mut c_void;
/// A function for scripts. It returns the number of its results.
pub type Native = fn(&Lua) -> i32;

pub const REGISTRY: i32 = -10_000;
pub const GLOBALS: i32 = -10_002;
pub const ALL_RESULTS: i32 = -1;
pub const NO_MEMORY: &str = "not enough memory";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Type {
    None,
    Nil,
    Boolean,
    /// The only userdata that scripts can see: `cjson.null`.
    Null,
    Number,
    String,
    Table,
    Function,
    Thread,
}

/// `lua_Debug`.
#[repr(C)]
struct Activation {
    event: c_int,
    names: [*const c_char; 3],
    source: *const c_char,
    line: c_int,
    others: [c_int; 3],
    short_source: [c_char; 60],
    frame: c_int,
}

unsafe extern "C-unwind" {
    fn luaL_newstate() -> State;
    fn luaL_openlibs(state: State);
    fn lua_close(state: State);
    fn lua_getallocf(state: State, data: *mut *mut c_void) -> Alloc;
    fn lua_setallocf(state: State, alloc: Alloc, data: *mut c_void);
    fn lua_sethook(state: State, hook: unsafe extern "C-unwind" fn(State, *mut Activation), mask: c_int, count: c_int) -> c_int;
    fn lua_getstack(state: State, level: c_int, found: *mut Activation) -> c_int;
    fn lua_getinfo(state: State, what: *const c_char, found: *mut Activation) -> c_int;
    fn lua_settop(state: State, top: c_int);
    fn lua_type(state: State, at: c_int) -> c_int;
    fn lua_tolstring(state: State, at: c_int, length: *mut usize) -> *const u8;
    fn luaL_checklstring(state: State, at: c_int, length: *mut usize) -> *const u8;
    fn lua_tocfunction(state: State, at: c_int) -> Option<CFunction>;
    fn lua_touserdata(state: State, at: c_int) -> *mut c_void;
    fn lua_newuserdata(state: State, bytes: usize) -> *mut c_void;
    fn lua_pushlstring(state: State, text: *const u8, length: usize);
    fn lua_pushlightuserdata(state: State, pointer: *mut c_void);
    fn lua_pushcclosure(state: State, function: CFunction, upvalues: c_int);
    fn luaL_loadbufferx(state: State, text: *const u8, length: usize, name: *const c_char, mode: *const c_char) -> c_int;
    fn luaL_argerror(state: State, at: c_int, text: *const c_char) -> !;
    fn lua_error(state: State) -> !;
}

/// Declares C functions that take only numbers, each with a method that calls it. A precondition follows `where`.
macro_rules! methods {
    ($(
        $(#[$doc:meta])* $method:ident = $function:ident($($name:ident: $kind:ty),*) $(-> $result:ty)?
        $(where $($check:ident($value:expr)),+)?;
    )*) => {
        unsafe extern "C-unwind" { $(fn $function(state: State, $($name: $kind),*) $(-> $result)?;)* }
        impl Lua {$(
            $(#[$doc])*
            #[inline]
            pub fn $method(&self, $($name: $kind),*) $(-> $result)? {
                $($(debug_assert!(self.$check($value));)+)?
                // SAFETY: the state is live and inside a protected call, and the caller meets the precondition.
                unsafe { $function(self.0, $($name),*) }
            }
        )*}
    };
}

methods! {
    top = lua_gettop() -> i32;
    push_copy = lua_pushvalue(at: i32) where exists(at);
    insert = lua_insert(at: i32) where exists(at);
    replace = lua_replace(at: i32) where exists(at), holds(1);
    has_room = lua_checkstack(values: i32) -> i32;
    push_nil = lua_pushnil();
    push_number = lua_pushnumber(number: f64);
    push_truth = lua_pushboolean(truth: i32);
    new_table = lua_createtable(elements: i32, fields: i32);
    number = lua_tonumber(at: i32) -> f64 where is_index(at);
    truth = lua_toboolean(at: i32) -> i32 where is_index(at);
    length = lua_objlen(at: i32) -> usize where is_index(at);
    is_same = lua_rawequal(left: i32, right: i32) -> i32 where exists(left), exists(right);
    is_less = lua_lessthan(left: i32, right: i32) -> i32 where exists(left), exists(right);
    check_number = luaL_checknumber(at: i32) -> f64;
    optional_number = luaL_optnumber(at: i32, default: f64) -> f64;
    /// C's conversion, as in Lua 5.1: beyond 64 bits the result depends on the CPU. Lua's `int` arguments are this `as i32`.
    check_integer = luaL_checkinteger(at: i32) -> isize;
    optional_integer = luaL_optinteger(at: i32, default: isize) -> isize;
    check_any = luaL_checkany(at: i32);
    check_kind = luaL_checktype(at: i32, kind: i32);
    /// Replaces the key on top by its value, with metamethods.
    index = lua_gettable(table: i32) where exists(table), holds(1);
    raw_get = lua_rawget(table: i32) where is_table(table), holds(1);
    raw_set = lua_rawset(table: i32) where is_table(table), holds(2);
    get_at = lua_rawgeti(table: i32, position: i32) where is_table(table);
    set_at = lua_rawseti(table: i32, position: i32) where is_table(table), holds(1);
    raw_next = lua_next(table: i32) -> i32 where is_table(table), holds(1);
    push_metatable = lua_getmetatable(at: i32) -> i32 where is_index(at);
    set_metatable = lua_setmetatable(at: i32) -> i32 where is_table(at), is_table_or_nil(-1);
    set_environment = lua_setfenv(at: i32) -> i32 where exists(at), is_table(-1);
    concat = lua_concat(values: i32) where holds(values);
    push_position = luaL_where(level: i32);
    call = lua_call(arguments: i32, results: i32) where holds(arguments + 1);
    /// Returns 0 on success. `is_result_discarded` assumes that a function for scripts only passes the results on, as pcall does.
    try_call = lua_pcall(arguments: i32, results: i32, handler: i32) -> i32 where holds(arguments + 1);
    /// Whether the script cannot see the running function's first result (`luajit/discarded_results.h`).
    is_result_discarded = shmcache_is_result_discarded() -> i32;
    can_yield = lua_isyieldable() -> i32;
    yield_values = lua_yield(values: i32) -> i32 where holds(values);
    collect = lua_gc(what: i32, data: i32) -> i32;
}

/// The preconditions of the C API.
impl Lua {
    #[inline]
    fn holds(&self, values: i32) -> bool {
        0 <= values && values <= self.top()
    }

    /// An index above the top is valid, and has no value.
    fn is_index(&self, at: i32) -> bool {
        at > 0 || at <= REGISTRY || at < 0 && self.holds(-at)
    }

    fn exists(&self, at: i32) -> bool {
        self.kind(at) != Type::None
    }

    fn is_table(&self, at: i32) -> bool {
        self.kind(at) == Type::Table
    }

    fn is_table_or_nil(&self, at: i32) -> bool {
        matches!(self.kind(at), Type::Table | Type::Nil)
    }
}

/// What callbacks find through the allocator's data pointer.
struct Shared {
    context: Context,
    allocator: (Alloc, *mut c_void),
    used_bytes: Cell<usize>,
    bytes_max: Cell<usize>,
    /// The running script's part of `bytes_max`.
    granted_bytes: Cell<usize>,
    stack_begin: Cell<usize>,
    work: Cell<*mut c_void>,
    session: Cell<*mut c_void>,
}

unsafe extern "C" fn allocate(data: *mut c_void, block: *mut c_void, old: usize, new: usize) -> *mut c_void {
    // SAFETY: `data` is the `Shared` that outlives the state, and the block comes from the wrapped allocator.
    unsafe {
        let shared = &*data.cast::<Shared>();
        let used = shared.used_bytes.get().wrapping_sub(old).wrapping_add(new);
        if new > old && used > shared.bytes_max.get() {
            return null_mut();
        }
        let block = shared.allocator.0(shared.allocator.1, block, old, new);
        if new == 0 || !block.is_null() {
            shared.used_bytes.set(used);
        }
        block
    }
}

unsafe extern "C-unwind" fn hook(state: State, _: *mut Activation) {
    super::timer::on_hook(&Lua(state));
}

fn stack_address() -> usize {
    let local = 0u8;
    std::hint::black_box(&raw const local) as usize
}

/// Runs the `Native` in the first upvalue. LuaJIT does not limit the native stack, so this does.
unsafe extern "C-unwind" fn call_native(state: State) -> c_int {
    let lua = Lua(state);
    if lua.shared().stack_begin.get().saturating_sub(stack_address()) > NATIVE_STACK_BYTES_MAX {
        lua.raise("C stack overflow");
    }
    // SAFETY: `push_function` has stored a `Native` there, and scripts cannot reach upvalues.
    unsafe { lua_touserdata(state, GLOBALS - 1).cast::<Native>().read()(&lua) }
}

fn call_work(lua: &Lua) -> i32 {
    // SAFETY: `Vm::protect` has just stored a pointer to its closure, and scripts cannot reach this function.
    unsafe { (*lua.shared().work.get().cast::<&mut dyn FnMut(&Lua)>())(lua) };
    0
}

/// One Lua state. Its stack always holds the error handler and `call_work`.
pub struct Vm(State, NonNull<Shared>);

// SAFETY: the state belongs to no thread, and only `&mut self` methods use it.
unsafe impl Send for Vm {}
// SAFETY: as above.
unsafe impl Sync for Vm {}

impl Vm {
    /// A state with all standard libraries in `GLOBALS`. `handler` sees errors before the stack unwinds.
    pub fn new(context: Context, handler: Native) -> Option<Vm> {
        // SAFETY: `Drop` frees `Shared` after the state. No memory limit applies yet, so these calls raise no errors.
        unsafe {
            let state = NonNull::new(luaL_newstate())?.as_ptr();
            let mut data = null_mut();
            let allocator = (lua_getallocf(state, &mut data), data);
            let lua = Lua(state);
            let shared = NonNull::from(Box::leak(Box::new(Shared {
                context,
                allocator,
                used_bytes: Cell::new(lua.collect(3, 0) as usize * 1024 + 1024),
                bytes_max: Cell::new(usize::MAX),
                granted_bytes: Cell::new(0),
                stack_begin: Cell::new(0),
                work: Cell::new(null_mut()),
                session: Cell::new(null_mut()),
            })));
            lua_setallocf(state, allocate, shared.as_ptr().cast());
            luaL_openlibs(state);
            lua.set_top(0);
            lua.push_function(handler, 0);
            lua.push_function(call_work, 0);
            Some(Vm(state, shared))
        }
    }

    fn shared(&mut self) -> &Shared {
        // SAFETY: it lives as long as `self`.
        unsafe { self.1.as_ref() }
    }

    pub fn context(&mut self) -> &Context {
        &self.shared().context
    }

    pub fn used_bytes(&mut self) -> usize {
        self.shared().used_bytes.get()
    }

    /// Runs `work` with an empty stack and the memory limit. An error is the text of the Lua error.
    pub fn protect<T>(&mut self, session: Option<&mut Session>, work: impl FnOnce(&Lua) -> T) -> Result<T, String> {
        let (mut work, mut result) = (Some(work), None);
        let mut once: &mut dyn FnMut(&Lua) = &mut |lua| result = work.take().map(|work| work(lua));
        let lua = Lua(self.0);
        let shared = self.shared();
        shared.work.set((&raw mut once).cast());
        shared
            .session
            .set(session.map_or(null_mut(), |session| std::ptr::from_mut(session).cast()));
        shared.stack_begin.set(stack_address());
        lua.push_copy(2);
        shared.bytes_max.set(shared.used_bytes.get() + MEMORY_BYTES_MIN);
        shared.granted_bytes.set(MEMORY_BYTES_MIN);
        lua.try_call(0, 0, 1);
        shared.bytes_max.set(usize::MAX);
        shared.session.set(null_mut());
        result.ok_or_else(|| {
            let text = lua.copy_string(-1).unwrap_or_else(|| "unknown error".into());
            lua.set_top(2);
            text
        })
    }
}

impl Drop for Vm {
    fn drop(&mut self) {
        let (allocator, data) = self.shared().allocator;
        // SAFETY: nothing uses the state afterwards. LuaJIT unmaps its heap only if it finds its own allocator.
        unsafe {
            lua_setallocf(self.0, allocator, data);
            lua_close(self.0);
            drop(Box::from_raw(self.1.as_ptr()));
        }
    }
}

/// The stack of the running native function.
pub struct Lua(State);

/// The index of a function's upvalue, counted from 1.
pub const fn upvalue(number: i32) -> i32 {
    GLOBALS - 1 - number
}

impl Lua {
    #[inline]
    fn shared(&self) -> &Shared {
        let mut data = null_mut();
        // SAFETY: `Vm::new` has set the allocator's data, which outlives the state.
        unsafe {
            lua_getallocf(self.0, &mut data);
            &*data.cast()
        }
    }

    #[inline]
    pub fn context(&self) -> &Context {
        &self.shared().context
    }

    /// Lends the session of the running script. None while a library loads.
    #[inline]
    pub fn with_session<T>(&self, work: impl FnOnce(&mut Session) -> T) -> Option<T> {
        let slot = &self.shared().session;
        let session = slot.replace(null_mut());
        // SAFETY: `Vm::protect` borrows the session for the whole call, and the empty slot prevents a second loan.
        let result = unsafe { session.cast::<Session>().as_mut() }.map(work);
        slot.set(session);
        result
    }

    /// Calls `timer::on_hook` after every so many instructions, in all coroutines.
    pub fn set_hook(&self, instructions: i32) {
        // SAFETY: the state is live. 8 is LUA_MASKCOUNT.
        unsafe { lua_sethook(self.0, hook, 8, instructions) };
    }

    #[inline]
    pub fn kind(&self, at: i32) -> Type {
        use Type::*;
        debug_assert!(self.is_index(at));
        // SAFETY: the state is live.
        let code = unsafe { lua_type(self.0, at) };
        *[None, Nil, Boolean, Null, Number, String, Table, Function]
            .get((code + 1) as usize)
            .unwrap_or(&Thread)
    }

    pub fn kind_name(&self, at: i32) -> &'static str {
        let names = [
            "no value", "nil", "boolean", "userdata", "number", "string", "table", "function", "thread",
        ];
        names[self.kind(at) as usize]
    }

    pub fn check(&self, at: i32, kind: Type) {
        self.check_kind(at, kind as i32 - 1);
    }

    /// The bytes of a string. A number becomes a string in its place on the stack.
    ///
    /// # Safety
    /// `at` is a valid index, and the string stays on the stack or in its upvalue while the result is in use.
    #[inline]
    pub unsafe fn text(&self, at: i32) -> Option<&[u8]> {
        let mut length = 0;
        // SAFETY: Lua does not move strings, and the caller keeps this one on the stack.
        unsafe {
            let start = lua_tolstring(self.0, at, &mut length);
            (!start.is_null()).then(|| std::slice::from_raw_parts(start, length))
        }
    }

    /// As `text`, but None for a number.
    ///
    /// # Safety
    /// As for `text`.
    #[inline]
    pub unsafe fn string(&self, at: i32) -> Option<&[u8]> {
        // SAFETY: as the caller promises.
        (self.kind(at) == Type::String).then(|| unsafe { self.text(at) })?
    }

    /// A copy of a string, with invalid UTF-8 replaced. None for other types.
    pub fn copy_string(&self, at: i32) -> Option<String> {
        // SAFETY: the stack does not change during the copy.
        unsafe { self.string(at) }.map(|text| String::from_utf8_lossy(text).into_owned())
    }

    /// Whether the value is this string.
    pub fn equals(&self, at: i32, text: &str) -> bool {
        // SAFETY: the stack does not change during the comparison.
        Some(text.as_bytes()) == unsafe { self.string(at) }
    }

    /// Turns a number into a string in its place on the stack. Returns whether the value is a string now.
    #[inline]
    pub fn make_string(&self, at: i32) -> bool {
        // SAFETY: the bytes are not used.
        unsafe { self.text(at) }.is_some()
    }

    /// As `text`, but raises an error for other types.
    ///
    /// # Safety
    /// As for `text`.
    pub unsafe fn check_text(&self, at: i32) -> &[u8] {
        let mut length = 0;
        // SAFETY: as in `text`; the call returns only with a string.
        unsafe { std::slice::from_raw_parts(luaL_checklstring(self.0, at, &mut length), length) }
    }

    #[inline]
    pub fn push(&self, text: impl AsRef<[u8]>) {
        let text = text.as_ref();
        // SAFETY: Lua copies the bytes.
        unsafe { lua_pushlstring(self.0, text.as_ptr(), text.len()) }
    }

    pub fn push_null(&self) {
        // SAFETY: the state is live.
        unsafe { lua_pushlightuserdata(self.0, null_mut()) }
    }

    /// Pushes a function that takes the top `upvalues` values with it.
    pub fn push_function(&self, function: Native, upvalues: i32) {
        // SAFETY: the userdata has the size of a `Native`, and is aligned for pointers.
        unsafe {
            lua_newuserdata(self.0, size_of::<Native>()).cast::<Native>().write(function);
            self.insert(-1 - upvalues);
            lua_pushcclosure(self.0, call_native, upvalues + 1);
        }
    }

    /// Runs the C function in upvalue 1 in place of the running one, so that its errors name the script's line.
    pub fn forward(&self) -> i32 {
        // SAFETY: the sandbox wraps only library functions that use no upvalues themselves.
        unsafe { lua_tocfunction(self.0, upvalue(1)).map(|function| function(self.0)) }
            .unwrap_or_else(|| self.raise("not a C function"))
    }

    /// Pushes the compiled source text, or else the error message. Bytecode is refused.
    pub fn load(&self, text: &[u8], name: &[u8]) -> bool {
        let name = [name, b"\0"].concat();
        // SAFETY: name and mode end with a zero byte, and Lua copies what it keeps.
        unsafe { luaL_loadbufferx(self.0, text.as_ptr(), text.len(), name.as_ptr().cast(), c"t".as_ptr()) == 0 }
    }

    /// Source name and current line of the function at a level of the call stack, which it pushes. The line is negative in C.
    pub fn push_frame(&self, level: i32) -> Option<(String, i32)> {
        // SAFETY: zeros are a valid `Activation`, and option S sets `source` to a C string.
        unsafe {
            let mut found: Activation = std::mem::zeroed();
            (lua_getstack(self.0, level, &mut found) != 0).then(|| {
                lua_getinfo(self.0, c"Slf".as_ptr(), &mut found);
                (CStr::from_ptr(found.source).to_string_lossy().into_owned(), found.line)
            })
        }
    }

    /// Replaces the Lua function on top by a table whose keys are its lines, and returns its source name.
    pub fn push_lines(&self) -> String {
        // SAFETY: as in `push_frame`.
        unsafe {
            let mut found: Activation = std::mem::zeroed();
            lua_getinfo(self.0, c">SL".as_ptr(), &mut found);
            CStr::from_ptr(found.source).to_string_lossy().into_owned()
        }
    }

    /// Raises the value on top.
    pub fn throw(&self) -> ! {
        // SAFETY: the state is inside a protected call.
        unsafe { lua_error(self.0) }
    }

    /// Raises a text that starts with the caller's position.
    pub fn raise(&self, text: impl AsRef<[u8]>) -> ! {
        self.push_position(1);
        self.push(text);
        self.concat(2);
        self.throw()
    }

    pub fn bad_argument(&self, at: i32, text: &str) -> ! {
        let text = [text.as_bytes(), b"\0"].concat();
        // SAFETY: the text ends with a zero byte.
        unsafe { luaL_argerror(self.0, at, text.as_ptr().cast()) }
    }

    #[inline]
    pub fn pop(&self, values: i32) {
        self.set_top(self.top() - values);
    }

    /// Drops values or adds nils, until the stack has so many.
    #[inline]
    pub fn set_top(&self, top: i32) {
        assert!(top >= 0, "the Lua stack has too few values");
        // SAFETY: the top stays within the running function's frame, which Lua grows as needed.
        unsafe { lua_settop(self.0, top) }
    }

    /// Advances a traversal. `table` must not be relative to the top.
    pub fn next(&self, table: i32) -> bool {
        self.raw_next(table) != 0
    }

    /// Pushes a field without metamethods, and returns its type. `table` must not be relative to the top.
    pub fn get(&self, table: i32, name: &str) -> Type {
        self.push(name);
        self.raw_get(table);
        self.kind(-1)
    }

    /// Pops a value into a field, without metamethods. `table` must not be relative to the top.
    pub fn set(&self, table: i32, name: &str) {
        self.push(name);
        self.insert(-2);
        self.raw_set(table);
    }

    /// Replaces the value on top by `{name = value}`.
    pub fn wrap_in(&self, name: &str) {
        self.new_table(0, 1);
        self.push(name);
        self.push_copy(-3);
        self.raw_set(-3);
        self.replace(-2);
    }

    /// Raises the running script's memory limit for arguments or a reply of this size.
    #[inline]
    pub fn grant_memory(&self, input_bytes: usize) {
        let shared = self.shared();
        let more = (input_bytes * MEMORY_PER_INPUT_BYTE).min(MEMORY_BYTES_MAX - shared.granted_bytes.get());
        shared.granted_bytes.set(shared.granted_bytes.get() + more);
        shared.bytes_max.set(shared.bytes_max.get() + more);
    }

    /// Whether the running script's result, or the arguments of one of its commands, may have this size.
    #[inline]
    pub fn allows_output(&self, bytes: usize) -> bool {
        bytes <= MEMORY_BYTES_MIN || bytes <= self.shared().granted_bytes.get().min(OUTPUT_BYTES_MAX)
    }

    /// Raises the memory error if a buffer outside Lua's heap is larger than a script's memory.
    #[inline]
    pub fn check_size(&self, bytes: usize) {
        if bytes > self.shared().granted_bytes.get() {
            self.raise(NO_MEMORY);
        }
    }
}

/// Appends a number as C's `%.*g` formats it.
pub fn write_number(out: &mut Vec<u8>, number: f64, precision: i32) {
    let mut buffer = [0u8; 40];
    // SAFETY: snprintf writes at most the buffer's length.
    let length = unsafe { libc::snprintf(buffer.as_mut_ptr().cast(), buffer.len(), c"%.*g".as_ptr(), precision, number) };
    out.extend_from_slice(&buffer[..length as usize]);
}

/// The number at the start of a text and its length in bytes, as C's `strtod` reads it.
pub fn read_number(text: &[u8]) -> (f64, usize) {
    let text = [text, b"\0"].concat();
    let mut end = null_mut();
    // SAFETY: the text ends with a zero byte.
    let number = unsafe { libc::strtod(text.as_ptr().cast(), &mut end) };
    (number, end as usize - text.as_ptr() as usize)
}

/// Makes the kernel end the process after so many seconds; 0 cancels that.
pub fn set_alarm(seconds: u32) {
    // SAFETY: alarm has no preconditions.
    unsafe { libc::alarm(seconds) };
}

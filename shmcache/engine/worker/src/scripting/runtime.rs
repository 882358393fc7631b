//! The Lua state of a worker: compiles and runs scripts, and replaces the state when it is too large.

use super::calls::Session;
use super::library::Function;
use super::limits::STATE_BYTES_MAX;
use super::lua::{Lua, Vm, NO_MEMORY};
use super::sandbox::Slot;
use super::shebang::Flags;
use super::timer::Timer;
use super::{errors, sandbox, values, Failure, Settings};
use protocol::keys::script_keys;
use protocol::reply::ReplyRoom;
use protocol::{Args, Fail};
use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Instant;

const STOPPED: &str =
    "Script killed by user with SCRIPT KILL, or because it ran for longer than its time limit; its writes were discarded";

/// What native functions share.
pub struct Context {
    pub settings: Arc<Settings>,
    pub timer: Timer,
    /// Source and line of the last uncaught error.
    pub position: Cell<Option<(String, i32)>>,
    /// The state of math.random; None until a script uses it.
    pub random: Cell<Option<u64>>,
    /// The size of every `strings::Buffer` together.
    pub buffered_bytes: Cell<usize>,
    /// A buffer for the replies of redis.call.
    pub reply: Cell<Vec<u8>>,
    /// The functions of the library that is loading.
    pub registered: RefCell<Option<Vec<Function>>>,
    pub last_function: Cell<i32>,
}

/// A compiled script or a registered function.
#[derive(Clone)]
pub struct Program {
    /// The SHA-1 or the function's name.
    pub name: Arc<str>,
    pub is_function: bool,
    /// It can only touch its declared keys (`confined.rs`).
    pub is_confined: bool,
    /// Meaningful only if it is confined.
    pub may_push: bool,
    /// Its position in `Slot::Scripts` or `Slot::Functions`.
    pub number: i32,
    /// None for a script without a `#!` line.
    pub flags: Option<Flags>,
}

pub struct Runtime {
    settings: Arc<Settings>,
    vm: Option<Vm>,
    /// Counts the replaced states. Programs of an earlier one are gone.
    pub generation: u64,
}

/// Why Lua code did not return.
pub enum Interrupted {
    Stopped,
    /// `CODE message`, and its source and line.
    Error(String, Option<(String, i32)>),
}

impl From<Interrupted> for Fail {
    fn from(interrupted: Interrupted) -> Fail {
        match interrupted {
            Interrupted::Stopped => Fail::err(STOPPED),
            Interrupted::Error(text, _) => Fail::err(text.strip_prefix("ERR ").unwrap_or(&text).to_owned()),
        }
    }
}

fn push_list(lua: &Lua, words: &Args) {
    lua.new_table(words.len() as i32, 0);
    for (position, word) in (1..).zip(words) {
        lua.push(word);
        lua.set_at(-2, position);
    }
}

/// Calls the function below `arguments` values, and leaves its result in its place.
pub fn enter(lua: &Lua, arguments: i32, now: Instant) {
    lua.context().timer.start(lua, now);
    lua.context().random.set(None);
    lua.push_copy(-1 - arguments);
    lua.set_slot(Slot::Running);
    lua.push_slot(Slot::Entry);
    lua.insert(-2 - arguments);
    lua.call(1 + arguments, 1);
}

/// Sets KEYS and ARGV, or removes them so that later functions and scripts cannot reach them.
fn set_arguments(lua: &Lua, lists: Option<[&Args; 2]>) {
    lua.push_slot(Slot::Globals);
    for (number, name) in ["KEYS", "ARGV"].into_iter().enumerate() {
        lua.push(name);
        match lists {
            Some(lists) => push_list(lua, lists[number]),
            None => lua.push_nil(),
        }
        lua.raw_set(-3);
    }
    lua.pop(1);
}

impl Runtime {
    pub fn new(settings: Arc<Settings>) -> Runtime {
        Runtime {
            settings,
            vm: None,
            generation: 1,
        }
    }

    pub fn used_bytes(&mut self) -> usize {
        self.vm.as_mut().map_or(0, Vm::used_bytes)
    }

    pub fn reset(&mut self) {
        self.vm = None;
        self.generation += 1;
    }

    /// Replaces the state if it keeps too much that is not garbage.
    pub fn limit_size(&mut self) {
        if self.used_bytes() >= STATE_BYTES_MAX
            && (self.with(None, |lua| lua.collect(2, 0)).is_err() || self.used_bytes() >= STATE_BYTES_MAX)
        {
            self.reset();
        }
    }

    fn create(&self) -> Option<Vm> {
        let context = Context {
            settings: self.settings.clone(),
            timer: Timer::new(&self.settings),
            position: Cell::default(),
            random: Cell::default(),
            buffered_bytes: Cell::default(),
            reply: Cell::default(),
            registered: RefCell::default(),
            last_function: Cell::default(),
        };
        let mut vm = Vm::new(context, errors::describe_error)?;
        vm.protect(None, sandbox::install).ok().map(|()| vm)
    }

    /// Runs `work` in the state, which is created on first use.
    pub fn with<T>(&mut self, session: Option<&mut Session>, work: impl FnOnce(&Lua) -> T) -> Result<T, Interrupted> {
        if self.vm.is_none() {
            self.vm = self.create();
        }
        let message = "ERR the script needs too much memory: the limit is 64 MB plus 8 times its input, up to 1 GB";
        let no_memory = || Interrupted::Error(message.into(), None);
        let vm = self.vm.as_mut().ok_or_else(no_memory)?;
        let result = vm.protect(session, work);
        let (is_stopped, position) = (vm.context().timer.finish(), vm.context().position.take());
        match result {
            _ if is_stopped => Err(Interrupted::Stopped),
            Ok(value) => Ok(value),
            Err(text) if text.contains(NO_MEMORY) => {
                self.reset();
                Err(no_memory())
            }
            // The handler has not run if Lua had no stack left for it.
            Err(text) if position.is_none() => Err(Interrupted::Error(format!("ERR {text}"), None)),
            Err(text) => Err(Interrupted::Error(text, position)),
        }
    }

    /// Compiles a script into `Slot::Scripts`. Number 1 starts a new table, which drops all earlier scripts.
    pub fn compile(&mut self, text: &[u8], number: i32) -> Result<(), Fail> {
        self.with(None, |lua| {
            if !sandbox::compile(lua, text, b"@user_script", Slot::Environment) {
                return Err(Fail::err(format!(
                    "Error compiling script (new function): {}",
                    lua.copy_string(-1).unwrap_or_default()
                )));
            }
            if number == 1 {
                lua.new_table(0, 0);
                lua.set_slot(Slot::Scripts);
            }
            lua.push_slot(Slot::Scripts);
            lua.insert(1);
            lua.set_at(1, number);
            Ok(())
        })?
    }

    /// Runs a program with the keys and arguments of the session's command, and writes its result.
    pub fn run(
        &mut self,
        program: &Program,
        session: &mut Session,
        now: Instant,
        room: ReplyRoom,
        out: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        let (start, keys) = (out.len(), script_keys(session.command));
        let lists = [&session.command[keys.clone()], &session.command[keys.end..]];
        let result = self.with(Some(session), |lua| {
            lua.grant_memory(lists.into_iter().flatten().map(|word| word.len()).sum());
            lua.push_slot(if program.is_function { Slot::Functions } else { Slot::Scripts });
            lua.get_at(1, program.number);
            if program.is_function {
                lists.iter().for_each(|list| push_list(lua, list));
                enter(lua, 2, now);
            } else {
                set_arguments(lua, Some(lists));
                enter(lua, 0, now);
                set_arguments(lua, None);
            }
            values::write_result(lua, room, out)
        });
        let interrupted = match result {
            // The caller would never see what the script has popped.
            Ok(Err(fail)) if session.has_written => return Err(Failure::Abort(fail)),
            Ok(written) => return Ok(written?),
            Err(interrupted) => interrupted,
        };
        out.truncate(start);
        if self.vm.is_some() {
            let _ = self.with(None, |lua| set_arguments(lua, None));
        }
        match interrupted {
            Interrupted::Error(text, None) => values::write_error(out, &text, true),
            Interrupted::Error(text, Some((source, line))) => {
                values::write_error(out, &format!("{text} script: {}, on {source}:{line}.", program.name), true);
            }
            Interrupted::Stopped => {
                if session.abort.is_none() {
                    self.settings.host.log(
                        3,
                        "a script was stopped: it ran for too long, or SCRIPT KILL was called",
                        &program.name,
                    );
                }
                return Err(session.abort.take().map_or(Failure::Stopped, Failure::Abort));
            }
        }
        Ok(())
    }
}

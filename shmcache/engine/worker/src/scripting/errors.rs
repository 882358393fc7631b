//! The text and position of an error that a script does not catch.

use super::lua::{Lua, Type};
use super::sandbox::{Slot, ENTRY_NAME};

/// Source and line of the innermost function of the script. After a tail call from its top level, that is its last line.
fn position(lua: &Lua) -> (String, i32) {
    let mut frames = (1..).map_while(|level| lua.push_frame(level).inspect(|_| lua.pop(1)));
    frames
        .find(|(source, line)| *line > 0 && source != ENTRY_NAME)
        .unwrap_or_else(|| {
            lua.push_slot(Slot::Running);
            let source = if lua.kind(-1) == Type::Function {
                lua.push_lines()
            } else {
                String::new()
            };
            let (lines, mut last) = (lua.top(), 0);
            lua.push_nil();
            while lua.kind(lines) == Type::Table && lua.next(lines) {
                lua.pop(1);
                last = last.max(lua.number(-1) as i32);
            }
            (source, last)
        })
}

/// The handler of uncaught errors. It returns `CODE message`, and notes the position in the context.
pub fn describe_error(lua: &Lua) -> i32 {
    let (source, line) = position(lua);
    lua.set_top(1);
    let text = match lua.kind(1) {
        Type::Table => {
            lua.get(1, "err");
            lua.copy_string(2).unwrap_or_else(|| "ERR unknown error".into())
        }
        Type::Boolean => format!("ERR {}", lua.truth(1) != 0),
        _ => {
            lua.make_string(1);
            let mut text = lua.copy_string(1).unwrap_or_else(|| lua.kind_name(1).into());
            if let Some(rest) = text.strip_prefix(&ENTRY_NAME[1..]).and_then(|rest| rest.strip_prefix(":1:")) {
                text = format!("{}:{line}:{rest}", source.trim_start_matches(['@', '=']));
            }
            // After a tail call, LuaJIT names the caller instead of the library function.
            lua.push_slot(Slot::Names);
            lua.push_frame(1).inspect(|_| lua.raw_get(2));
            let name = lua
                .copy_string(3)
                .filter(|name| text.contains("bad argument #") && name != "error" && name != "assert");
            if let (Some(name), [before, _, after]) = (name, &text.splitn(3, '\'').collect::<Vec<_>>()[..]) {
                text = format!("{before}'{name}'{after}");
            }
            format!("ERR {text}")
        }
    };
    lua.context().position.set(Some((source, line)));
    lua.push(text);
    1
}

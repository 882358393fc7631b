//! Rewrites Lua 5.1 source that LuaJIT would refuse or read differently. Line numbers stay the same.
//!
//! * Lua 5.1 ignores the backslash of an unknown escape, as in `'user\:'`.
//! * Lua 5.1 gives a vararg function that does not use `...` a table `arg`.

use super::tokens::tokens;
use std::borrow::Cow;

const DECLARATION: &[u8] = b" local arg={n=_G.select('#',...),...};";

#[derive(Default)]
struct Function {
    /// Open blocks inside it.
    blocks: usize,
    in_body: bool,
    is_vararg: bool,
    body_start: usize,
    names_arg: bool,
    /// It uses `...`, or has a parameter named `arg`.
    needs_no_table: bool,
}

fn is_known_escape(rest: &[u8]) -> bool {
    match rest {
        [b'x', high, low, ..] => high.is_ascii_hexdigit() && low.is_ascii_hexdigit(),
        [b'u', b'{', ..] | [] => true,
        [byte, ..] => byte.is_ascii_digit() || b"abfnrtvz\\\"'\n\r".contains(byte),
    }
}

pub fn rewrite(text: &[u8]) -> Cow<'_, [u8]> {
    // Positions where a backslash goes (false) or the declaration comes (true).
    let mut edits: Vec<(usize, bool)> = Vec::new();
    let mut functions: Vec<Function> = Vec::new();
    let mut previous = &text[..0];
    for place in tokens(text) {
        let (token, at) = (&text[place.clone()], place.end);
        let mut inside = place.filter(|_| matches!(token[0], b'\'' | b'"'));
        while let Some(backslash) = inside.find(|&at| text[at] == b'\\') {
            inside.next();
            edits.extend((!is_known_escape(&text[backslash + 1..])).then_some((backslash, false)));
        }
        let is_field = matches!(std::mem::replace(&mut previous, token), b"." | b":");
        if token == b"function" {
            functions.push(Function::default());
        }
        let Some(function) = functions.last_mut() else { continue };
        match token {
            b"(" if !function.in_body => function.needs_no_table = false,
            b")" if !function.in_body => (function.in_body, function.body_start) = (true, at),
            b"..." if !function.in_body => function.is_vararg = true,
            b"arg" if !function.in_body => function.needs_no_table = true,
            b"..." => function.needs_no_table = true,
            b"arg" => function.names_arg |= !is_field,
            b"do" | b"if" => function.blocks += 1,
            b"end" if function.blocks > 0 => function.blocks -= 1,
            b"end" => {
                let declares = function.names_arg && function.is_vararg && !function.needs_no_table;
                edits.extend(declares.then_some((function.body_start, true)));
                let names_outer = function.names_arg && !declares;
                functions.pop();
                functions
                    .last_mut()
                    .into_iter()
                    .for_each(|outer| outer.names_arg |= names_outer);
            }
            _ => {}
        }
    }
    if edits.is_empty() {
        return Cow::Borrowed(text);
    }
    edits.sort_unstable();
    let (mut out, mut copied) = (Vec::with_capacity(text.len()), 0);
    for (at, declares) in edits {
        out.extend_from_slice(&text[copied..at]);
        out.extend_from_slice(if declares { DECLARATION } else { b"" });
        copied = at + usize::from(!declares);
    }
    out.extend_from_slice(&text[copied..]);
    Cow::Owned(out)
}

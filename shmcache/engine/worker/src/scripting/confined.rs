//! Proves from a script's text that it is *confined*: it can only touch its declared keys.
//!
//! The Redis port sends a pipeline of confined scripts to all their shards at once. The proof covers the usual locks and rate limiters; any other
//! script counts as not confined. Every call must read `redis.call('NAME', KEYS[index]`, or use a variable from `local variable = KEYS[index]`.
//! `redis`, `KEYS` and those variables must occur nowhere else, so nothing can replace them.

use super::tokens::{is_name_byte, tokens};
use protocol::pushes;
use protocol::table::{self, Command};
use std::collections::HashSet;

/// Names that lead to `redis` or `KEYS` in another way.
const INDIRECT: [&[u8]; 5] = [b"_G", b"load", b"loadstring", b"getfenv", b"setfenv"];

type Tokens<'a> = &'a [&'a [u8]];

/// What follows `KEYS[index]`.
fn after_element(words: Tokens) -> Option<Tokens> {
    match words {
        [b"KEYS", b"[", b"#", b"KEYS", b"]", rest @ ..] => Some(rest),
        [b"KEYS", b"[", index, b"]", rest @ ..] if !is_special(index) => Some(rest),
        _ => None,
    }
}

fn is_special(name: &[u8]) -> bool {
    matches!(name, b"KEYS" | b"redis" | b"server") || INDIRECT.contains(&name)
}

/// The variable of `local variable = KEYS[index]`, and the next statement.
fn declaration<'a>(words: Tokens<'a>) -> Option<(&'a [u8], Tokens<'a>)> {
    let [b"local", variable, b"=", value @ ..] = words else {
        return None;
    };
    let is_statement = |next: &&[u8]| *next == b";" || is_name_byte(&next[0]) && !matches!(*next, b"and" | b"or");
    let rest = after_element(value).filter(|rest| rest.first().is_none_or(is_statement))?;
    (!is_special(variable)).then_some((*variable, rest))
}

/// What follows the key, given the arguments of a call whose only key is a declared one.
fn after_key<'a>(arguments: Tokens<'a>, variables: &HashSet<&[u8]>) -> Option<Tokens<'a>> {
    let [[b'\'' | b'"', name @ .., _], rest @ ..] = arguments else {
        return None;
    };
    let spec = table::find(name)?;
    let rest = match rest {
        [b")", ..] => return (spec.command == Command::Time).then_some(rest),
        [b",", variable, rest @ ..] if variables.contains(variable) => rest,
        [b",", key @ ..] => after_element(key)?,
        _ => return None,
    };
    let begins_with_key = spec.keys.0 == 1 && spec.numkeys == 0 && spec.keys_after.is_none() && spec.named.is_none();
    let has_no_other = matches!(rest, [b")", ..]) || matches!(rest, [b",", ..]) && spec.keys.1 == 1;
    (begins_with_key && has_no_other).then_some(rest)
}

pub fn is_confined(text: &[u8]) -> bool {
    let words: Vec<&[u8]> = tokens(text).map(|token| &text[token]).collect();
    let variables: HashSet<&[u8]> = (0..words.len()).filter_map(|at| Some(declaration(&words[at..])?.0)).collect();
    let mut rest = &words[..];
    loop {
        let next = match rest {
            [] => return true,
            [b"redis" | b"server", b".", b"call" | b"pcall", b"(", arguments @ ..] => after_key(arguments, &variables),
            [b"redis" | b"server", b".", b"error_reply" | b"status_reply" | b"sha1hex", rest @ ..] => Some(rest),
            [b"#", b"KEYS", rest @ ..] => Some(rest),
            [word, ..] if is_special(word) || variables.contains(word) => None,
            [_, after @ ..] => Some(declaration(rest).map_or(after, |found| found.1)),
        };
        let Some(next) = next else { return false };
        rest = next;
    }
}

/// Whether a confined script may push. Its calls have literal names.
pub fn names_push(text: &[u8]) -> bool {
    tokens(text)
        .any(|token| matches!(&text[token], [b'\'' | b'"', name @ .., _] if table::find(name).is_some_and(pushes::may_push)))
}

#[cfg(test)]
mod tests {
    use super::is_confined;

    #[test]
    fn usual_scripts_are_confined() {
        for text in [
            "return 1",
            "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call(\"DEL\", KEYS[1]) end return redis.error_reply('no')",
            "local key = KEYS[1] -- the counter\nlocal now = redis.call('TIME') server.pcall('ZADD', key, now[1], 'redis.call')",
            "for at = 1, #KEYS do redis.call('set', KEYS[at], unpack(ARGV)) end return redis.call('ttl', KEYS[#KEYS])",
        ] {
            assert!(is_confined(text.as_bytes()), "{text}");
        }
    }

    #[test]
    fn every_other_way_to_a_key_is_noticed() {
        for text in [
            "redis.call('get', ARGV[1])",
            "redis.call('get', KEYS[1] .. 'x')",
            "redis.call('get', KEYS[1]:upper())",
            "redis.call('get', KEYS[9] or 'x')",
            "redis.call(ARGV[1], KEYS[1])",
            "redis.call('g' .. 'et', KEYS[1])",
            "redis.call('del', KEYS[1], 'x')",
            "redis.call('rename', KEYS[1], 'x')",
            "redis.call('sort', KEYS[1], 'STORE', 'x')",
            "redis.call('georadius', KEYS[1], 0, 0, 1, 'm', 'STORE', 'x')",
            "redis.call('zunionstore', KEYS[1], 1, 'x')",
            "redis.call('publish', KEYS[1], 1)",
            "redis.call('flushall')",
            "redis.call('keys', KEYS[1])",
            "KEYS[1] = 'x' redis.call('get', KEYS[1])",
            "local a; a, KEYS[1] = 1, 'x' redis.call('get', KEYS[1])",
            "table.insert(KEYS, 1, 'x') redis.call('get', KEYS[1])",
            "local KEYS = ARGV redis.call('get', KEYS[1])",
            "local key = KEYS[1] key = 'x' redis.call('get', key)",
            "local key = KEYS[1] .. 'x' redis.call('get', key)",
            "local key = KEYS[1] and 'x' redis.call('get', key)",
            "local key = KEYS[1]; (function(key) redis.call('get', key) end)('x')",
            "local call = redis.call call('get', 'x')",
            "redis['call']('get', 'x')",
            "pcall(redis.call, 'get', 'x')",
            "_G['re' .. 'dis'].call('get', 'x')",
            "loadstring(ARGV[1])()",
            "--[[ ]] redis.call('get', 'x') --]]",
            "local s = '\\'' redis.call('get', 'x') --'",
        ] {
            assert!(!is_confined(text.as_bytes()), "{text}");
        }
    }
}

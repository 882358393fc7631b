//! The `#!` line of scripts and libraries.

use super::lossy;
use protocol::Fail;

pub const FLAG_NAMES: [&str; 5] = ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];
pub const BAD_NAME: &str =
    "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";

/// The flags that have an effect.
#[derive(Clone, Copy, Default)]
pub struct Flags {
    pub no_writes: bool,
    pub allow_oom: bool,
}

impl Flags {
    pub fn of(names: &[&str]) -> Flags {
        Flags {
            no_writes: names.contains(&"no-writes"),
            allow_oom: names.contains(&"allow-oom"),
        }
    }
}

pub fn is_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|&byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// The words of the first line, and the text from its line feed on. Quotes join words; backslashes have no meaning.
fn split<'a>(text: &'a [u8], without_end: &'static str, malformed: &'static str) -> Result<(Vec<String>, &'a [u8]), Fail> {
    let (line, rest) = text.split_at(text.iter().position(|&byte| byte == b'\n').ok_or(Fail::err(without_end))?);
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    for character in lossy(line).chars() {
        match (quote, character) {
            (None, '"' | '\'') => quote = Some(character),
            (None, ' ' | '\t' | '\r') => words.extend(word.take()),
            _ if quote == Some(character) => quote = None,
            _ => word.get_or_insert_default().push(character),
        }
    }
    words.extend(word);
    quote.map_or(Ok((words, rest)), |_| Err(Fail::err(malformed)))
}

/// The code of a script, and its flags if it has a `#!` line.
pub fn of_script(text: &[u8]) -> Result<(&[u8], Option<Flags>), Fail> {
    if !text.starts_with(b"#!") {
        return Ok((text, None));
    }
    let (words, code) = split(text, "Invalid script shebang", "Invalid engine in script shebang")?;
    if words[0] != "#!lua" {
        return Err(Fail::err(format!("Unexpected engine in script shebang: {}", words[0])));
    }
    let mut names = Vec::new();
    for word in &words[1..] {
        let list = word
            .strip_prefix("flags=")
            .ok_or_else(|| Fail::err(format!("Unknown lua shebang option: {word}")))?;
        names.extend(list.split(',').filter(|name| !name.is_empty()));
    }
    match names.iter().find(|name| !FLAG_NAMES.contains(name)) {
        Some(name) => Err(Fail::err(format!("Unexpected flag in script shebang: {name}"))),
        None => Ok((code, Some(Flags::of(&names)))),
    }
}

/// The name and the code of a library.
pub fn of_library(text: &[u8]) -> Result<(String, &[u8]), Fail> {
    if !text.starts_with(b"#!") {
        return Err(Fail::err("Missing library metadata"));
    }
    let (words, code) = split(text, "Invalid library metadata", "Invalid library metadata")?;
    let mut name = None;
    for word in &words[1..] {
        let given = word.split_once('=').filter(|(key, _)| key.eq_ignore_ascii_case("name"));
        if name
            .replace(
                given
                    .ok_or_else(|| Fail::err(format!("Invalid metadata value given: {word}")))?
                    .1,
            )
            .is_some()
        {
            return Err(Fail::err("Invalid metadata value, name argument was given multiple times"));
        }
    }
    match (name, &words[0][2..]) {
        (None, _) => Err(Fail::err("Library name was not given")),
        (Some(name), _) if !is_name(name.as_bytes()) => Err(Fail::err(BAD_NAME)),
        (Some(name), engine) if engine.eq_ignore_ascii_case("lua") => Ok((name.into(), code)),
        (_, engine) => Err(Fail::err(format!("Engine '{engine}' not found"))),
    }
}

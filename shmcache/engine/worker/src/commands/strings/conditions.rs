//! Conditions on a string's value, and the commands that exist for them: DIGEST, DELEX, DELIFEQ.

use crate::commands::write::string_entry;
use crate::owner::Owner;
use protocol::{Args, Fail};
use reads::strings::digest;
use reads::view::expect_string;

/// IFEQ, IFNE, IFDEQ or IFDNE.
#[derive(Clone, Copy, PartialEq)]
pub struct Comparison {
    pub if_equal: bool,
    by_digest: bool,
}

impl Comparison {
    pub fn named(word: &[u8]) -> Option<Comparison> {
        let names = ["ifeq", "ifne", "ifdeq", "ifdne"];
        let at = names.iter().position(|name| word.eq_ignore_ascii_case(name.as_bytes()))?;
        Some(Comparison {
            if_equal: at % 2 == 0,
            by_digest: at >= 2,
        })
    }

    /// A missing value differs from every operand.
    pub fn holds(self, value: Option<&[u8]>, operand: &[u8]) -> Result<bool, Fail> {
        let is_equal = match value {
            None => false,
            Some(value) if !self.by_digest => value == operand,
            Some(value) if operand.len() == 16 => operand.eq_ignore_ascii_case(digest(value).as_bytes()),
            Some(_) => return Err(Fail::err("must be exactly 16 hexadecimal characters")),
        };
        Ok(is_equal == self.if_equal)
    }
}

pub fn delex(owner: &mut Owner, args: &Args) -> Result<bool, Fail> {
    let (key, condition, operand) = match *args {
        [_, key] => return Ok(owner.remove(key)),
        [_, key, condition, operand] => (key, condition, operand),
        _ => return Err(Fail::arity("delex")),
    };
    let Some(entry) = owner.use_key(key) else { return Ok(false) };
    expect_string(entry.meta.kind_code()).map_err(|_| Fail::err("Key should be of string type if conditions are specified"))?;
    let comparison =
        Comparison::named(condition).ok_or_else(|| Fail::err("Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"))?;
    Ok(comparison.holds(Some(owner.value(&entry)), operand)? && owner.remove(key))
}

pub fn delifeq(owner: &mut Owner, args: &Args) -> Result<bool, Fail> {
    let entry = string_entry(owner, args[1])?;
    Ok(entry.is_some_and(|entry| owner.value(&entry) == args[2]) && owner.remove(args[1]))
}

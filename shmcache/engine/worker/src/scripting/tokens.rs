//! Splits Lua source into tokens, without comments and white space. Each character of an operator is a token, except in `..` and `...`.

use std::ops::Range;

/// The end of the long string or comment that starts at `at`, if one does.
fn long_bracket_end(text: &[u8], at: usize) -> Option<usize> {
    let level = text[at..]
        .strip_prefix(b"[")?
        .iter()
        .take_while(|&&byte| byte == b'=')
        .count();
    let body = text[at + 1 + level..].strip_prefix(b"[")?;
    let mut opened = None;
    for (position, &byte) in body.iter().enumerate() {
        match byte {
            b']' if opened.is_some_and(|start| position - start == level + 1) => return Some(at + level + position + 3),
            b']' => opened = Some(position),
            b'=' => {}
            _ => opened = None,
        }
    }
    Some(text.len())
}

pub fn is_name_byte(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || *byte == b'_' || *byte > 127
}

pub fn tokens(text: &[u8]) -> impl Iterator<Item = Range<usize>> + '_ {
    let run = |from: usize, test: fn(&u8) -> bool| from + text[from..].iter().take_while(|byte| test(byte)).count();
    let mut at = 0;
    std::iter::from_fn(move || loop {
        let (start, byte) = (at, *text.get(at)?);
        at = match byte {
            b'-' if text[at..].starts_with(b"--") => {
                at = long_bracket_end(text, at + 2).unwrap_or_else(|| run(at, |byte| !b"\r\n".contains(byte)));
                continue;
            }
            b' ' | 9..=13 => {
                at += 1;
                continue;
            }
            b'\'' | b'"' => {
                at += 1;
                while at < text.len() && text[at] != byte {
                    at += 1 + usize::from(text[at] == b'\\');
                }
                text.len().min(at + 1)
            }
            b'[' => long_bracket_end(text, at).unwrap_or(at + 1),
            b'.' => run(at, |&byte| byte == b'.').min(at + 3),
            b'0'..=b'9' => run(at, |&byte| byte.is_ascii_alphanumeric() || byte == b'.'),
            _ => run(at, is_name_byte).max(at + 1),
        };
        return Some(start..at);
    })
}

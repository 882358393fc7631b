//! Groups of keys by the shape of their names: `user:17:cart` has the shape `user:*:cart`.
//!
//! A shape is a byte for the database, then pieces with their separators. A piece becomes `*` if it looks like an id,
//! or if its place (the text before it and the separator after it) has too many values.

use super::Tally;
use std::collections::{HashMap, HashSet};

const PIECES_MAX: usize = 12;
const PIECE_BYTES_MAX: usize = 80;
const VALUES_MAX: usize = 64;
/// A table of this size is merged. If that frees less than half, keys of new shapes count as `others`.
const SHAPES_MAX: usize = 8192;
const PLACES_MAX: usize = 1024;
/// `Cache.memoize` replaces long arguments by `#` and so many hex digits.
const DIGEST_BYTES: usize = 32;

fn is_separator(byte: &u8) -> bool {
    matches!(byte, b':' | b'/' | b'.' | b'|')
}

/// Each piece with the separator after it, which is empty at the end.
fn pieces(name: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    name.split_inclusive(is_separator)
        .map(|piece| piece.split_at(piece.len() - piece.last().is_some_and(is_separator) as usize))
}

/// Where `module.function` begins and ends in a key of `Cache.memoize`.
fn function_in(name: &[u8]) -> Option<(usize, usize)> {
    let end = if name.ends_with(b")") {
        name.iter().position(|&byte| byte == b'(')?
    } else {
        let at = name.len().checked_sub(DIGEST_BYTES + 1)?;
        (name[at] == b'#' && name[at + 1..].iter().all(u8::is_ascii_hexdigit)).then_some(at)?
    };
    let in_name = |byte: &&u8| byte.is_ascii_alphanumeric() || !byte.is_ascii() || b"._<>".contains(byte);
    let start = end - name[..end].iter().rev().take_while(in_name).count();
    name[start..end].contains(&b'.').then_some((start, end))
}

/// If the piece has an id, the word before it: `user_` of `user_17`.
fn before_id(piece: &[u8]) -> Option<&[u8]> {
    let is_hex = |text: &[u8]| text.len() >= 8 && text.iter().all(u8::is_ascii_hexdigit);
    if !piece.iter().any(u8::is_ascii_digit) {
        return is_hex(piece).then_some(&[]);
    }
    let mut end = 0;
    for word in piece.split(|byte| matches!(byte, b'_' | b'-' | b'=')) {
        if word.len() < 3 || !word.iter().all(u8::is_ascii_lowercase) || is_hex(word) {
            break;
        }
        end += word.len() + 1;
    }
    Some(&piece[..end])
}

fn write_shape(name: &[u8], out: &mut Vec<u8>) {
    let (start, end) = function_in(name).unwrap_or((name.len(), name.len()));
    let mut at = 0;
    for (number, (piece, separator)) in pieces(&name[..end]).enumerate() {
        if number + 1 == PIECES_MAX {
            return out.push(b'*');
        }
        match before_id(piece) {
            _ if piece.len() > PIECE_BYTES_MAX => out.push(b'*'),
            Some(word) if at < start => out.extend(word.iter().chain(b"*")),
            _ => out.extend_from_slice(piece),
        }
        out.extend_from_slice(separator);
        at += piece.len() + 1;
    }
    if end < name.len() {
        out.extend_from_slice(b"(*)");
    }
}

#[derive(Default)]
pub struct Shapes {
    pub tallies: HashMap<Vec<u8>, Box<Tally>>,
    pub others: Tally,
    /// Places with too many values, and the frequent values that keep their names there.
    crowded: HashMap<Vec<u8>, HashSet<Vec<u8>>>,
    is_full: bool,
    shape: Vec<u8>,
}

/// Turn the text before a piece into the name of its place.
fn push_place(before: &mut Vec<u8>, separator: &[u8]) {
    before.push(separator.first().copied().unwrap_or(0));
}

impl Shapes {
    pub fn count(&mut self, database: u8, name: &[u8], add: impl FnOnce(&mut Tally)) {
        self.shape.clear();
        self.shape.push(database);
        write_shape(name, &mut self.shape);
        if let Some(tally) = self.tallies.get_mut(&self.shape) {
            return add(tally);
        }
        let shape = self.widened(&self.shape);
        if self.is_full && !self.tallies.contains_key(&shape) {
            return add(&mut self.others);
        }
        add(self.tallies.entry(shape).or_default());
        if !self.is_full && self.tallies.len() >= SHAPES_MAX {
            self.merge();
            self.is_full = self.tallies.len() > SHAPES_MAX / 2;
        }
    }

    /// The shape with `*` for its rare values at crowded places.
    fn widened(&self, shape: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(shape.len() + 1);
        out.push(shape[0]);
        for (piece, separator) in pieces(&shape[1..]) {
            push_place(&mut out, separator);
            let is_rare = self.crowded.get(&out).is_some_and(|frequent| !frequent.contains(piece));
            out.pop();
            out.extend_from_slice(if is_rare { b"*" } else { piece });
            out.extend_from_slice(separator);
        }
        out
    }

    /// Find the crowded places, from left to right, and join the shapes that differ only there.
    pub fn merge(&mut self) {
        for depth in 0..PIECES_MAX {
            if self.find_crowded(depth) {
                for (shape, tally) in std::mem::take(&mut self.tallies) {
                    self.tallies.entry(self.widened(&shape)).or_default().join(&tally);
                }
            }
        }
    }

    fn find_crowded(&mut self, depth: usize) -> bool {
        type KeysAndBytes = (u64, u64);
        let mut places: HashMap<Vec<u8>, HashMap<&[u8], KeysAndBytes>> = HashMap::new();
        for (shape, tally) in &self.tallies {
            if let Some((piece, separator)) = pieces(&shape[1..]).nth(depth) {
                let before: usize = pieces(&shape[1..]).take(depth).map(|(piece, _)| piece.len() + 1).sum();
                let mut place = shape[..=before].to_vec();
                push_place(&mut place, separator);
                let (keys, bytes) = places.entry(place).or_default().entry(piece).or_default();
                *keys += tally.keys.iter().sum::<u64>();
                *bytes += tally.bytes.iter().sum::<u64>();
            }
        }
        let known = self.crowded.len();
        for (place, values) in places {
            if values.len() > VALUES_MAX && self.crowded.len() < PLACES_MAX {
                let (keys, bytes) = values.values().fold((0, 0), |sums, one| (sums.0 + one.0, sums.1 + one.1));
                // A first piece usually names a part of the application, so fewer keys keep it, and so does its size.
                let (keys, bytes) = if depth == 0 {
                    (keys / 500, bytes / 20)
                } else {
                    (keys / 20, bytes)
                };
                let frequent = values.iter().filter(|(_, one)| one.0 >= keys.max(16) || one.1 > bytes);
                let frequent = frequent.map(|(piece, _)| piece.to_vec());
                self.crowded.entry(place).or_insert_with(|| frequent.collect());
            }
        }
        self.crowded.len() > known
    }
}

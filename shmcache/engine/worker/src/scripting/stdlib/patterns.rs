//! Patterns of Lua 5.1 (its manual, 5.4.1). A search reports its work, so that the time limit can end it.
//!
//! A pattern becomes a row of items. What an item leaves open (how many characters it takes) is kept on a stack, to come back to: no recursion, however
//! long a pattern is.

use std::ops::Range;
use std::sync::LazyLock;

/// Captures of one pattern at most, as in Lua.
const CAPTURES: usize = 32;
/// Steps between two reports: about a millisecond.
const STEPS: usize = 1 << 18;
/// Memory that one byte of a pattern can take.
pub const ITEM_BYTES: usize = size_of::<Item>();

pub enum Capture {
    Text(Range<usize>),
    Position(usize),
}

/// Characters that an item matches, one bit for each.
#[derive(Clone, Copy, Default)]
struct Class([u64; 4]);

impl Class {
    fn add(&mut self, byte: u8) {
        self.0[byte as usize >> 6] |= 1 << (byte & 63);
    }

    fn has(&self, byte: u8) -> bool {
        self.0[byte as usize >> 6] >> (byte & 63) & 1 != 0
    }

    fn of(test: impl Fn(u8) -> bool) -> Class {
        let mut class = Class::default();
        (0..=255).filter(|&byte| test(byte)).for_each(|byte| class.add(byte));
        class
    }

    /// What stands behind a `%`.
    fn escaped(letter: u8) -> Class {
        static ALL: LazyLock<Vec<Class>> = LazyLock::new(|| (0..=255).map(Class::named).collect());
        ALL[letter as usize]
    }

    fn single(byte: u8) -> Class {
        let mut class = Class::default();
        class.add(byte);
        class
    }

    fn named(letter: u8) -> Class {
        let is_capital = letter.is_ascii_uppercase();
        Class::of(|byte| {
            let found = match letter.to_ascii_lowercase() {
                b'a' => byte.is_ascii_alphabetic(),
                b'c' => byte.is_ascii_control(),
                b'd' => byte.is_ascii_digit(),
                b'l' => byte.is_ascii_lowercase(),
                b'p' => byte.is_ascii_punctuation(),
                b's' => byte == b' ' || (9..14).contains(&byte),
                b'u' => byte.is_ascii_uppercase(),
                b'w' => byte.is_ascii_alphanumeric(),
                b'x' => byte.is_ascii_hexdigit(),
                b'z' => byte == 0,
                _ => return byte == letter,
            };
            found != is_capital
        })
    }
}

#[derive(Clone, Copy)]
enum Item {
    /// One character.
    One(Class),
    /// As many as there are, or fewer: at least, at most.
    Many(Class, usize, usize),
    /// As few as will do.
    Few(Class),
    Open(usize),
    /// A capture that is a position.
    Here(usize),
    Close(usize),
    /// `%b`
    Balanced(u8, u8),
    /// `%f`
    Frontier(Class),
    /// `%1`
    Again(usize),
    /// `$`
    End,
}

pub struct Pattern {
    items: Vec<Item>,
    captures: usize,
    pub is_anchored: bool,
}

impl Pattern {
    /// `has_anchor`: `^` at the beginning is one.
    pub fn new(text: &[u8], has_anchor: bool) -> Result<Pattern, &'static str> {
        let is_anchored = has_anchor && text.first() == Some(&b'^');
        let mut parser = Parser {
            text,
            at: is_anchored as usize,
        };
        let mut items = Vec::with_capacity(text.len());
        let mut captures = 0;
        let mut open = Vec::new();
        while let Some(byte) = parser.next() {
            let class = match byte {
                b'(' => {
                    if captures == CAPTURES {
                        return Err("too many captures");
                    }
                    if parser.takes(b')') {
                        items.push(Item::Here(captures));
                    } else {
                        items.push(Item::Open(captures));
                        open.push(captures);
                    }
                    captures += 1;
                    continue;
                }
                b')' => {
                    items.push(Item::Close(open.pop().ok_or("invalid pattern capture")?));
                    continue;
                }
                b'$' if parser.at == text.len() => {
                    items.push(Item::End);
                    continue;
                }
                b'%' => match parser.next().ok_or("malformed pattern (ends with '%')")? {
                    b'b' => {
                        let missing = "unbalanced pattern";
                        let (Some(first), Some(last)) = (parser.next(), parser.next()) else {
                            return Err(missing);
                        };
                        items.push(Item::Balanced(first, last));
                        continue;
                    }
                    b'f' => {
                        if !parser.takes(b'[') {
                            return Err("missing '[' after '%f' in pattern");
                        }
                        items.push(Item::Frontier(parser.set()?));
                        continue;
                    }
                    digit @ b'0'..=b'9' => {
                        let number = (digit as usize).wrapping_sub(b'1' as usize);
                        if number >= captures || open.contains(&number) {
                            return Err("invalid capture index");
                        }
                        items.push(Item::Again(number));
                        continue;
                    }
                    letter => Class::escaped(letter),
                },
                b'[' => parser.set()?,
                b'.' => Class([u64::MAX; 4]),
                other => Class::single(other),
            };
            items.push(match text.get(parser.at) {
                Some(b'*') => Item::Many(class, 0, usize::MAX),
                Some(b'+') => Item::Many(class, 1, usize::MAX),
                Some(b'?') => Item::Many(class, 0, 1),
                Some(b'-') => Item::Few(class),
                _ => Item::One(class),
            });
            parser.at += !matches!(items.last(), Some(Item::One(_))) as usize;
        }
        if !open.is_empty() {
            return Err("unfinished capture");
        }
        Ok(Pattern {
            items,
            captures,
            is_anchored,
        })
    }
}

/// Where `wanted` begins in `text`, from `at` on. `spend` gets the work done so far.
pub fn find(text: &[u8], wanted: &[u8], at: usize, spend: &dyn Fn(usize)) -> Option<usize> {
    spend((text.len() - at) / 256);
    (at..(text.len() + 1).saturating_sub(wanted.len())).find(|&place| {
        wanted.first().is_none_or(|&first| text[place] == first) && {
            spend(1 + wanted.len() / 256);
            text[place..].starts_with(wanted)
        }
    })
}

struct Parser<'a> {
    text: &'a [u8],
    at: usize,
}

impl Parser<'_> {
    fn next(&mut self) -> Option<u8> {
        let byte = self.text.get(self.at).copied();
        self.at += byte.is_some() as usize;
        byte
    }

    fn takes(&mut self, byte: u8) -> bool {
        let found = self.text.get(self.at) == Some(&byte);
        self.at += found as usize;
        found
    }

    /// What stands between brackets; the first is behind.
    fn set(&mut self) -> Result<Class, &'static str> {
        const OPEN: &str = "malformed pattern (missing ']')";
        let mut class = Class::default();
        let is_other = self.takes(b'^');
        let mut byte = self.next().ok_or(OPEN)?;
        loop {
            if byte == b'%' {
                let some = Class::escaped(self.next().ok_or(OPEN)?);
                (0..4).for_each(|word| class.0[word] |= some.0[word]);
            } else if self.text.get(self.at) == Some(&b'-') && self.text.get(self.at + 1).is_some_and(|&last| last != b']') {
                let last = self.text[self.at + 1];
                self.at += 2;
                (byte..=last).for_each(|byte| class.add(byte));
            } else {
                class.add(byte);
            }
            byte = self.next().ok_or(OPEN)?;
            if byte == b']' {
                break;
            }
        }
        if is_other {
            class.0.iter_mut().for_each(|word| *word = !*word);
        }
        Ok(class)
    }
}

/// What an item has taken, of what it could.
struct Choice {
    item: usize,
    least: usize,
    /// Where the next item begins.
    place: usize,
}

pub struct Search<'a> {
    pattern: &'a Pattern,
    text: &'a [u8],
    report: &'a dyn Fn(usize),
    steps: usize,
    choices: Vec<Choice>,
    /// Beginning and end of each capture.
    found: [(usize, usize); CAPTURES],
}

impl<'a> Search<'a> {
    pub fn new(pattern: &'a Pattern, text: &'a [u8], report: &'a dyn Fn(usize)) -> Search<'a> {
        Search {
            pattern,
            text,
            report,
            steps: 0,
            choices: Vec::new(),
            found: [(0, 0); CAPTURES],
        }
    }

    fn spend(&mut self, steps: usize) {
        self.steps += steps;
        if self.steps >= STEPS {
            (self.report)(std::mem::take(&mut self.steps));
        }
    }

    /// The first match from `at` on.
    pub fn find(&mut self, at: usize) -> Option<Range<usize>> {
        let mut starts = (at..=self.text.len()).take(if self.pattern.is_anchored { 1 } else { usize::MAX });
        let found = starts.find_map(|start| Some(start..self.match_at(start)?));
        (self.report)(1 + std::mem::take(&mut self.steps) / 16);
        found
    }

    /// The captures of the last match.
    pub fn captures(&self) -> impl Iterator<Item = Capture> + '_ {
        let captures = self.found[..self.pattern.captures].iter();
        captures.map(|&(from, to)| {
            if to == usize::MAX {
                Capture::Position(from)
            } else {
                Capture::Text(from..to)
            }
        })
    }

    /// Where a match that begins here ends.
    fn match_at(&mut self, start: usize) -> Option<usize> {
        self.choices.clear();
        let (mut item, mut place) = (0, start);
        loop {
            self.spend(1);
            let Some(&now) = self.pattern.items.get(item) else {
                return Some(place);
            };
            match self.one(item, now, place) {
                Some(next) => (item, place) = (item + 1, next),
                None => (item, place) = self.other_choice()?,
            }
        }
    }

    /// Where the next item begins if this one matches.
    fn one(&mut self, number: usize, item: Item, place: usize) -> Option<usize> {
        let text = self.text;
        match item {
            Item::One(class) => text.get(place).filter(|&&byte| class.has(byte)).map(|_| place + 1),
            Item::Many(class, least, most) => {
                let rest = &text[place..];
                let rest = &rest[..rest.len().min(most)];
                let taken = rest.iter().position(|&byte| !class.has(byte)).unwrap_or(rest.len());
                self.spend(taken);
                let end = place + taken;
                if taken > least {
                    self.choices.push(Choice {
                        item: number,
                        least: place + least,
                        place: end,
                    });
                }
                (taken >= least).then_some(end)
            }
            Item::Few(_) => {
                self.choices.push(Choice {
                    item: number,
                    least: place,
                    place,
                });
                Some(place)
            }
            Item::Open(capture) => {
                self.found[capture].0 = place;
                Some(place)
            }
            Item::Here(capture) => {
                self.found[capture] = (place, usize::MAX);
                Some(place)
            }
            Item::Close(capture) => {
                self.found[capture].1 = place;
                Some(place)
            }
            Item::Balanced(first, last) => self.balanced(first, last, place),
            Item::Frontier(class) => {
                let before = if place == 0 { 0 } else { text[place - 1] };
                let after = text.get(place).copied().unwrap_or(0);
                (!class.has(before) && class.has(after)).then_some(place)
            }
            Item::Again(capture) => {
                let (from, to) = self.found[capture];
                let wanted = text.get(from..to).unwrap_or_default();
                self.spend(wanted.len());
                text[place..].starts_with(wanted).then_some(place + wanted.len())
            }
            Item::End => (place == text.len()).then_some(place),
        }
    }

    /// The last item that can take another number of characters does: the item behind it, and where that begins.
    fn other_choice(&mut self) -> Option<(usize, usize)> {
        while let Some(choice) = self.choices.last_mut() {
            let next = choice.item + 1;
            if let Item::Few(class) = self.pattern.items[choice.item] {
                if self.text.get(choice.place).is_some_and(|&byte| class.has(byte)) {
                    choice.place += 1;
                    return Some((next, choice.place));
                }
                self.choices.pop();
                continue;
            }
            choice.place -= 1;
            let place = choice.place;
            if place == choice.least {
                self.choices.pop();
            }
            return Some((next, place));
        }
        None
    }

    fn balanced(&mut self, first: u8, last: u8, place: usize) -> Option<usize> {
        if self.text.get(place) != Some(&first) {
            return None;
        }
        let mut depth = 1;
        for (at, &byte) in self.text.iter().enumerate().skip(place + 1) {
            if byte == last {
                depth -= 1;
                if depth == 0 {
                    self.spend(at - place);
                    return Some(at + 1);
                }
            } else if byte == first {
                depth += 1;
            }
        }
        self.spend(self.text.len() - place);
        None
    }
}

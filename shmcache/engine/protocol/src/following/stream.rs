//! The commands that a Redis primary sends to a replica, read one unit at a time: a command, or MULTI up to its EXEC.

use super::Batches;
use crate::number::parse_int;
use crate::requests::Parser;
use crate::table::{self, Spec};
use crate::Args;
use shm::databases;
use shm::parts::is_reserved;

/// A database, and the words of a command.
pub type Command = (u64, Vec<Vec<u8>>);

/// Names and options in upper case.
#[derive(Default)]
pub struct Rules {
    /// Commands that change no data.
    pub ignored: Vec<Vec<u8>>,
    /// Commands that the caller has to rewrite if one of their arguments is one of these words.
    pub rewritten: Vec<(&'static Spec, Vec<Vec<u8>>)>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Stop {
    /// The next unit is incomplete, or the wanted offset is reached.
    Done,
    /// The batches have to be sent.
    Full,
    /// The caller has to apply this unit.
    Unit(Vec<Command>),
}

pub struct CommandStream {
    rules: Rules,
    buffer: Vec<u8>,
    /// Where the next unit begins in `buffer`.
    start: usize,
    /// Bytes of complete commands in that unit, so that a transaction which arrives in pieces is scanned once.
    scanned: usize,
    parser: Parser,
    /// The replication offset and the selected database at `start`.
    pub offset: u64,
    pub database: u64,
}

/// A buffer that a large command has grown shrinks to this.
const KEPT_BYTES: usize = 8 << 20;

fn is(word: &[u8], name: &[u8]) -> bool {
    word.eq_ignore_ascii_case(name)
}

impl Rules {
    #[inline]
    fn plain(&self, database: u64, args: &Args) -> Option<&'static Spec> {
        let spec = table::find(args[0]).filter(|spec| spec.flags & table::WRITE != 0 && spec.has_keys())?;
        let has_word = |words: &[Vec<u8>]| args.iter().skip(2).any(|arg| words.iter().any(|word| is(arg, word)));
        let is_plain = database < databases::COUNT.into()
            && spec.arity_fits(args.len())
            && !spec
                .key_positions(args)
                .any(|at| is_reserved(args[at]) || databases::has_prefix(args[at]))
            && !self
                .rewritten
                .iter()
                .any(|(other, words)| other.command == spec.command && has_word(words));
        is_plain.then_some(spec)
    }
}

impl CommandStream {
    pub fn new(rules: Rules, offset: u64, database: u64) -> CommandStream {
        CommandStream {
            rules,
            buffer: Vec::new(),
            start: 0,
            scanned: 0,
            parser: Parser::default(),
            offset,
            database,
        }
    }

    pub fn push(&mut self, data: &[u8]) {
        if self.start > 0 {
            self.buffer.drain(..std::mem::take(&mut self.start));
            self.buffer.shrink_to(KEPT_BYTES);
        }
        self.buffer.extend_from_slice(data);
    }

    /// Bytes that were pushed and not read yet.
    pub fn pending(&self) -> usize {
        self.buffer.len() - self.start
    }

    /// Add units to `batches` until the offset is at least `until`. Without `batches`, the caller gets every unit that
    /// has a command. The error is a protocol error's text.
    pub fn read(&mut self, mut batches: Option<&mut Batches>, until: u64) -> Result<Stop, String> {
        while self.offset < until {
            if batches.as_ref().is_some_and(|batches| batches.is_full()) {
                return Ok(Stop::Full);
            }
            let Some(length) = self.scan()? else { break };
            let (unit, first) = (&self.buffer[self.start..self.start + length], self.database);
            (self.start, self.offset) = (self.start + length, self.offset + length as u64);
            let (rules, parser) = (&self.rules, &mut self.parser);
            if let Some(batches) = batches.as_deref_mut() {
                let mut is_plain = true;
                batches.begin();
                self.database = each(parser, rules, unit, first, |database, args| {
                    match rules.plain(database, args) {
                        Some(spec) => batches.push(database as u8, spec, args),
                        None => is_plain = false,
                    }
                })?;
                if is_plain && batches.end() {
                    continue;
                }
            }
            let mut commands = Vec::new();
            self.database = each(parser, rules, unit, first, |database, args| {
                commands.push((database, args.iter().map(|arg| arg.to_vec()).collect()))
            })?;
            if !commands.is_empty() {
                return Ok(Stop::Unit(commands));
            }
        }
        Ok(Stop::Done)
    }

    /// The length of the next unit, once it is complete.
    #[inline]
    fn scan(&mut self) -> Result<Option<usize>, String> {
        loop {
            let data = &self.buffer[self.start + self.scanned..];
            let Some(length) = self.parser.parse(data, false)? else {
                return Ok(None);
            };
            let name = self.parser.name(data);
            let is_last = if self.scanned == 0 {
                !is(name, b"MULTI")
            } else {
                is(name, b"EXEC")
            };
            self.parser.reset();
            self.scanned += length;
            if is_last {
                return Ok(Some(std::mem::take(&mut self.scanned)));
            }
        }
    }
}

/// Visit the commands of a complete unit that change data. Returns the database that is selected after it.
#[inline]
fn each(
    parser: &mut Parser,
    rules: &Rules,
    mut unit: &[u8],
    mut database: u64,
    mut visit: impl FnMut(u64, &Args),
) -> Result<u64, String> {
    while let Some(length) = parser.parse(unit, false)? {
        match &parser.words(unit)[..] {
            [] => {}
            [name] if is(name, b"MULTI") || is(name, b"EXEC") => {}
            [name, number] if is(name, b"SELECT") => {
                database = parse_int(number)
                    .and_then(|number| number.try_into().ok())
                    .ok_or("invalid SELECT")?;
            }
            [name, ..] if rules.ignored.iter().any(|ignored| is(name, ignored)) => {}
            args => visit(database, args),
        }
        parser.reset();
        unit = &unit[length..];
    }
    Ok(database)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::decode::Batch;
    use crate::lines::header::TRANSACTION;
    use crate::plan::SlotMap;
    use crate::requests::write_request;
    use shm::layout::SLOT_COUNT;

    fn resp(lines: &[&str]) -> Vec<u8> {
        let mut data = Vec::new();
        lines
            .iter()
            .for_each(|line| write_request(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>(), &mut data));
        data
    }

    /// "a" is in the second of two sets, and "b" in the first.
    fn batches(sets: usize) -> Batches {
        let set_of = (0..SLOT_COUNT).map(|slot| (slot * sets / SLOT_COUNT) as u16).collect();
        Batches::new(
            set_of,
            (0..sets).map(|_| SlotMap::new(vec![0; SLOT_COUNT], 1)).collect(),
            1 << 20,
        )
    }

    fn stream() -> CommandStream {
        let rewritten = vec![(table::find(b"XADD").unwrap(), vec![b"LIMIT".to_vec()])];
        CommandStream::new(
            Rules {
                ignored: vec![b"PING".to_vec()],
                rewritten,
            },
            100,
            0,
        )
    }

    /// What is sent, and in brackets what the caller gets, when `data` arrives `step` bytes at a time.
    fn applied(data: &[u8], step: usize, sets: usize) -> Result<(Vec<String>, u64), String> {
        let (mut stream, mut batches, mut found) = (stream(), batches(sets), Vec::new());
        let text = |words: &[&[u8]]| words.join(&b' ').escape_ascii().to_string();
        for piece in data.chunks(step) {
            stream.push(piece);
            while let Stop::Unit(commands) = stream.read(Some(&mut batches), u64::MAX)? {
                found.extend(
                    commands
                        .iter()
                        .map(|(database, words)| format!("[{database} {}]", text(&[&words[0]]))),
                );
            }
        }
        for frame in std::iter::repeat_with(|| batches.take_wave())
            .take_while(|wave| !wave.is_empty())
            .flatten()
        {
            let batch = Batch::parse(&frame.payload, frame.flags == TRANSACTION).unwrap();
            found.extend((0..batch.count()).map(|number| format!("{} {}", frame.set, text(&batch.args(number)))));
        }
        Ok((found, stream.offset))
    }

    #[test]
    fn units_are_sent_or_left_to_the_caller() {
        let data = resp(&[
            "set b 1",
            "PING",
            "MULTI",
            "INCR a",
            "SELECT 2",
            "DEL a",
            "EXEC",
            "INCR a",
            "MULTI",
            "DEL a",
            "DEL b",
            "EXEC",
            "XADD a limit 1 1-1 f v",
            "JSON.SET a",
            "FLUSHALL",
            "SELECT 16",
            "DEL b",
        ]);
        let left = ["[2 DEL]", "[2 DEL]", "[2 XADD]", "[2 JSON.SET]", "[2 FLUSHALL]", "[16 DEL]"];
        let sent = [
            "0 SET b 1",
            "1 MULTI 2",
            "1 INCR a",
            r"1 DEL \xffD\x02\xffa",
            r"1 INCR \xffD\x02\xffa",
        ];
        let (found, offset) = applied(&data, data.len(), 2).unwrap();
        assert_eq!(found, [&left[..], &sent].concat());
        assert_eq!(offset, 100 + data.len() as u64);
    }

    #[test]
    fn an_incomplete_transaction_changes_nothing() {
        assert_eq!(applied(&resp(&["MULTI", "SELECT 1", "INCR a"]), 5, 1), Ok((vec![], 100)));
    }

    #[test]
    fn reading_stops_at_the_offset() {
        let (mut stream, first) = (stream(), 100 + resp(&["INCR a"]).len() as u64);
        stream.push(&resp(&["INCR a", "INCR b"]));
        assert_eq!(
            (stream.read(Some(&mut batches(1)), first), stream.offset),
            (Ok(Stop::Done), first)
        );
    }

    #[test]
    fn the_result_does_not_depend_on_how_a_corrupt_stream_is_cut() {
        let mut seed = 11u64;
        let mut random = |below: usize| {
            seed = seed.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            (seed >> 33) as usize % below
        };
        let lines = [
            "MULTI",
            "EXEC",
            "SELECT 1",
            "MSET a 1 b 2",
            "XADD a",
            "SORT b STORE a",
            "ZUNIONSTORE a 9 b",
            "PING",
        ];
        for _ in 0..500 {
            let mut data = resp(&(0..8).map(|_| lines[random(lines.len())]).collect::<Vec<_>>());
            let at = random(data.len());
            data[at] = random(256) as u8;
            assert_eq!(applied(&data, 1 + random(9), 2), applied(&data, data.len(), 2));
        }
    }
}
